//! Stacks that expire, and the removal of a stack with its data.
//!
//! 1. One command removes the services, secrets, configs and history, and stores a record.
//! 2. When the tasks have ended, the leader removes the networks.
//! 3. It asks each node to delete the stack's volumes, logs and images, until all have answered.
//!
//! The name cannot be deployed again while a node may still delete volumes. `run` performs the IO,
//! and the other modules are pure.

mod expiry;
mod forks;
mod inventory;
mod removal;
mod run;
pub(crate) mod sealing;
mod separation;
#[cfg(test)]
mod tests;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Id,
    object::{Fork, Kind, StackRecord, StackState, kind},
    spec::STACK_LABEL,
};

pub(crate) use self::{
    expiry::renew,
    forks::{abort_fork, fork_lifetime, record_fork, renew_fork},
    removal::check_free,
    run::{AHEAD_LIMIT, has_node_ahead, run},
    separation::check_separation,
};
pub use self::{
    expiry::{Lifetime, LifetimeRequest, lifetime},
    inventory::{forecast, is_down},
    removal::{Remover, check_remover},
};
#[cfg(test)]
pub(crate) use self::{forks::early_end, removal::answered, run::plan};
use crate::ControlError;

/// The maximum number of records that tokens and deployments can cause.
const MAX_RECORDS: usize = 1000;

/// Returns whether the record was written since the managers were last restored.
pub fn is_current(state: &State, record: &StackRecord) -> bool {
    record.body.epoch == epoch(state)
}

fn epoch(state: &State) -> Option<u16> {
    state.cluster().map(|cluster| cluster.epoch)
}

fn record<'a>(state: &'a State, stack: &str) -> Option<&'a StackRecord> {
    state
        .get_by_name::<kind::StackRecord>(stack)
        .map(AsRef::as_ref)
}

fn check_room(state: &State, stack: &str) -> Result<(), ControlError> {
    if record(state, stack).is_some() || state.list::<kind::StackRecord>().count() < MAX_RECORDS {
        return Ok(());
    }
    Err(ControlError::precondition(format!(
        "{MAX_RECORDS} stacks expire or were just removed, which is the limit: remove some, and wait ten minutes"
    )))
}

fn update(record: &StackRecord, edit: impl FnOnce(&mut StackState)) -> Change {
    let mut updated = record.clone();
    edit(&mut updated.body);
    Change::update_named(record.meta.version, updated.into())
}

/// Removes `record`. The update rejects the command if the record has changed since it was read.
fn forget(record: &StackRecord) -> Vec<Change> {
    vec![
        update(record, |_| {}),
        Change::remove_named(Kind::StackRecord, record.id.erase()),
    ]
}

/// Stores a new record in the place of the stack's current one.
fn replace(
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
