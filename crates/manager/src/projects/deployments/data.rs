//! Remembers the data that deployments have detached, or carried over to another name.
//!
//! Like the volumes that they describe, the entries outlast `stack rm`.

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    anonymous::prefix_in,
    object::{NodeState, Secret, kind, project::DataEntry},
    spec::{Mount, MountKind, ServiceSpec, stack_of},
};

use super::records;
use crate::{
    ControlError,
    volumes::{anonymous, sets},
};

/// The most entries of one stack.
pub const MAX_ENTRIES: usize = 200;

fn replaces(entry: &DataEntry, other: &DataEntry) -> bool {
    entry.alias == other.alias
        && (!entry.alias.is_empty()
            || (entry.source == other.source && entry.subpath == other.subpath))
}

fn exists(state: &State, entry: &DataEntry) -> bool {
    entry.source.starts_with('/') || copies(state, &entry.source).next().is_some()
}

/// Returns whether the data exists, and no service has mounted it again.
fn is_detached(state: &State, entry: &DataEntry) -> bool {
    let is_used = state.services().any(|service| {
        let mounts = &service.spec.task.container.mounts;
        let target = |mount: &Mount| {
            mount
                .target
                .to_string_lossy()
                .trim_end_matches('/')
                .to_owned()
        };
        let is_new = |target: &str, subpath: &str| {
            !entry
                .remaining
                .contains(&format!("{}:{target}:{subpath}", service.spec.name))
        };

        // A shipped path needs its mount, whereas an image may declare an anonymous volume.
        let there = mounts.iter().find(|mount| target(mount) == entry.target);
        let is_anonymous = there.map_or_else(
            || !entry.subpath.starts_with("shipped/"),
            |mount| source(mount) == Some("") && !mount.read_only,
        );
        (is_anonymous
            && entry.source.starts_with(&service.anonymous_prefix())
            && is_new(&entry.target, &entry.subpath))
            || mounts.iter().any(|mount| {
                source(mount) == Some(&entry.source) && is_new(&target(mount), subpath(mount))
            })
    });
    entry.alias.is_empty() && !is_used && exists(state, entry)
}

fn source(mount: &Mount) -> Option<&str> {
    match &mount.kind {
        MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } => Some(name),
        MountKind::Bind(bind) => Some(bind.source.to_str()?.trim_end_matches('/')),
        MountKind::Tmpfs(_) | MountKind::Image { .. } => None,
    }
}

fn subpath(mount: &Mount) -> &str {
    match &mount.kind {
        MountKind::Volume { subpath, .. } | MountKind::PluginVolume { subpath, .. } => subpath,
        _ => "",
    }
}

/// Returns for each copy of a volume whether it may have files. `name` may be a template.
fn copies<'a>(state: &'a State, name: &'a str) -> impl Iterator<Item = bool> {
    let start = name.split("{{").next().unwrap_or(name);
    anonymous::copies(state, start)
        .filter(move |(other, ..)| start != name || *other == name)
        .map(|(_, node, copy)| {
            !copy.is_empty || copy.has_options || node.status.state != NodeState::Ready
        })
}

/// Returns the entries of `stack` that still apply. An alias also outlasts the loss of its volume,
/// because a backup restores that volume under its own name.
pub fn entries(state: &State, stack: &str) -> Vec<DataEntry> {
    let stored = state.project(stack).map(|own| own.body.data.clone());
    let mut entries = stored.unwrap_or_default();
    entries.retain(|entry| !entry.alias.is_empty() || is_detached(state, entry));
    entries
}

/// Fails if `spec` would create an empty volume under a name that stands for existing data. Only
/// `shoal deploy` resolves such names.
pub(crate) fn check_aliases(state: &State, spec: &ServiceSpec) -> Result<(), ControlError> {
    let entries = stack_of(&spec.labels)
        .map(|stack| entries(state, stack))
        .unwrap_or_default();
    for mount in &spec.task.container.mounts {
        if let MountKind::Volume {
            name,
            labels,
            driver_options,
            ..
        } = &mount.kind
            && stack_of(labels).is_some()
            && driver_options.is_empty()
            && let Some(entry) = entries
                .iter()
                .find(|entry| !name.is_empty() && entry.alias == *name)
            && copies(state, name).max() != Some(true)
        {
            let message = format!(
                "volume {name} would start empty, because its data is in {0}. Use shoal deploy, or give the volume name: {0}",
                entry.source
            );
            return Err(ControlError::invalid(
                "TaskTemplate.ContainerSpec.Mounts",
                message,
            ));
        }
    }
    Ok(())
}

/// Returns the change that stores `added`, and drops the entries that no longer apply.
pub(crate) fn update(state: &State, stack: &str, added: &[DataEntry]) -> Option<Change> {
    let mut all = entries(state, stack);
    all.retain(|old| !added.iter().any(|new| replaces(new, old)));
    all.extend_from_slice(added);
    all.sort_by_key(|entry| (!entry.alias.is_empty(), !entry.is_accepted));
    all.drain(..all.len().saturating_sub(MAX_ENTRIES));
    state.edit_project(stack, |own| own.data = all)
}

/// Returns the existing volumes among `recorded` and those that the stack uses or has detached, each
/// with whether it may have files.
pub fn volumes(state: &State, stack: &str, recorded: BTreeSet<String>) -> Vec<(String, bool)> {
    let (mut names, mut prefixes) = (recorded, BTreeSet::new());
    for service in state.services_in_stack(stack) {
        let mounts = service.spec.task.container.mounts.iter();
        names.extend(mounts.filter_map(source).map(str::to_owned));
        prefixes.insert(service.anonymous_prefix());
    }
    for entry in entries(state, stack) {
        prefixes.extend(prefix_in(&entry.source).map(str::to_owned));
        names.extend([entry.source, entry.alias]);
    }
    for prefix in prefixes {
        names.extend(anonymous::copies(state, &prefix).map(|(name, ..)| name.clone()));
    }

    let found = names.into_iter().filter_map(|name| {
        let has_files = copies(state, &name).max()?;
        Some((name, has_files))
    });
    found.collect()
}

/// Returns whether the secret that `is_same` selects had the content `data` before its current one.
pub fn is_retired(
    state: &State,
    stack: &str,
    data: &[u8],
    is_same: impl Fn(&Secret) -> bool,
) -> bool {
    let records = records(state, stack);
    let contents = records.iter().filter_map(|record| {
        let mut secrets = record
            .body
            .files
            .iter()
            .filter_map(|id| state.get::<kind::Secret>((*id).into()));
        secrets
            .find(|secret| is_same(secret))
            .map(|secret| &secret.body.data[..])
    });
    precedes_current(&contents.collect::<Vec<_>>(), data)
}

/// The contents that each variable of a stack had in its deployments, by name and service.
#[derive(Debug)]
pub struct VariableHistory<'a>(BTreeMap<(&'a str, &'a str), Vec<&'a [u8]>>);

impl<'a> VariableHistory<'a> {
    pub fn of(state: &'a State, stack: &'a str) -> Self {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for record in records(state, stack) {
            let mut seen = BTreeSet::new();
            for id in &record.body.files {
                if let Some(secret) = state.get::<kind::Secret>((*id).into())
                    && let Some(variable) = secret.extensions.variable.as_deref()
                    && let key = (variable.name.as_str(), variable.service.as_str())
                    && seen.insert(key)
                {
                    all.entry(key).or_default().push(&secret.body.data[..]);
                }
            }
        }
        Self(all)
    }

    /// Like [`is_retired`], for a variable.
    pub fn is_retired(&self, name: &str, service: &str, data: &[u8]) -> bool {
        let contents = self.0.get(&(name, service));
        contents.is_some_and(|contents| precedes_current(contents, data))
    }
}

/// `contents` has the oldest first.
fn precedes_current(contents: &[&[u8]], data: &[u8]) -> bool {
    let mut earlier = contents
        .iter()
        .take_while(|content| Some(*content) != contents.last());
    earlier.any(|content| *content == data)
}

/// Returns when a volume of `stack` last returned to earlier data.
pub fn rewound_at(state: &State, stack: &str) -> Option<Timestamp> {
    let names = sets::of_project(state, stack);
    names
        .iter()
        .filter_map(|name| state.volume(name)?.rewound_at())
        .max()
}
