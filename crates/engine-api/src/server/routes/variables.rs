//! The stored variables of a stack. See [`shoal_manager::variables`].

use shoal_manager::{
    State,
    access::forks::check_source,
    projects::{deployments::data::VariableHistory, stacks},
    variables::{self, Action, Decision},
};
use shoal_types::{
    Allow, SecretId,
    object::{AccessRole, Fork, Grant, Secret, kind},
    variable::{self, Variable},
};

use super::{deployments::check_stack, secrets::require_admin};
use crate::{
    convert,
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult, invalid},
        query::Query,
    },
    wire,
};

type Variables = Json<Vec<wire::Variable>>;

pub(crate) async fn list(backend: Backend, caller: Caller, query: Query) -> ApiResult<Variables> {
    let (stack, state) = (query.text("stack"), backend.manager()?.state().await?);
    // The plan of a preview needs the variables that its fork would get.
    if check_source(caller.grant(), stack).is_err() {
        admit(&caller, stack)?;
    }
    Ok(show(
        &state,
        &caller,
        &query,
        variables::current(&state, stack),
    ))
}

pub(crate) async fn check(
    backend: Backend,
    caller: Caller,
    query: Query,
    Json(body): Json<wire::VariableUpdate>,
) -> ApiResult<Variables> {
    let state = backend.manager()?.state().await?;
    let decision = decide(&state, &caller, &query, body)?;
    Ok(show(&state, &caller, &query, decision.variables))
}

pub(crate) async fn update(
    backend: Backend,
    caller: Caller,
    query: Query,
    Json(body): Json<wire::VariableUpdate>,
) -> ApiResult<Variables> {
    let manager = backend.manager()?;
    let (stack, state) = (query.text("stack"), manager.state().await?);
    let decision = decide(&state, &caller, &query, body.clone())?;
    if let Some(confinement) = caller.confinement() {
        decision.authorize(&state, confinement)?;
    }

    let changed = manager.change_variables(decision).await;
    let state = manager.state().await?;
    // A concurrent request may have left nothing to do.
    if changed.is_err() && !decide(&state, &caller, &query, body)?.is_empty() {
        changed?;
    }
    Ok(show(
        &state,
        &caller,
        &query,
        variables::current(&state, stack),
    ))
}

/// Hides the stored values in the output that the history gets. The client does not know them.
pub(super) fn mask(state: &State, stack: &str, release: &mut wire::LeaseRelease) {
    let outputs = release
        .migrations
        .iter_mut()
        .map(|migration| &mut migration.output);
    variables::mask(state, stack, outputs.chain([&mut release.error]));
}

fn admit(caller: &Caller, stack: &str) -> ApiResult<()> {
    check_stack(caller, "stack", stack)?;
    if stack.contains('*') {
        require_admin(caller, "manage the variables of a pattern")?;
        let pattern = Grant {
            stack: Some(stack.to_owned()),
            ..Grant::of(AccessRole::Deploy)
        };
        let valid = pattern.validate();
        valid.map_err(|error| ApiError::bad_request(error.to_string()).with_field("stack"))?;
    }
    Ok(())
}

fn decide(
    state: &State,
    caller: &Caller,
    query: &Query,
    body: wire::VariableUpdate,
) -> ApiResult<Decision> {
    let (stack, source) = (query.text("stack"), query.text("copy"));
    admit(caller, stack)?;

    let mut requests = Vec::new();
    if !source.is_empty() {
        require_admin(caller, "copy variables")?;
        requests = variables::copies(state, source);
    }
    for wire::VariableChange {
        spec,
        value,
        restore,
        expected,
    } in body.changes
    {
        let action = match (value, restore.parse::<SecretId>()) {
            (value, _) if restore.is_empty() => value.map_or(Action::Unset, Action::Set),
            (None, Ok(id)) => Action::Restore(id),
            _ => {
                let problem = "expected an ID of the variable, and no Value";
                return Err(invalid("Restore", problem));
            }
        };
        let settings = Variable {
            name: spec.name,
            service: spec.service,
            file: spec.file,
            overrides: spec.overrides,
            is_plain: spec.is_plain,
            inputs: spec.inputs,
            confined: caller.confinement().map(|token| token.allow.to_vec()),
        };
        if !expected
            .is_some_and(|value| variables::has_other_value(state, stack, &settings, &value.0))
        {
            requests.push((settings, action));
        }
    }

    let mut new_id = || SecretId::from_random(rand::random());
    Ok(variables::decide(state, stack, requests, &mut new_id)?)
}

/// A name that matches a pattern is not enough, because `shop-*` also matches `shop-production`.
fn is_preview(state: &State, caller: &Caller, query: &Query) -> bool {
    let stack = query.text("stack");
    let request = super::stacks::lifetime_request(state, caller, 0);
    // A rehearsal, and the source of the caller's preview, get no additional variables.
    if !caller.sees_stack(Some(stack)) || Fork::rehearsed(stack).is_some() {
        return variables::has_inherited(state, Fork::rehearsed(stack).unwrap_or(stack));
    }
    query.flag("preview")
        || request
            .is_ok_and(|request| matches!(stacks::lifetime(state, stack, request), Ok(Some(_))))
        || variables::has_inherited(state, stack)
}

fn show(state: &State, caller: &Caller, query: &Query, mut secrets: Vec<Secret>) -> Variables {
    let stack = query.text("stack");
    if is_preview(state, caller, query) {
        secrets = variables::with_inherited(state, stack, secrets);
    }

    let ordinary = state
        .list_in_stack::<kind::Secret>(stack)
        .filter(|other| other.extensions.variable.is_none() && !other.extensions.replaced);
    let ordinary: Vec<_> = ordinary.collect();
    let (history, texts) = (VariableHistory::of(state, stack), texts(state, stack));

    let one = |secret: &Secret| {
        let settings = secret.extensions.variable.as_deref()?.clone();
        let value = variable::value(&secret.body)?;
        let copies = ordinary.iter().filter(|other| other.body == secret.body);
        Some(wire::Variable {
            id: secret.id.to_string(),
            secret_name: secret.name.clone(),
            updated_at: convert::updated(&secret.meta),
            is_empty: value.is_empty(),
            is_reverted: history.is_retired(&settings.name, &settings.service, &secret.body.data),
            value: is_readable(&settings, caller).then(|| value.to_owned()),
            copies: copies.map(|other| other.id.to_string()).collect(),
            occurrences: occurrences(&texts, value),
            pattern: variables::pattern_for(secret, stack)
                .unwrap_or_default()
                .to_owned(),
            spec: wire::VariableSpec {
                name: settings.name,
                service: settings.service,
                file: settings.file,
                overrides: settings.overrides,
                is_plain: settings.is_plain,
                inputs: settings.inputs,
            },
        })
    };
    Json(secrets.iter().filter_map(one).collect())
}

/// The name of a service, with keys and values of its environment.
type Texts<'a> = (&'a str, Vec<(&'a str, &'a str)>);

/// Returns the environments of the stack, which the caller can read anyway. An entry that is only a
/// placeholder has no value as text.
fn texts<'a>(state: &'a State, stack: &'a str) -> Vec<Texts<'a>> {
    let is_placeholder = |text: &str| {
        let name = text.strip_prefix(variable::PLACEHOLDER);
        name.and_then(|rest| rest.strip_suffix('}'))
            .is_some_and(variable::is_name)
    };
    let services = state.services_in_stack(stack).map(|service| {
        let entries = service.spec.task.container.env.iter();
        let entries = entries.filter_map(|entry| entry.split_once('='));
        let own = entries.filter(|(_, text)| !is_placeholder(text));
        (service.spec.name.as_str(), own.collect())
    });
    services.collect()
}

/// Finds `value` in each service's environment.
fn occurrences(texts: &[Texts<'_>], value: &str) -> Vec<wire::VariableOccurrence> {
    let found = texts.iter().filter_map(|(service, entries)| {
        entries.iter().find_map(|&(key, text)| {
            let start = text.find(value)?;
            Some(wire::VariableOccurrence {
                service: (*service).to_owned(),
                key: key.to_owned(),
                start: start as u64,
                end: (start + value.len()) as u64,
            })
        })
    });
    found.collect()
}

/// A deployment may put a plain value into an image name or a host path. So a token's value is
/// hidden from the callers that may do more than that token.
fn is_readable(variable: &Variable, caller: &Caller) -> bool {
    let has_callers_access = |author: &[Allow]| {
        let is_covered = |needed: &Allow| author.iter().any(|allow| allow.covers(needed));
        caller
            .confinement()
            .is_some_and(|token| token.allow.iter().all(is_covered))
    };
    variable.is_plain && variable.confined.as_deref().is_none_or(has_callers_access)
}
