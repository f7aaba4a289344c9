//! Decides which stacks expire, and when.
//!
//! Only a new stack can get an expiry, so a mistaken flag cannot delete an existing stack's data.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{Expiry, LeaseState, Project},
};

use super::{
    forks, inventory,
    removal::check_free,
    request::{Lifetime, LifetimeRequest, as_flag},
};
use crate::{
    ControlError,
    projects::{
        deployments,
        stack_record::{check_room, forget, is_current, record, set_expiry},
    },
};

/// The bounds of the time between two writes of a countdown. A new leader loses at most that time.
const MIN_CHECKPOINT: Duration = Duration::from_secs(5);
const MAX_CHECKPOINT: Duration = Duration::from_mins(10);

/// Returns the lifetime of `stack` after a deployment, or `None` if it will not expire.
pub fn lifetime(
    state: &State,
    stack: &str,
    request: LifetimeRequest,
) -> Result<Option<Duration>, ControlError> {
    check_free(state, stack)?;
    if let Some(fork) = state.fork_of(stack) {
        let current = forks::check_ready(state, stack)?;
        return forks::fork_lifetime(fork.purpose, current.lifetime, request).map(Some);
    }

    let stored = record(state, stack);
    let expiry = stored.and_then(|stored| stored.body.expiry.as_ref());
    // After `stack rm` or a restore, the name may belong to a stack that is meant to stay.
    let inherited = expiry
        .filter(|_| stored.is_some_and(|stored| is_current(state, stored)))
        .filter(|_| inventory::has_services(state, stack))
        .map(|expiry| expiry.lifetime);

    let lifetime = match (request.wanted, request.limit) {
        (Lifetime::Unchanged, None) => return Ok(inherited),
        (Lifetime::Unlimited, None) => return Ok(None),
        (Lifetime::Unchanged, Some(limit)) => inherited.map_or(limit, |old| old.min(limit)),
        (Lifetime::Limited(wanted), None) => wanted,
        (Lifetime::Limited(wanted), Some(limit)) if wanted <= limit => wanted,
        (_, Some(limit)) => {
            return Err(ControlError::precondition(format!(
                "the stacks of this token must expire within {}: shorten or omit --expires",
                as_flag(limit)
            )));
        }
    };

    if expiry.is_none() {
        check_room(state, stack)?;
        if let Some(evidence) = inventory::evidence(state, stack) {
            let subject = match request.limit {
                Some(_) => "this token deploys only stacks that expire",
                None => "only a new stack can get an expiry",
            };
            return Err(ControlError::precondition(format!(
                "{subject}, but {stack} has no expiry and already has {evidence}: choose another name with --project-name"
            )));
        }
    }
    Ok(Some(lifetime))
}

/// Returns the changes that accompany a new lease. The expiry thus precedes the first service, and
/// covers a deployment that fails.
pub(crate) fn renew(
    state: &State,
    stack: &str,
    request: LifetimeRequest,
    now: Timestamp,
) -> Result<Vec<Change>, ControlError> {
    let stored = record(state, stack);
    let Some(lifetime) = lifetime(state, stack, request)? else {
        let stays_suspended =
            |stored: &Project| request.wanted == Lifetime::Unchanged && !is_current(state, stored);
        return Ok(stored
            .filter(|stored| !stays_suspended(stored))
            .map(|_| forget(state, stack))
            .unwrap_or_default());
    };

    let (earlier_volumes, skips_backups) =
        match stored.and_then(|stored| stored.body.expiry.as_ref()) {
            Some(expiry) => (expiry.earlier_volumes.clone(), expiry.skips_backups),
            None => (inventory::known_volumes(state, stack), true),
        };
    let expiry = Expiry {
        lifetime,
        remaining: lifetime,
        counted_at: now,
        earlier_volumes,
        skips_backups,
    };
    Ok(set_expiry(state, stack, expiry, state.fork_of(stack)))
}

/// Returns the changes that precede the creation of a service without a lease, as by
/// `stack deploy`.
pub(super) fn before_service(
    state: &State,
    stack: &str,
    must_expire: bool,
) -> Result<Vec<Change>, ControlError> {
    if state.fork_of(stack).is_some() {
        return forks::check_ready(state, stack).map(|_| Vec::new());
    }

    match record(state, stack).filter(|stored| stored.body.expiry.is_some()) {
        None if must_expire => Err(ControlError::precondition(format!(
            "this token deploys only stacks that expire: create {stack} with shoal deploy"
        ))),
        Some(_) if !must_expire && !inventory::has_services(state, stack) => {
            Ok(forget(state, stack))
        }
        _ => Ok(Vec::new()),
    }
}

/// Returns whether the stack has expired. Its expiry and lease have not changed for `idle`.
pub(super) fn is_due(state: &State, stack: &str, expiry: &Expiry, idle: Duration) -> bool {
    let lease = deployments::lease_of(state, stack);
    let is_held = lease.is_some_and(|lease| lease.body.renewed_at.is_some());
    idle >= expiry.remaining && !(is_held && idle < LeaseState::EXPIRY)
}

/// Returns the change that stores the progress of the countdown, if that is due.
pub(super) fn checkpoint(
    state: &State,
    stack: &str,
    expiry: &Expiry,
    idle: Duration,
    now: Timestamp,
) -> Option<Change> {
    let interval = (expiry.lifetime / 20).clamp(MIN_CHECKPOINT, MAX_CHECKPOINT);
    let remaining = expiry
        .remaining
        .checked_sub(idle)
        .filter(|_| idle >= interval)?;
    let expiry = Expiry {
        remaining,
        counted_at: now,
        ..expiry.clone()
    };
    state.edit_project(stack, |own| own.expiry = Some(Box::new(expiry)))
}
