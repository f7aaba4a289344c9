//! Decides the requests about a project's lease, and what else changes with them.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_types::{
    HistoryCause, Timestamp,
    object::{
        Cancellation, Deployer, Grant, HistoryEntry, Kind, Lease, LeaseId, LeaseState, Settlement,
        project::{Action, DataEntry},
    },
    unattended::{caller_name, settler_name},
};

use super::{
    activity,
    deployments::{self, Outcome, Report, data, release, set_renewal},
    follow,
    stack_record::epoch,
    stacks::{self, LifetimeRequest},
};
use crate::{ControlError, draft::Draft};

/// A holder asks more often than this, to learn of a cancellation. Those requests store nothing.
const RENEWAL: Duration = Duration::from_millis(2500);

#[derive(Debug, Clone)]
pub enum LeaseRequest {
    Acquire(Acquisition),
    Renew,
    /// Renews the lease, and notes that its holder undoes the deployment for this reason.
    Undo(String),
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
    /// The holder's access. Without it, the leader does not settle the deployment.
    pub grant: Option<Grant>,
    pub timeout: Option<Duration>,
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
        LeaseRequest::Renew => {
            let lease = held()?;
            let is_due = |at: Timestamp| at > now || now.since(at) >= RENEWAL;
            let renewal = lease.body.renewed_at.filter(|at| is_due(*at));
            Ok(Vec::from_iter(
                renewal.map(|_| set_renewal(lease, Some(now))),
            ))
        }
        LeaseRequest::Undo(reason) => {
            let mut lease = Lease::clone(held()?);
            if let Some(own) = &mut lease.extensions.settlement {
                own.cancellation = Some(heard(reason));
            }
            Ok(vec![set_renewal(&lease, Some(now))])
        }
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
    if action.is_deployment() && entry.is_none_or(|own| !own.is_rehearsal) {
        lease.extensions.settlement = settlement(state, request, now)?.map(Box::new);
    }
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

fn heard(reason: &str) -> Cancellation {
    Cancellation {
        reason: reason.to_owned(),
        is_heard: true,
    }
}

/// Returns what a new lease stores for the case that its holder disappears.
fn settlement(
    state: &State,
    request: &Acquisition,
    now: Timestamp,
) -> Result<Option<Settlement>, ControlError> {
    let (stack, token) = (request.stack.as_str(), &request.holder.token);
    let unfinished = deployments::lease_of(state, stack).filter(|old| old.is_partial());
    let earlier = unfinished.and_then(|old| old.extensions.settlement.as_deref());

    // The leader's undo stands for the abandoned deployment. A new leader then repeats the undo
    // without a check, which could find a half-restored project in order.
    if *token == settler_name(stack) {
        let mut own = earlier.cloned().ok_or_else(|| activity::busy(stack))?;
        own.runs += 1;
        own.cancellation = match (own.cancellation, own.restored) {
            (Some(old), _) => Some(heard(&old.reason)),
            (None, None) => Some(heard("was abandoned")),
            (None, Some(_)) => None,
        };
        return Ok(Some(own));
    }

    // An automatic retry must not overrule the person who has cancelled its first run.
    if *token == caller_name(stack)
        && earlier.is_some_and(|own| own.cancellation.is_some() && !own.is_settled)
    {
        return Err(activity::busy(stack));
    }

    let records = deployments::records(state, stack);
    let restored = (records.iter()).find(|own| Some(own.id.as_str()) == request.restore.as_deref());
    Ok(request.grant.clone().map(|grant| Settlement {
        grant,
        // The times of objects never go back, even if this leader's clock is behind.
        since: earlier.map_or_else(|| now.max(state.clock()), |own| own.since),
        epoch: epoch(state),
        restored: restored.map(|own| own.body.number),
        timeout: request.timeout,
        cancellation: None,
        runs: 0,
        is_settled: false,
    }))
}
