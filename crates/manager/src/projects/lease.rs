//! Decides the requests about a project's lease, and what else changes with them.

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{Deployer, HistoryEntry, Kind, Lease, LeaseId, LeaseState},
};

use super::{
    deployments::{self, Outcome, Report, data, release, set_renewal},
    follow,
    stacks::{self, LifetimeRequest},
};
use crate::{ControlError, draft::Draft};

#[derive(Debug, Clone)]
pub enum LeaseRequest {
    Acquire {
        stack: String,
        holder: Deployer,
        /// For a rollback, the ID of the record that it restores.
        restore: Option<String>,
        /// The client's part of the entry in the history. Older clients send none.
        entry: Option<Box<HistoryEntry>>,
        lifetime: LifetimeRequest,
        /// Stored before the first change, so that a killed client cannot hide detached data.
        data: Vec<data::Entry>,
    },
    Renew,
    Release(Outcome, Report),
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
            entry,
            lifetime,
            data,
        } => {
            let body = LeaseState {
                holder: holder.clone(),
                renewed_at: Some(now),
                ..deployments::marks(state, stack, restore.as_deref())?
            };
            let lease = Lease::new(id, stack, body);
            let mut changes =
                deployments::acquire(state, lease, entry.as_deref(), restore.as_deref(), now)?;

            // The old lease is already removed, so a pause must not revoke it.
            let mut draft = Draft::new(state.clone(), now);
            for change in &changes {
                draft.push(change.clone())?;
            }
            changes.extend(follow::before_lease(
                &draft.state,
                stack,
                holder,
                restore.is_some(),
                entry.as_deref(),
            )?);
            changes.extend(data::update(state, stack, data, id.erase().into()));
            changes.extend(stacks::renew(
                state,
                stack,
                id.erase().into(),
                *lifetime,
                now,
            )?);
            Ok(changes)
        }
        LeaseRequest::Renew => Ok(vec![set_renewal(held()?, Some(now))]),
        LeaseRequest::Release(outcome, report) => Ok(release(state, held()?, outcome, report, now)),
    }
}
