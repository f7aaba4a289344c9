//! Puts the variables of `shoal project env` into service specs.
//!
//! A deployment records each service's [`Uses`] in a label. `shoal deploy` and `env set` then apply
//! the same function, so a change without the source gives the specs that a deployment would.

pub(crate) mod bind;

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    client::DataKind,
    wire::{FileReference, ServiceSpec, VariableSpec, VariableUpdate},
};
pub use shoal_compose::variables::{Uses, applying, find, uses};
use shoal_types::variable::{PLACEHOLDER, TARGET, USES_LABEL};

pub use self::bind::{DEFAULT_FILE, Layout};
use super::spec;

/// The step of a plan that changes stored variables.
#[derive(Debug, Clone, Default)]
pub struct Update {
    pub apply: VariableUpdate,
    pub undo: VariableUpdate,
}

impl Update {
    /// Describes the changes that have an effect, which are those with something to undo.
    pub fn lines(&self) -> Vec<String> {
        let effective = self.apply.changes.iter().filter(|change| {
            let mut undone = self.undo.changes.iter().map(|other| &other.spec);
            undone.any(|old| old.name == change.spec.name && old.service == change.spec.service)
        });
        let lines = effective.map(|change| {
            let verb = if change.value.is_some() {
                "Set"
            } else {
                "Unset"
            };
            match change.spec.service.as_str() {
                "" => format!("{verb} variable {}", change.spec.name),
                service => format!("{verb} variable {} of {service}", change.spec.name),
            }
        });
        lines.collect()
    }
}

/// Returns the IDs of the stored values that `spec` has, by the name of their variable.
pub fn values(spec: &ServiceSpec) -> BTreeMap<String, String> {
    let uses = Uses::of(spec);
    let mut values = uses.applied;
    for file in spec::files(spec, DataKind::Secret) {
        let in_file = uses.files.get(file.target()).filter(|_| is_variable(file));
        if let Some(name) = file
            .target()
            .strip_prefix(TARGET)
            .or_else(|| in_file.map(String::as_str))
        {
            values.insert(name.to_owned(), file.id().to_owned());
        }
    }
    values
}

fn is_variable(file: &FileReference) -> bool {
    file.target().starts_with(TARGET) || file.source().starts_with("env.")
}

/// Returns whether `file` only sets the environment of some services, and fills no `${KEY}`.
pub(crate) fn is_service_file<'a>(
    file: &str,
    mut all: impl Iterator<Item = &'a Uses> + Clone,
) -> bool {
    file != DEFAULT_FILE
        && all.clone().any(|uses| uses.position(file).is_some())
        && !all.any(|uses| uses.sources.contains(file))
}

/// Returns the warning that follows the name of a variable whose env file has lost its line.
pub(crate) fn leftover_note(variable: &VariableSpec) -> String {
    let scope = match variable.service.as_str() {
        "" => String::new(),
        service => format!("--service {service} "),
    };
    format!(
        "is no longer in {}, but stays stored. Remove it with: shoal project env unset {scope}{}",
        variable.file, variable.name
    )
}

/// Describes the differences in stored variables, and removes them from both specs.
pub(crate) fn take_changes(old: &mut ServiceSpec, new: &mut ServiceSpec) -> Vec<String> {
    let (before, after) = (values(old), values(new));
    let mut names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    names.retain(|name| before.get(*name) != after.get(*name));
    // Other lines show whether a newly stored value changes an image, a port or a route.
    let files = spec::files(new, DataKind::Secret);
    names.retain(|name| {
        before.contains_key(*name) || files.iter().any(|file| file.id() == after[*name])
    });

    let mut targets = BTreeSet::new();
    for spec in [&*old, &*new] {
        let files = spec::files(spec, DataKind::Secret).iter();
        let stored = files.filter(|file| is_variable(file) && !names.is_empty());
        targets.extend(stored.map(|file| file.target().to_owned()));
    }
    for spec in [old, new] {
        spec.labels.remove(USES_LABEL);
        let container = spec.container_mut();
        container
            .secrets
            .retain(|file| !targets.contains(file.target()));
        container.env.retain(|entry| {
            !names
                .iter()
                .any(|name| uses::key_of(entry) == name.as_str())
        });
    }

    let line = |name: &String| {
        let change = if after.contains_key(name) {
            "another stored value"
        } else {
            "no stored value"
        };
        format!("variable {name}: {change}")
    };
    names.into_iter().map(line).collect()
}

/// Returns whether the tasks of two specs differ in more than stored variables.
pub(crate) fn differs_otherwise(old: &ServiceSpec, new: &ServiceSpec) -> bool {
    let entries = uses::environment(old).iter().chain(uses::environment(new));
    let stored = entries.filter(|entry| entry.contains(PLACEHOLDER));
    let keys: BTreeSet<&str> = stored.map(|entry| uses::key_of(entry)).collect();

    let (mut old, mut new) = (old.clone(), new.clone());
    take_changes(&mut old, &mut new);
    for spec in [&mut old, &mut new] {
        spec.task_template.force_update = 0;
        spec.container_mut()
            .env
            .retain(|entry| !keys.contains(uses::key_of(entry)));
    }
    old.task_template != new.task_template
}
