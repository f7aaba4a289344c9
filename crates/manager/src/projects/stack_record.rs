//! Reads and changes the record of a stack that expires, or that is being removed.

use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, NodeId,
    object::{Fork, Kind, NodeState, StackRecord, StackRemoval, StackState, kind},
    spec::STACK_LABEL,
};

use crate::ControlError;

/// The maximum number of records that tokens and deployments can cause.
const MAX_RECORDS: usize = 1000;

/// Returns whether the record was written since the managers were last restored.
pub fn is_current(state: &State, record: &StackRecord) -> bool {
    record.body.epoch == epoch(state)
}

pub(super) fn epoch(state: &State) -> Option<u16> {
    state.cluster().map(|cluster| cluster.epoch)
}

pub(super) fn record<'a>(state: &'a State, stack: &str) -> Option<&'a StackRecord> {
    state
        .get_by_name::<kind::StackRecord>(stack)
        .map(AsRef::as_ref)
}

pub(super) fn check_room(state: &State, stack: &str) -> Result<(), ControlError> {
    if record(state, stack).is_some() || state.list::<kind::StackRecord>().count() < MAX_RECORDS {
        return Ok(());
    }
    Err(ControlError::precondition(format!(
        "{MAX_RECORDS} stacks expire or were just removed, which is the limit: remove some, and wait ten minutes"
    )))
}

pub(super) fn update(record: &StackRecord, edit: impl FnOnce(&mut StackState)) -> Change {
    let mut updated = record.clone();
    edit(&mut updated.body);
    Change::update_named(record.meta.version, updated.into())
}

/// Removes `record`. The update rejects the command if the record has changed since it was read.
pub(super) fn forget(record: &StackRecord) -> Vec<Change> {
    vec![
        update(record, |_| {}),
        Change::remove_named(Kind::StackRecord, record.id.erase()),
    ]
}

/// Stores a new record in the place of the stack's current one.
pub(super) fn replace(
    state: &State,
    stack: &str,
    id: Id<kind::StackRecord>,
    body: StackState,
    fork: Option<&Fork>,
) -> Vec<Change> {
    let mut new = StackRecord::new(id, stack, body);
    new.body.epoch = epoch(state);
    new.extensions.fork = fork.cloned().map(Box::new);
    new.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());

    let mut changes = record(state, stack).map(forget).unwrap_or_default();
    changes.push(Change::create_named(new));
    changes
}

pub(super) fn expires(state: &State, stack: &str) -> bool {
    record(state, stack)
        .is_some_and(|stored| stored.body.expiry.is_some() && is_current(state, stored))
}

pub(super) fn in_progress<'a>(
    state: &'a State,
    stack: &str,
) -> Option<(&'a StackRecord, &'a StackRemoval)> {
    let stored = record(state, stack).filter(|stored| is_current(state, stored))?;
    let removal = stored.body.removal.as_ref()?;
    (!removal.is_finished && state.services_in_stack(stack).next().is_none())
        .then_some((stored, removal))
}

pub fn is_down(state: &State, node: NodeId) -> bool {
    state
        .node(&node)
        .is_none_or(|node| node.status.state == NodeState::Down)
}
