//! Decides the requests about a project's lease, and what else changes with them.

use shoal_raft_store::{Change, State};
use shoal_types::{
    HistoryCause, Timestamp,
    object::{
        Deployer, HistoryEntry, Kind, Lease, LeaseId, LeaseState,
        project::{Action, DataEntry},
    },
    unattended::caller_name,
};

use super::{
    activity,
    deployments::{self, Outcome, Report, data, release, set_renewal},
    follow,
    stacks::{self, LifetimeRequest},
};
use crate::{ControlError, draft::Draft};

#[derive(Debug, Clone)]
pub enum LeaseRequest {
    Acquire(Acquisition),
    Renew,
    Release(Outcome, Report),
}

#[derive(Debug, Clone, Default)]
pub struct Acquisition {
    pub action: Action,
    pub stack: String,
    pub holder: Deployer,
    pub is_admin: bool,
    /// For a rollback, the ID of the record that it restores.
    pub restore: Option<String>,
    /// The client's part of the entry in the history.
    pub entry: Option<Box<HistoryEntry>>,
    pub lifetime: LifetimeRequest,
    /// Stored before the first change, so that a killed client cannot hide detached data.
    pub data: Vec<DataEntry>,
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
        LeaseRequest::Acquire(request) => acquire(state, id, request, now),
        LeaseRequest::Renew => Ok(vec![set_renewal(held()?, Some(now))]),
        LeaseRequest::Release(outcome, report) => Ok(release(state, held()?, outcome, report, now)),
    }
}

impl Acquisition {
    /// Also recognises the actions that clients request as deployments.
    fn action(&self) -> Action {
        let mut entry = self.entry.iter();
        let sets_variables = entry.any(|entry| entry.has_cause(HistoryCause::Variables));

        match self.action {
            _ if self.holder.token == caller_name(&self.stack) => Action::Update,
            Action::Deploy if sets_variables => Action::Variables,
            action => action,
        }
    }
}

fn check(state: &State, request: &Acquisition, now: Timestamp) -> Result<(), ControlError> {
    let (stack, action) = (request.stack.as_str(), request.action());
    let problem = if !action.takes_lease() {
        "takes no lease"
    } else if matches!(action, Action::Rename | Action::Migrate) && !request.is_admin {
        "needs an administrator"
    } else {
        activity::check(state, stack, action, now)?;
        if action.is_recorded() || state.services_in_stack(stack).next().is_some() {
            return Ok(());
        }
        "needs a deployed project"
    };
    let message = format!("the action {} {problem}", action.as_str());
    Err(ControlError::invalid("Action", message))
}

fn acquire(
    state: &State,
    id: LeaseId,
    request: &Acquisition,
    now: Timestamp,
) -> Result<Vec<Change>, ControlError> {
    check(state, request, now)?;
    let (stack, action) = (request.stack.as_str(), request.action());
    let entry = request.entry.as_deref().filter(|_| action.is_recorded());
    let restore = request
        .restore
        .as_deref()
        .filter(|_| action.is_deployment());

    let mut lease = Lease::new(id, stack, LeaseState::default());
    if action.is_deployment() {
        lease.body = deployments::marks(state, stack, restore)?;
    } else {
        lease.labels.insert(
            shoal_types::labels::ACTION_LABEL.to_owned(),
            action.as_str().to_owned(),
        );
    }
    (lease.body.holder, lease.body.renewed_at) = (request.holder.clone(), Some(now));
    let mut changes = deployments::acquire(state, lease, entry, restore, now);

    if action.is_deployment() {
        // The old lease is already removed, so a pause must not revoke it.
        let mut draft = Draft::new(state.clone(), now);
        for change in &changes {
            draft.push(change.clone())?;
        }
        changes.extend(follow::before_lease(
            &draft.state,
            stack,
            &request.holder,
            restore.is_some(),
            entry,
        )?);
        changes.extend(stacks::renew(state, stack, request.lifetime, now)?);
    }
    if action.is_deployment() || (action.is_recorded() && !request.data.is_empty()) {
        changes.extend(data::update(state, stack, &request.data));
    }
    Ok(changes)
}
