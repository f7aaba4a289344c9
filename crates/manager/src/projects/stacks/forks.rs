//! The lifetime of a fork. Unlike a preview, it can never lose its expiry.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{Expiry, Fork, ForkPhase, ForkPurpose, Project, project::Action},
    spec::stack_of,
};

use super::{
    removal,
    request::{Lifetime, LifetimeRequest, as_flag},
};
use crate::{
    ControlError,
    projects::{
        activity,
        stack_record::{check_room, is_current, record, set_expiry},
    },
    volumes::nodes::{is_drained, node_name},
};

/// Returns the lifetime that a fork gets. A request that names none gives it `default`.
pub(crate) fn fork_lifetime(
    purpose: ForkPurpose,
    default: Duration,
    request: LifetimeRequest,
) -> Result<Duration, ControlError> {
    let limit = request
        .limit
        .unwrap_or(Duration::MAX)
        .min(Fork::MAX_LIFETIME);
    let lifetime = match request.wanted {
        Lifetime::Unchanged => default.min(limit),
        Lifetime::Limited(wanted) if wanted <= limit => wanted,
        Lifetime::Limited(_) | Lifetime::Unlimited => {
            let message = format!(
                "a fork must expire within {}: shorten or omit --expires",
                as_flag(limit)
            );
            return Err(ControlError::invalid("Lifetime", message));
        }
    };

    Ok(match purpose {
        ForkPurpose::Rehearsal => lifetime.min(Fork::REHEARSAL_LIFETIME),
        ForkPurpose::Debugging | ForkPurpose::Preview => lifetime,
    })
}

/// Returns the changes that store `fork`, and start its countdown.
pub(crate) fn record_fork(
    state: &State,
    stack: &str,
    fork: &Fork,
    lifetime: Duration,
    now: Timestamp,
) -> Result<Vec<Change>, ControlError> {
    check_room(state, stack)?;
    let expiry = Expiry {
        lifetime,
        remaining: lifetime,
        counted_at: now,
        skips_backups: true,
        ..Expiry::default()
    };
    Ok(set_expiry(state, stack, expiry, Some(fork)))
}

/// Like [`record_fork`], for an existing fork. Fails once that has ended.
pub(crate) fn renew_fork(
    state: &State,
    stack: &str,
    fork: &Fork,
    now: Timestamp,
) -> Result<Vec<Change>, ControlError> {
    record_fork(state, stack, fork, countdown(state, stack)?.lifetime, now)
}

fn countdown<'a>(state: &'a State, stack: &str) -> Result<&'a Expiry, ControlError> {
    let stored = record(state, stack).filter(|stored| is_current(state, stored));
    stored
        .and_then(|stored| stored.body.expiry.as_deref())
        .ok_or_else(|| being_removed(stack))
}

/// Fails unless services may be deployed to the fork.
pub(super) fn check_ready<'a>(state: &'a State, stack: &str) -> Result<&'a Expiry, ControlError> {
    activity::require(activity::of_records(state, stack), stack, Action::Deploy)?;
    countdown(state, stack)
}

/// Starts to remove a fork, unless that has begun. Its client gets `cause` as the error.
pub(crate) fn abort_fork(state: &State, stack: &str, cause: String) -> Vec<Change> {
    let stored = record(state, stack).filter(|stored| {
        state.fork_of(stack).is_some()
            && (stored.body.removal.is_none() || !is_current(state, stored))
    });
    stored
        .map(|_| removal::start(state, stack, Some(cause)))
        .unwrap_or_default()
}

/// Returns why a fork must end before its expiry. With `has_job`, this leader is copying its data.
pub(crate) fn early_end(state: &State, stored: &Project, has_job: bool) -> Option<String> {
    let fork = state.fork_of(&stored.name)?;
    if !is_current(state, stored) {
        return Some("the managers were restored".to_owned());
    }
    if stored.body.removal.is_some() {
        return None;
    }
    if fork.phase == ForkPhase::Copying && !has_job {
        return Some("the leader has changed during the copy: try again".to_owned());
    }

    // Moving a copy would delay the volumes that matter.
    let volumes = fork.volumes.keys().filter_map(|name| state.volume(name));
    let mut homes = volumes.filter_map(|volume| volume.body.home);
    homes
        .find(|home| state.node(home).is_none_or(|node| is_drained(node)))
        .map(|home| format!("its node {} was drained or removed", node_name(state, home)))
        .or_else(|| eviction(state, &stored.name))
}

/// Returns why the fork must end, if a node has killed its containers.
fn eviction(state: &State, fork: &str) -> Option<String> {
    // The report of a node without such tasks is about an earlier fork of this name.
    let node = state.nodes().find(|node| {
        node.description.extensions.evicted_forks.contains(fork)
            && state
                .tasks_on(node.id)
                .any(|task| stack_of(&task.service_labels) == Some(fork))
    })?;
    Some(format!(
        "the disk of node {} was nearly full, so the copy was removed: free some space, and try again",
        node.description.hostname
    ))
}

fn being_removed(stack: &str) -> ControlError {
    ControlError::precondition(format!(
        "the fork {stack} is being removed: finish that with shoal stack rm {stack}, or use another name"
    ))
}
