//! Stores the [`Facts`] of a stack in its newest record, which backups and older leaders preserve.

use shoal_raft_store::{Change, State};
use shoal_types::{
    behavior::{Behavior, Facts, LossKind, MountUse},
    object::{Deployment, kind},
};

/// Larger facts are not stored, so that the record still fits into one entry of the Raft log.
const MAX_SIZE: usize = 512 << 10;

pub(crate) fn newest<'a>(state: &'a State, stack: &str) -> Option<&'a Deployment> {
    let records = state.list_in_stack::<kind::Deployment>(stack);
    records
        .max_by_key(|record| record.body.number)
        .map(AsRef::as_ref)
}

pub fn of<'a>(state: &'a State, stack: &str) -> Option<&'a Facts> {
    newest(state, stack)?.extensions.facts.as_deref()
}

/// Returns `None` if nothing changes, or the stack has no record.
pub(crate) fn store(state: &State, stack: &str, facts: &Facts) -> Option<Change> {
    let is_new = of(state, stack).map_or_else(|| *facts != Facts::default(), |old| old != facts);
    let fits = || serde_json::to_vec(facts).is_ok_and(|json| json.len() <= MAX_SIZE);
    let mut record = newest(state, stack).filter(|_| is_new && fits())?.clone();

    record.extensions.facts = Some(Box::new(facts.clone()));
    Some(Change::update_named(record.meta.version, record.into()))
}

/// Returns the facts after a successful deployment, which has removed routes on purpose.
pub(super) fn after_deployment(state: &State, stack: &str) -> Option<Box<Facts>> {
    let mut facts = Box::new(of(state, stack)?.clone());
    facts.losses.retain(|loss| loss.kind != LossKind::Route);

    for service in state.services_in_stack(stack) {
        if let Some(baseline) = facts.services.get_mut(&service.spec.name) {
            let urls: Vec<_> = service
                .spec
                .extensions
                .routes
                .iter()
                .filter(|route| route.redirect.is_none())
                .map(shoal_types::spec::Route::url)
                .collect();
            baseline
                .behavior
                .pages
                .retain(|name, _| !name.contains("://") || urls.contains(name));
        }
    }
    Some(facts)
}

/// Returns the facts after a restore, which brings its own mounts, data and ports.
pub(super) fn after_restore(state: &State, stack: &str) -> Option<Box<Facts>> {
    let mut facts = after_deployment(state, stack)?;
    facts.losses.clear();
    for baseline in facts.services.values_mut() {
        forget_mounts(&mut baseline.behavior);
        baseline.behavior.ports.clear();
    }
    Some(facts)
}

/// Forgets how a service uses its mounts. The files that it has left behind at a replaced host path
/// are still missing afterwards, so that record stays.
pub(crate) fn forget_mounts(behavior: &mut Behavior) {
    behavior.mounts.retain(|_, usage| {
        *usage = MountUse {
            source: std::mem::take(&mut usage.source),
            original: usage.original,
            ..MountUse::default()
        };
        usage.original.is_some()
    });
}
