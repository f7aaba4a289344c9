//! Decides the changes to the [variables](shoal_types::variable) of a stack, and keeps the values
//! of a deploy token out of the services that it could not update.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_image_name::digest::Digest;
use shoal_raft_store::{Change, State};
use shoal_types::{
    SecretId, ServiceId,
    object::{Fork, Grant, Named, NamedKind, Secret, Sensitive, kind},
    spec::{STACK_LABEL, ServiceSpec, check_reference, stack_of},
    variable::{self, MAX_NAME, MAX_VALUE, MAX_VARIABLES, Variable},
};

use crate::{
    confine::{Confinement, Refusal},
    control::ControlError,
};

/// The size of all values of a stack. A request must fit in one entry of the Raft log.
const MAX_TOTAL: usize = 512 << 10;
const MAX_FILE: usize = 256;
const MAX_INPUTS: usize = 16;

#[derive(Debug, Clone)]
pub enum Action {
    Set(Sensitive),
    /// Returns to an earlier value.
    Restore(SecretId),
    Unset,
}

/// The result of a request.
#[derive(Debug)]
pub struct Decision {
    /// The stack's variables afterwards.
    pub variables: Vec<Secret>,
    /// The secrets that it changes or replaces.
    touched: BTreeSet<SecretId>,
    pub(crate) changes: Vec<Change>,
}

/// Returns the secrets that hold the current values.
pub fn current(state: &State, stack: &str) -> Vec<Secret> {
    let own = state
        .list_in_stack::<kind::Secret>(stack)
        .filter(|secret| secret.extensions.variable.is_some() && !secret.extensions.replaced);
    own.map(|secret| Secret::clone(secret)).collect()
}

/// Returns the pattern that `secret` is a variable of, if `stack` matches it.
pub fn pattern_for<'a, K: NamedKind>(secret: &'a Named<K>, stack: &str) -> Option<&'a str> {
    let variable = secret.extensions.variable.as_ref()?;
    let pattern = stack_of(&secret.labels).filter(|name| name.ends_with('*'))?;
    let matching = Grant {
        stack: Some(pattern.to_owned()),
        ..Grant::ADMIN
    };
    let stack = Fork::rehearsed(stack).unwrap_or(stack);
    (variable.confined.is_none() && matching.covers(stack)).then_some(pattern)
}

/// Returns whether a service of `stack` has a variable of a pattern.
pub fn has_inherited(state: &State, stack: &str) -> bool {
    let services = state.services_in_stack(stack);
    let files = services.flat_map(|service| &service.spec.task.container.secrets);
    let mut secrets = files.filter_map(|file| state.get(file.id));
    secrets.any(|secret| pattern_for(secret, stack).is_some())
}

/// Adds the variables of the matching patterns to the `own` ones of a preview. Those take
/// precedence, and so does a longer pattern.
pub fn with_inherited(state: &State, stack: &str, mut own: Vec<Secret>) -> Vec<Secret> {
    let mut by_pattern = BTreeMap::<_, Vec<_>>::new();
    for secret in state.list::<kind::Secret>() {
        if let Some(pattern) = pattern_for(secret, stack).filter(|_| !secret.extensions.replaced) {
            by_pattern
                .entry(pattern.len())
                .or_default()
                .push(Secret::clone(secret));
        }
    }

    let hides = |first: &Secret, second: &Secret| {
        let both = first
            .extensions
            .variable
            .as_ref()
            .zip(second.extensions.variable.as_ref());
        both.is_some_and(|(a, b)| {
            a.name == b.name && (a.service.is_empty() || a.service == b.service)
        })
    };
    for mut inherited in by_pattern.into_values().rev() {
        inherited.retain(|secret| !own.iter().any(|first| hides(first, secret)));
        own.extend(inherited);
    }
    own
}

/// Returns the requests that give another stack the variables of `stack`, with their authors.
pub fn copies(state: &State, stack: &str) -> Vec<(Variable, Action)> {
    let request = |secret: Secret| {
        let value = Sensitive(variable::value(&secret.body)?.to_owned());
        Some((*secret.extensions.variable?, Action::Set(value)))
    };
    current(state, stack)
        .into_iter()
        .filter_map(request)
        .collect()
}

/// Returns whether the variable is stored with a value other than `expected`.
pub fn has_other_value(state: &State, stack: &str, settings: &Variable, expected: &str) -> bool {
    let stored = state.get_by_name::<kind::Secret>(&secret_name(stack, settings));
    stored
        .is_some_and(|old| !old.extensions.replaced && variable::value(&old.body) != Some(expected))
}

/// A variable whose value stays the same keeps its secret, so no task is replaced.
pub fn decide(
    state: &State,
    stack: &str,
    requests: Vec<(Variable, Action)>,
    new_id: &mut dyn FnMut() -> SecretId,
) -> Result<Decision, ControlError> {
    let by_name = |secret: Secret| (secret.name.clone(), secret);
    let mut all: BTreeMap<_, _> = current(state, stack).into_iter().map(by_name).collect();
    let (mut changes, mut touched, mut seen) = (Vec::new(), BTreeSet::new(), BTreeSet::new());

    for (settings, action) in requests {
        check(&settings, &action)?;
        let name = secret_name(stack, &settings);
        if !seen.insert(name.clone()) {
            let message = format!("variable {} is given twice", settings.name);
            return Err(ControlError::invalid("Name", message));
        }

        let old = all.remove(&name);
        let new = match action {
            Action::Unset => None,
            Action::Restore(id) => Some(restored(state, id, &name, settings)?),
            Action::Set(value) => {
                let content = variable::content(&value.0);
                let same = old.clone().filter(|old| old.body == content);
                let mut new = same.unwrap_or_else(|| Secret::new(new_id(), name, content));
                new.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
                Some(with_settings(new, settings))
            }
        };

        if old != new {
            touched.extend(old.iter().chain(&new).map(|secret| secret.id));
            if let Some(mut old) = old.filter(|old| new.iter().all(|new| new.id != old.id)) {
                old.extensions.replaced = true;
                changes.push(store(state, old));
            }
            changes.extend(new.clone().map(|new| store(state, new)));
        }
        all.extend(new.map(by_name));
    }

    let total: usize = all.values().map(|secret| secret.body.data.len()).sum();
    if all.len() > MAX_VARIABLES || total > MAX_TOTAL {
        let message = format!(
            "a stack can have at most {MAX_VARIABLES} variables with {} KiB in total: unset some",
            MAX_TOTAL >> 10
        );
        return Err(ControlError::invalid("Changes", message));
    }
    Ok(Decision {
        variables: all.into_values().collect(),
        touched,
        changes,
    })
}

fn store(state: &State, secret: Secret) -> Change {
    if state.get(secret.id).is_none() {
        return Change::create_named(secret);
    }
    Change::UpdateNamed {
        version: secret.meta.version,
        object: secret.into(),
    }
}

/// A token that repeats an administrator's setting does not become its author.
fn with_settings(mut secret: Secret, settings: Variable) -> Secret {
    let unconfined = Variable {
        confined: None,
        ..settings.clone()
    };
    if secret.extensions.variable.as_deref() != Some(&unconfined) {
        secret.extensions.variable = Some(Box::new(settings));
    }
    secret
}

fn restored(
    state: &State,
    id: SecretId,
    name: &str,
    mut settings: Variable,
) -> Result<Secret, ControlError> {
    let found = state.get(id).filter(|secret| secret.name == name);
    let earlier = found.and_then(|secret| secret.extensions.variable.as_deref());
    let (Some(secret), Some(earlier)) = (found, earlier) else {
        let message = format!(
            "the earlier value of {} is gone: set it again",
            settings.name
        );
        return Err(ControlError::invalid("Restore", message));
    };

    // The caller has not shown that it knows the value, so it can neither reveal nor approve it.
    settings.is_plain &= earlier.is_plain;
    if earlier.confined.is_some() {
        settings.confined.clone_from(&earlier.confined);
    }
    let mut secret = with_settings(Secret::clone(secret), settings);
    secret.extensions.replaced = false;
    Ok(secret)
}

/// The name has no stack's prefix, so a deploy token cannot take it for an ordinary secret.
pub(crate) fn secret_name(stack: &str, variable: &Variable) -> String {
    let Variable { name, service, .. } = variable;
    let digest = Digest::of(format!("{stack}/{service}/{name}").as_bytes());
    let name = name.replace(['_', '[', ']'], "-");
    format!("env.{name:.27}.{:.32}", digest.hex())
}

/// The messages quote no invalid name, because it may be a misplaced value.
fn check(variable: &Variable, action: &Action) -> Result<(), ControlError> {
    let Variable {
        name,
        service,
        file,
        inputs,
        ..
    } = variable;
    let (field, message) = if !variable::is_name(name) {
        (
            "Name",
            format!(
                "a variable's name must have 1 to {MAX_NAME} letters, digits or characters of \"_.-[]\""
            ),
        )
    } else if !service.is_empty() && check_reference(service).is_err() {
        (
            "Service",
            format!("the service of {name} has an invalid name"),
        )
    } else if file.len() > MAX_FILE || file.contains(char::is_control) {
        (
            "File",
            format!("the file's name must be at most {MAX_FILE} bytes of printable text"),
        )
    } else if inputs.len() > MAX_INPUTS || !inputs.iter().all(|input| variable::is_name(input)) {
        (
            "Inputs",
            format!("{name} can be computed from at most {MAX_INPUTS} variables with valid names"),
        )
    } else if matches!(action, Action::Set(value) if value.0.len() > MAX_VALUE || value.0.contains('\0'))
    {
        (
            "Value",
            format!(
                "the value of {name} must be text of at most {} KiB: use a secret for a file",
                MAX_VALUE >> 10
            ),
        )
    } else {
        return Ok(());
    };
    Err(ControlError::invalid(field, message))
}

impl Decision {
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Fails if a service that the token could not update uses a changed variable.
    pub fn authorize(&self, state: &State, confinement: Confinement<'_>) -> Result<(), Refusal> {
        for service in state.services().filter(|s| !s.spec.is_one_off()) {
            let mut used = service.spec.task.container.secrets.iter();
            if used.any(|file| self.touched.contains(&file.id)) {
                confinement.service(state, &service.spec)?;
            }
        }
        Ok(())
    }
}

/// Fails if `spec` has a token's variable, and that token could not have stored `spec`. A value
/// such as `LD_PRELOAD` would otherwise run with the privileges of an administrator's deployment.
pub(crate) fn validate(
    state: &State,
    id: Option<ServiceId>,
    spec: &ServiceSpec,
) -> Result<(), ControlError> {
    let stored = id.and_then(|id| state.service(&id));
    // A one-off command has the variables and privileges of a service that passed this check.
    if spec.is_one_off() || stored.is_some_and(|stored| stored.spec.task == spec.task) {
        return Ok(());
    }

    let mut checked = BTreeSet::new();
    for file in &spec.task.container.secrets {
        // An ordinary secret does not record who has chosen its value.
        if let Some(name) = file.target.strip_prefix(variable::TARGET)
            && let Some(secret) = state.get(file.id)
            && secret
                .extensions
                .variable
                .as_ref()
                .is_none_or(|own| own.name != name)
        {
            let message = format!(
                "secret {} is not the variable {name}: set that with shoal project env, or choose another target",
                secret.name
            );
            return Err(ControlError::invalid(
                "TaskTemplate.ContainerSpec.Secrets",
                message,
            ));
        }

        if let Some(secret) = state.get(file.id)
            && let Some(variable) = &secret.extensions.variable
            && let (Some(stack), Some(allow)) = (stack_of(&secret.labels), &variable.confined)
            && checked.insert((stack, allow))
            && let Err(refusal) = (Confinement { stack, allow }).service(state, spec)
        {
            let message = format!(
                "variable {} was set by a deploy token that could not update {}. Set it again or unset it with shoal project env ({refusal})",
                variable.name, spec.name
            );
            return Err(ControlError::invalid(
                "TaskTemplate.ContainerSpec.Env",
                message,
            ));
        }
    }
    Ok(())
}

/// Returns whether a running deployment may still restore this replaced value.
pub(crate) fn is_restorable(state: &State, secret: &Secret) -> bool {
    let stack = stack_of(&secret.labels).filter(|_| secret.extensions.variable.is_some());
    let lease = stack.and_then(|stack| crate::projects::deployments::lease_of(state, stack));
    lease.is_some_and(|lease| lease.body.renewed_at.is_some())
}

/// Hides the stack's secret variables, and the secret files that it has or uses, in `texts`.
pub fn mask<'a>(state: &State, stack: &str, texts: impl IntoIterator<Item = &'a mut String>) {
    // Shorter values also occur in unrelated text.
    const MASK: &str = "******";

    let services = state.services_in_stack(stack);
    let used: BTreeSet<_> = services
        .flat_map(|own| own.spec.references().map(|file| file.id))
        .collect();
    let own = state.list::<kind::Secret>().filter(|secret| {
        stack_of(&secret.labels) == Some(stack)
            || pattern_for(secret, stack).is_some()
            || used.contains(&secret.id.erase())
    });
    let mut values: Vec<_> = own
        .filter(|secret| {
            secret
                .extensions
                .variable
                .iter()
                .all(|settings| !settings.is_plain)
        })
        .filter_map(|secret| Some(variable::value(&secret.body)?.trim()))
        .collect();
    values.retain(|value| value.len() >= MASK.len());
    values.sort_by_key(|value| std::cmp::Reverse(value.len()));

    for text in texts {
        for value in &values {
            *text = text.replace(value, MASK);
        }
    }
}
