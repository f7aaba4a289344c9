//! Applies the stored variables in a deployment.

pub mod checks;
pub(crate) mod lost;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
};

use shoal_api_types::{
    client::DataKind,
    wire::{self, Service, Variable},
};
use shoal_compose::{
    Loaded, Sources,
    variables::{Uses, applying, find},
};
use shoal_types::labels::{NAME_FROM_FLAG, NAME_SOURCE_LABEL};

use crate::{
    error::{Error, Result},
    model::{
        desired::{Desired, DesiredService},
        file_reference::FileReference,
        pre_start, spec,
        stack::Stack,
        variables::bind::{Layout, reference},
    },
};

/// Loads the project with the `stored` variables. `first` is the project without them, if it had
/// to be loaded for its name.
pub fn load(
    sources: &Sources,
    name: Option<&str>,
    first: Option<Loaded>,
    stored: Vec<Variable>,
    notify: &dyn Fn(String),
) -> Result<Loaded> {
    let mut sources = sources.clone();
    match first {
        Some(loaded) if stored.is_empty() => return Ok(loaded),
        Some(_) if sources.has_pipe() => {
            return Err(Error::message(
                "this project has stored variables, so reading a file from a pipe needs --project-name",
            ));
        }
        first => sources.is_quiet = first.is_some(),
    }

    sources.stored.clone_from(&stored);
    for variable in &mut sources.stored {
        // As with `.env`, `TAG=v2 shoal deploy` selects a value for one deployment.
        if let (Some(stored), Ok(given)) = (&variable.value, std::env::var(&variable.spec.name))
            && *stored != given
            && !given.is_empty()
        {
            *variable = Variable {
                spec: take(&mut variable.spec),
                value: Some(given),
                ..Variable::default()
            };
        }
    }

    let mut loaded = shoal_compose::load_with_notices(&sources, name, notify)?;
    // A hazard compares this label, because the service may have had the variable's value so far.
    if name.is_some() && loaded.other_name().is_some() {
        for service in loaded.project.services.0.values_mut() {
            let labels = &mut service.deploy.labels;
            labels.insert(NAME_SOURCE_LABEL.to_owned(), NAME_FROM_FLAG.to_owned());
        }
    }
    limit_overrides(&mut loaded, stored, notify);
    Ok(loaded)
}

/// Returns to the `stored` value of each variable that the files do not refer to. A token could
/// otherwise store the name `GITHUB_TOKEN`, and get that value from the next deployment's shell.
fn limit_overrides(loaded: &mut Loaded, stored: Vec<Variable>, notify: &dyn Fn(String)) {
    let uses = loaded.report.variables.uses.values();
    let mut referenced: BTreeSet<String> = uses.flat_map(Uses::references).collect();
    // The same applies to the value of a build secret, which must not reach any service.
    for secret in loaded.project.secrets.values() {
        referenced.remove(&secret.environment);
    }

    for (variable, original) in loaded.stored_mut().iter_mut().zip(stored) {
        if !referenced.contains(&original.spec.name) {
            *variable = original;
        } else if variable.value != original.value {
            notify(format!(
                "The shell's {} overrides the stored value in this deployment",
                original.spec.name
            ));
        }
    }
}

/// Like [`Desired::of`], with the stored variables. `equal` is the result of `compare`.
pub fn convert(
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    services: &[Service],
    equal: &BTreeSet<String>,
) -> Result<Desired> {
    let stored = loaded.stored().to_vec();
    checks::local_values(loaded, &stored, equal);
    checks::leftovers(loaded, &stored);
    skip_stored_secrets(loaded, &stored);
    let mut desired = Desired::of(loaded, stack)?;

    let all = loaded.report.variables.uses.values();
    let local: BTreeMap<String, String> = all
        .flat_map(|uses| uses.fixed.keys())
        .filter(|name| find(&stored, "", name).is_none())
        .filter_map(|name| Some((name.clone(), loaded.local_variable(name)?)))
        .collect();
    for (name, uses) in &mut loaded.report.variables.uses {
        let applied = uses.fixed.keys().filter_map(|name| find(&stored, "", name));
        uses.applied = applied
            .map(|v| (v.spec.name.clone(), v.id.clone()))
            .collect();
        if let Some(new) = desired
            .services
            .iter_mut()
            .find(|new| new.spec.name == stack.scope(name))
        {
            uses.record_shown(&new.spec, &local);
            uses.store(&mut new.spec);
        }
    }

    let specs: Vec<_> = desired.services.iter().map(|new| &new.spec).collect();
    let deployed = services.iter().map(|old| &old.spec);
    let deployed: Vec<_> = deployed.filter(|spec| !pre_start::is_job(spec)).collect();
    let [before, layout] = Layout::of_deployment(stack, &deployed, &specs);
    let earlier = lost::Earlier::of(&deployed);
    for new in &mut desired.services {
        let old = services
            .iter()
            .find(|old| old.spec.name == new.spec.name)
            .map(|old| &old.spec);
        let mounted = old.map_or(&[][..], |old| spec::files(old, DataKind::Secret));
        // This deployment may replace the content of the secrets that it stores.
        let mut kept = mounted.to_vec();
        kept.retain(|file| {
            desired
                .secrets
                .iter()
                .all(|secret| secret.name != file.source())
        });

        let service = layout.short_name(&new.spec).to_owned();
        if !stored.is_empty() {
            checks::foreign_values(loaded, &layout, &new.spec, old, equal);
            for name in layout.withhold(&before, old, &mut new.spec, &stored) {
                loaded.report.plan_notes.push(format!("{service} does not get the stored {name}, which was meant for other services. To pass it, list it under environment"));
            }
            bind(new, old, &layout, &stored, &kept)?;
        }
        checks::missing_files(loaded, &layout, &new.spec);
        earlier.check(loaded, &service, &new.spec, old);
    }
    loaded.report.check()?;
    Ok(desired)
}

/// Treats a secret as external if stored variables fill it in every service.
fn skip_stored_secrets(loaded: &mut Loaded, stored: &[Variable]) {
    let uses = &loaded.report.variables.uses;
    for (key, secret) in &mut loaded.project.secrets {
        let name = &secret.environment;
        let is_stored =
            |service: &str| find(stored, service, name).is_some_and(|v| !v.id.is_empty());
        let mut are_filled = Vec::new();
        for (short, service) in &loaded.project.services.0 {
            for used in service.secrets.0.iter().filter(|used| used.source == *key) {
                let target = if used.target.is_empty() {
                    key
                } else {
                    &used.target
                };
                let is_file = uses
                    .get(short)
                    .is_some_and(|uses| uses.files.contains_key(target));
                are_filled.push(is_file && is_stored(short));
            }
        }

        secret.external.external |= if are_filled.is_empty() {
            is_stored("") && uses.values().all(|uses| !uses.fixed.contains_key(name))
        } else {
            !are_filled.contains(&false)
        };
    }
}

/// `mounted` has the secrets of the deployed service.
fn bind(
    new: &mut DesiredService,
    old: Option<&wire::ServiceSpec>,
    layout: &Layout,
    stored: &[Variable],
    mounted: &[wire::FileReference],
) -> Result {
    let (mut spec, uses) = (new.unresolved(), Uses::of(&new.spec));
    let service = layout.short_name(&spec).to_owned();
    for file in &mut spec.container_mut().secrets {
        let variable = uses
            .files
            .get(file.target())
            .and_then(|name| find(stored, &service, name));
        let old = mounted.iter().find(|old| old.target() == file.target());
        if let (Some(variable), Some(old)) = (variable, old)
            && variable.copies.contains(&old.secret_id)
        {
            file.secret_id.clone_from(&old.secret_id);
            file.secret_name.clone_from(&old.secret_name);
        }
    }

    let names = applying(stored, &service).into_keys();
    layout.update(&mut spec, old, stored, &names.collect())?;
    new.baseline = old.and_then(|old| layout.baseline(old, &spec, stored));

    let container = spec.container_mut();
    container.configs.clear();
    let by_name = |used: wire::FileReference| {
        let wire::File {
            name,
            uid,
            gid,
            mode,
        } = used.file.unwrap_or_default();
        FileReference {
            source: used.secret_name,
            target: name,
            uid,
            gid,
            mode,
        }
    };
    new.secrets = take(&mut container.secrets)
        .into_iter()
        .map(by_name)
        .collect();
    new.spec = spec;

    bind_steps(new, &service, stored);
    Ok(())
}

/// Gives the `pre_start` steps of `new`, whose short name is `service`, the variables that they use.
pub(crate) fn bind_steps(new: &mut DesiredService, service: &str, stored: &[Variable]) {
    let uses = Uses::of(&new.spec);
    let of_steps = uses
        .steps
        .iter()
        .filter_map(|name| find(stored, service, name));
    let of_steps: Vec<_> = of_steps
        .filter(|v| !v.id.is_empty())
        .map(reference)
        .collect();
    for step in &mut new.pre_start {
        step.variables.clone_from(&of_steps);
    }
}
