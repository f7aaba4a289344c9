//! Decides how the lease of a stack is acquired, renewed and released.

use std::collections::BTreeMap;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{Deployer, Deployment, DeploymentState, Kind, Lease, LeaseId, LeaseState, kind},
    spec::{STACK_LABEL, stack_of},
};

use super::{
    configs,
    records::{records, union},
};
use crate::control::ControlError;

#[derive(Debug, Clone)]
pub enum LeaseRequest {
    Acquire {
        stack: String,
        holder: Deployer,
        /// For a rollback, the ID of the record that it restores.
        restore: Option<String>,
    },
    Renew,
    Release(Outcome),
}

/// How a deployment ended.
#[derive(Debug, Clone)]
pub enum Outcome {
    /// Holds the result of [`record_of`](super::record_of), unless it is too large to store.
    Deployed(Option<Box<DeploymentState>>),
    Undone,
    Unfinished,
}

/// Returns the command for a request about the lease `id`.
pub(crate) fn decide(
    state: &State,
    id: LeaseId,
    request: &LeaseRequest,
    now: Timestamp,
) -> Result<Vec<Change>, ControlError> {
    let held = || {
        let lease = state
            .get(id)
            .filter(|lease| lease.body.renewed_at.is_some());
        lease.ok_or_else(|| ControlError::not_found(Kind::Lease, id))
    };
    match request {
        LeaseRequest::Acquire {
            stack,
            holder,
            restore,
        } => {
            let body = LeaseState {
                holder: holder.clone(),
                renewed_at: Some(now),
                ..marks(state, stack, restore.as_deref())?
            };
            acquire(state, Lease::new(id, stack, body), now)
        }
        LeaseRequest::Renew => Ok(vec![set_renewal(held()?, Some(now))]),
        LeaseRequest::Release(outcome) => Ok(release(state, held()?, outcome, now)),
    }
}

/// Returns a lease with only its marks. They are copied now, because a token could later remove
/// the service or the record that has them.
fn marks(state: &State, stack: &str, restore: Option<&str>) -> Result<LeaseState, ControlError> {
    let specs = state.services().map(|service| &service.spec);
    let marks: BTreeMap<_, _> = specs
        .filter(|spec| stack_of(&spec.labels) == Some(stack))
        .filter_map(|spec| Some((spec.name.clone(), spec.extensions.confined.clone()?)))
        .collect();

    let mut restored = None;
    if let Some(id) = restore {
        let record = records(state, stack)
            .into_iter()
            .find(|record| record.id.as_str() == id);
        let record = record.ok_or_else(|| ControlError::not_found(Kind::Deployment, id))?;
        // A rollback keeps the current volumes, and may itself be undone.
        restored = union(record.body.confined.iter().chain(marks.values()));
    }
    Ok(LeaseState {
        marks,
        restored,
        ..LeaseState::default()
    })
}

fn acquire(state: &State, mut lease: Lease, now: Timestamp) -> Result<Vec<Change>, ControlError> {
    let old = state.get_by_name::<kind::Lease>(&lease.name);
    let config = configs::lease(state, &lease.name);
    let renewals = [
        old.and_then(|old| old.body.renewed_at),
        config.map(|config| config.meta.updated_at),
    ];
    // A clock that was set back must not block deployments. An early takeover is safe, because
    // the former holder can no longer write.
    let is_recent = |at: Timestamp| now.since(at).max(at.since(now)) < LeaseState::EXPIRY;
    if renewals.into_iter().flatten().any(is_recent) {
        let (kind, name) = (Kind::Lease, lease.name);
        return Err(ControlError::NameConflict { kind, name });
    }

    lease.body.follows_unfinished = old.is_some_and(|old| old.body.is_partial());
    lease
        .body
        .created
        .extend(old.iter().flat_map(|old| &old.body.created));
    lease
        .labels
        .insert(STACK_LABEL.to_owned(), lease.name.clone());
    let mut changes = old.map(|old| remove(old)).unwrap_or_default();
    changes.extend(config.map(|config| Change::remove_named(Kind::Config, config.id.erase())));
    changes.push(Change::create_named(lease));
    Ok(changes)
}

fn release(state: &State, lease: &Lease, outcome: &Outcome, now: Timestamp) -> Vec<Change> {
    let stays = match outcome {
        Outcome::Deployed(_) => false,
        Outcome::Undone => lease.body.follows_unfinished,
        Outcome::Unfinished => lease.body.is_partial(),
    };
    if stays {
        return vec![set_renewal(lease, None)];
    }

    let mut changes = remove(lease);
    let newest = records(state, &lease.name).pop();
    if let Outcome::Deployed(Some(record)) = outcome
        && newest
            .as_ref()
            .is_none_or(|newest| newest.body.services != record.services)
    {
        let body = DeploymentState {
            number: newest.map_or(1, |newest| newest.body.number.saturating_add(1)),
            deployed_at: now,
            deployer: lease.body.holder.clone(),
            ..(**record).clone()
        };
        // The record has the ID of the lease, so that a repeated release finds it.
        let name = configs::record_name(&lease.name, body.number);
        let mut record = Deployment::new(lease.id.erase().into(), name, body);
        record.labels.clone_from(&lease.labels);
        changes.push(Change::create_named(record));
    }
    changes
}

fn set_renewal(lease: &Lease, at: Option<Timestamp>) -> Change {
    let mut updated = lease.clone();
    updated.body.renewed_at = at;
    Change::update_named(lease.meta.version, updated.into())
}

/// Removes `lease`. The update rejects the command if the lease has changed since it was read.
fn remove(lease: &Lease) -> Vec<Change> {
    vec![
        set_renewal(lease, None),
        Change::remove_named(Kind::Lease, lease.id.erase()),
    ]
}
