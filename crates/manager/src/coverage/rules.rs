//! Applies the users' rules. One about the data outranks one about its service, then its stack.

use std::path::Path;

use shoal_raft_store::State;
use shoal_types::{
    coverage::{BackupRule, Selector},
    host_path,
    object::{Service, Volume},
    spec::{TaskSpec, stack_of},
};

pub fn backup_rules(state: &State) -> &[BackupRule] {
    state
        .cluster()
        .map_or(&[], |cluster| &cluster.extensions.backup_rules)
}

/// Returns whether the closest rule for `selector` includes it.
pub(super) fn verdict(state: &State, selector: &Selector) -> Option<bool> {
    let matching = backup_rules(state)
        .iter()
        .filter(|rule| match (&rule.selector, selector) {
            (Selector::Path(above), Selector::Path(path)) => path.starts_with(above),
            (own, _) => own == selector,
        });
    // A path sorts after the directories above it.
    matching.max().map(|rule| rule.is_included)
}

/// Returns whether the stack is a preview that no rule includes.
pub(super) fn skips_preview(state: &State, stack: &str) -> bool {
    let expiry = state
        .project(stack)
        .and_then(|own| own.body.expiry.as_ref());
    expiry.is_some_and(|expiry| expiry.skips_backups)
        && verdict(state, &Selector::Stack(stack.to_owned())) != Some(true)
}

pub(crate) fn excludes_stack(state: &State, stack: &str) -> bool {
    verdict(state, &Selector::Stack(stack.to_owned())) == Some(false) || skips_preview(state, stack)
}

pub(super) fn excludes_service(state: &State, service: &Service) -> bool {
    match verdict(state, &Selector::Service(service.spec.name.clone())) {
        Some(is_included) => !is_included,
        None => stack_of(&service.spec.labels).is_some_and(|stack| excludes_stack(state, stack)),
    }
}

/// Returns whether the volume gets no scheduled backups. A shared one gets them for any of its users.
pub(crate) fn excludes(state: &State, volume: &Volume) -> bool {
    if volume.extensions.host_path.is_some() {
        return volume.body.users.is_empty();
    }
    if let Some(is_included) = verdict(state, &Selector::Volume(volume.name.clone())) {
        return !is_included;
    }

    let is_own = |stack: &str| volume.name.starts_with(&format!("{stack}_"));
    let is_excluded = |user: &String| {
        if let Some(is_included) = verdict(state, &Selector::Service(user.clone())) {
            return !is_included;
        }

        // A removed service still has its stack in its name.
        let stack = match state.service_named(user) {
            Some(service) => stack_of(&service.spec.labels),
            None => user.rsplit_once('_').map(|(stack, _)| stack),
        };
        // A preview may be the last reader of another stack's volume.
        stack.is_some_and(|stack| {
            excludes_stack(state, stack) && (is_own(stack) || !skips_preview(state, stack))
        })
    };
    !volume.body.users.is_empty() && volume.body.users.keys().all(is_excluded)
}

/// Returns the host paths in which tasks can write data.
pub(crate) fn written_paths(spec: &TaskSpec) -> impl Iterator<Item = &Path> {
    let mounts = spec
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only);
    let paths = mounts.filter_map(|mount| host_path::of_mount(&mount.kind));
    paths.filter(|path| path.is_absolute() && host_path::is_data(path))
}

/// Returns the service's written paths that are data directories of its project, or were included.
pub(crate) fn saved_paths<'a>(state: &State, service: &'a Service) -> Vec<&'a Path> {
    let is_saved = |path: &&Path| {
        let is_wanted = verdict(state, &Selector::Path(path.into())).unwrap_or_else(|| {
            host_path::data_paths(&service.spec.labels)
                .iter()
                .any(|own| own == path)
                && !excludes_service(state, service)
        });
        is_wanted && !service.spec.is_one_off() && !has_target(state, path)
    };
    written_paths(&service.spec.task).filter(is_saved).collect()
}

/// A backup of such a path would contain the earlier ones, and a restore would delete the later ones.
pub(crate) fn has_target(state: &State, path: &Path) -> bool {
    let target = state
        .backup_config()
        .map(|config| Path::new(&config.body.target.address));
    target.is_some_and(|target| target.is_absolute() && host_path::overlap(target, path))
}
