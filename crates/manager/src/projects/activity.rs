//! Derives what a project is doing from the state, and asks the life cycle whether an action may
//! start.
//!
//! A project can have several activities, as when a stopped one is restored. Each must allow an
//! action. Users see the first.

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{
        ForkPhase, Kind, kind,
        project::{Action, Activity, Verdict},
    },
};

use super::{
    deployments,
    stack_record::{expires, in_progress, is_down},
};
use crate::ControlError;

/// Returns the activities of `stack`. With `is_leased`, a client holds its lease.
pub fn all(state: &State, stack: &str, is_leased: bool) -> Vec<Activity> {
    let lease = state.get_by_name::<kind::Lease>(stack);
    let is_unfinished = !is_leased && lease.is_some_and(|lease| lease.is_partial());

    let mut all: Vec<_> = of_records(state, stack).collect();
    let (held, leased) = (
        of_hold(state, stack),
        is_leased.then_some(Activity::Deploying),
    );
    match held {
        Activity::Idle => all.extend(leased),
        // The holder may be about to start the project.
        Activity::Stopped | Activity::PartlyStopped => all.extend(leased.into_iter().chain([held])),
        _ => all.extend([held].into_iter().chain(leased)),
    }
    all.extend(is_unfinished.then_some(Activity::Unfinished));
    all
}

pub(super) fn of_hold(state: &State, stack: &str) -> Activity {
    state.hold_of(stack).map_or(Activity::Idle, |hold| {
        hold.activity(stack, &|name| state.members_under(&hold, name))
    })
}

/// Returns the activities that the leader performs itself.
pub(crate) fn of_records(state: &State, stack: &str) -> impl Iterator<Item = Activity> + use<> {
    let all = [
        removal(state, stack),
        restore(state, stack),
        fork(state, stack),
    ];
    all.into_iter().flatten()
}

/// A removal lasts while a new stack of this name could get the old one's data, or lose its own.
pub(super) fn removal(state: &State, stack: &str) -> Option<Activity> {
    let running = Activity::Removing {
        down_nodes: Vec::new(),
    };
    let Some((_, removal)) = in_progress(state, stack) else {
        let has_ended = state.fork_of(stack).is_some() && !expires(state, stack);
        return has_ended.then_some(running);
    };
    if removal.sweep == 0 || removal.pending.keys().any(|node| !is_down(state, *node)) {
        return Some(running);
    }

    let waiting = removal
        .pending
        .keys()
        .filter(|node| removal.holders.contains(*node));
    let down_nodes: Vec<_> = waiting
        .filter_map(|node| Some(state.node(node)?.description.hostname.clone()))
        .collect();
    (!down_nodes.is_empty()).then_some(Activity::Removing { down_nodes })
}

pub(super) fn restore(state: &State, stack: &str) -> Option<Activity> {
    let restore = &state.restore_of(stack)?.progress;
    if restore.is_active() {
        return Some(Activity::Restoring);
    }
    restore.is_mixed.then_some(Activity::PartlyRestored)
}

fn fork(state: &State, stack: &str) -> Option<Activity> {
    (state.fork_of(stack)?.phase == ForkPhase::Copying).then_some(Activity::Forking)
}

fn at(state: &State, stack: &str, now: Timestamp) -> Vec<Activity> {
    all(state, stack, deployments::is_running(state, stack, now))
}

/// Returns the activity that users see.
pub fn of(state: &State, stack: &str, now: Timestamp) -> Activity {
    at(state, stack, now).into_iter().next().unwrap_or_default()
}

/// Fails unless `action` may start now. If it must wait, the error is [`busy`].
pub(crate) fn check(
    state: &State,
    stack: &str,
    action: Action,
    now: Timestamp,
) -> Result<(), ControlError> {
    require(at(state, stack, now), stack, action)
}

/// Like [`check`], for a caller that holds the lease, will wait for it, or may end it.
pub(crate) fn check_apart_from_lease(
    state: &State,
    stack: &str,
    action: Action,
) -> Result<(), ControlError> {
    require(all(state, stack, false), stack, action)
}

/// Fails unless each of the `activities` allows `action`.
pub(super) fn require(
    activities: impl IntoIterator<Item = Activity>,
    stack: &str,
    action: Action,
) -> Result<(), ControlError> {
    let mut verdicts = activities.into_iter().map(|own| own.verdict(stack, action));
    verdicts.try_for_each(|verdict| match verdict {
        Verdict::Allow => Ok(()),
        Verdict::Wait => Err(busy(stack)),
        Verdict::Refuse(message) => Err(ControlError::precondition(message)),
    })
}

/// The error for a project that another client occupies. Clients try again after it.
pub(super) fn busy(stack: &str) -> ControlError {
    ControlError::NameConflict {
        kind: Kind::Lease,
        name: stack.to_owned(),
    }
}
