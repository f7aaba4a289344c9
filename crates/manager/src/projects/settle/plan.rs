//! Decides when the leader takes a deployment over from its client.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{Cancellation, Fork, Grant, Lease, LeaseId, LeaseState, Settlement, kind},
    unattended::{Abandoned, Job, Outcome, settler_name},
};

use crate::{
    ControlError,
    projects::{
        deployments::{self, facts},
        follow, following,
        stack_record::epoch,
    },
};

/// How long a holder has to confirm a cancellation. It asks for one every second.
pub(crate) const ANSWER_TIME: Duration = Duration::from_secs(2);
/// A client that waits for the lease gets it first, because its user has the better plan.
pub(crate) const PATIENCE: Duration = LeaseState::EXPIRY.saturating_add(Duration::from_secs(2));
/// An undo may be the cause of its own interruptions.
const MAX_RUNS: u32 = 5;
/// Each job is a process, and most of them only wait.
const MAX_JOBS: usize = 16;

/// Returns whether the leader will examine the deployment of `lease` if its client is silent.
pub fn is_pending(state: &State, lease: &Lease) -> bool {
    let stack = lease.name.as_str();
    let Some(own) = &lease.extensions.settlement else {
        return false;
    };
    if own.is_settled || own.runs >= MAX_RUNS || own.epoch != epoch(state) {
        return false;
    }
    if own.cancellation.is_some() {
        return lease.is_partial() || lease.body.renewed_at.is_some();
    }

    // The leader repeats its own update, which undoes the first run too if that is necessary.
    let attempt = following::of(state, stack).and_then(|own| own.attempt.as_ref());
    lease.is_partial()
        && facts::newest(state, stack).is_some()
        && Fork::rehearsed(stack).is_none()
        && attempt.is_none_or(|own| own.errors > 0 && own.runs == 0)
}

/// Returns the command with which `user` cancels the deployment of `stack`. `grant` applies if
/// the lease is from a release that stores none.
pub(crate) fn cancel(
    state: &State,
    stack: &str,
    (user, grant): (&str, &Grant),
    now: Timestamp,
) -> Result<Vec<Change>, ControlError> {
    let reason = format!("was cancelled by {user}");
    let is_running = deployments::is_running(state, stack, now);
    let lease = deployments::lease_of(state, stack).filter(|own| is_running || own.is_partial());
    let update = follow::cancel(state, stack, &reason, now).filter(|_| !is_running);

    let Some(lease) = lease else {
        return update.ok_or_else(|| {
            ControlError::precondition(if state.services_in_stack(stack).next().is_none() {
                format!("project {stack} is not deployed. List the projects with: shoal project ls")
            } else {
                format!(
                    "no deployment is changing {stack}. To return to the previous one, run: shoal deploy -p {stack} --rollback"
                )
            })
        });
    };

    let mut updated = lease.clone();
    let first = lease.extensions.history.first();
    let own = updated.extensions.settlement.get_or_insert_with(|| {
        Box::new(Settlement {
            grant: grant.clone(),
            since: first.map_or(lease.meta.created_at, |entry| entry.started_at),
            epoch: None,
            restored: None,
            timeout: None,
            cancellation: None,
            runs: 0,
            is_settled: false,
        })
    });
    (own.epoch, own.runs, own.is_settled) = (epoch(state), 0, false);
    own.cancellation.get_or_insert(Cancellation {
        reason,
        is_heard: false,
    });

    // The end of an automatic update may change the lease too, and this change includes that.
    let mut changes = update.unwrap_or_default();
    changes.retain(|change| matches!(change, Change::EditProject { .. }));
    if !is_running {
        updated.body.renewed_at = None;
    }
    if updated != *lease {
        changes.push(Change::update_named(lease.meta.version, updated.into()));
    }
    Ok(changes)
}

#[derive(Debug)]
pub(crate) enum Action {
    /// Takes the lease from a holder that has not confirmed its cancellation.
    Revoke(Change),
    /// Runs the job, and then calls [`Planner::ended`].
    Start(Box<Job>, Grant),
    /// Ends the job of this stack.
    Stop(String),
}

/// The parts of a lease that show whether its client or a user has acted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sign {
    lease: LeaseId,
    renewed_at: Option<Timestamp>,
    is_cancelled: bool,
}

#[derive(Debug)]
struct Watched {
    sign: Sign,
    since: Timestamp,
    is_running: bool,
    /// A job has ended without a decision.
    is_retry: bool,
}

/// Measures silence with this leader's monotonic clock. After an election, a client therefore has
/// the whole time again to renew its lease.
#[derive(Debug, Default)]
pub(crate) struct Planner(BTreeMap<String, Watched>);

impl Planner {
    pub(crate) fn is_idle(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn decide(&mut self, state: &State, now: Timestamp) -> Vec<Action> {
        let mut actions = Vec::new();
        self.0.retain(|stack, watched| {
            let lease = deployments::lease_of(state, stack);
            // The job's own lease replaces the watched one, and its release removes that.
            if watched.is_running && lease.is_none_or(is_of_settler) {
                return true;
            }
            let is_same =
                lease.is_some_and(|own| is_pending(state, own) && sign(own) == watched.sign);
            if !is_same && watched.is_running {
                actions.push(Action::Stop(stack.clone()));
            }
            is_same
        });

        let mut running = self.0.values().filter(|own| own.is_running).count();
        for lease in state.list::<kind::Lease>() {
            let settlement = lease.extensions.settlement.as_deref();
            let Some(own) = settlement.filter(|_| is_pending(state, lease)) else {
                continue;
            };
            let watched = self.0.entry(lease.name.clone()).or_insert_with(|| Watched {
                sign: sign(lease),
                since: now,
                is_running: false,
                is_retry: false,
            });

            let is_held = lease.body.renewed_at.is_some();
            let delay = match &own.cancellation {
                Some(_) if !is_held && !watched.is_retry => Duration::ZERO,
                Some(cancellation) if is_held && !cancellation.is_heard => ANSWER_TIME,
                _ => PATIENCE,
            };
            if watched.is_running || now.since(watched.since) < delay {
                continue;
            }

            if is_held && own.cancellation.is_some() {
                actions.push(Action::Revoke(deployments::set_renewal(lease, None)));
            } else if running < MAX_JOBS || own.cancellation.is_some() {
                (watched.is_running, running) = (true, running + 1);
                actions.push(Action::Start(Box::new(job(lease, own)), own.grant.clone()));
            }
        }
        actions
    }

    /// Notes the end of the job of `stack`, and returns the change that records its decision.
    pub(crate) fn ended(
        &mut self,
        state: &State,
        stack: &str,
        outcome: Outcome,
        now: Timestamp,
    ) -> Option<Change> {
        let watched = self.0.get_mut(stack)?;
        let lease = deployments::lease_of(state, stack);
        let lease = lease.filter(|own| sign(own) == watched.sign || is_of_settler(own));
        *watched = Watched {
            sign: lease.map_or(watched.sign, sign),
            since: now,
            is_running: false,
            is_retry: true,
        };

        let lease =
            lease.filter(|_| !matches!(outcome, Outcome::Transient | Outcome::Interrupted))?;
        let mut settled = lease.clone();
        settled.extensions.settlement.as_mut()?.is_settled = true;
        Some(deployments::set_renewal(&settled, None))
    }
}

fn is_of_settler(lease: &Lease) -> bool {
    lease.body.holder.token == settler_name(&lease.name)
}

fn sign(lease: &Lease) -> Sign {
    let settlement = lease.extensions.settlement.as_ref();
    let cancellation = settlement.and_then(|own| own.cancellation.as_ref());
    // A client of the previous release keeps renewing, and never confirms.
    let is_ignored = cancellation.is_some_and(|own| !own.is_heard);
    Sign {
        lease: lease.id,
        renewed_at: (lease.body.renewed_at)
            .map(|at| if is_ignored { Timestamp::EPOCH } else { at }),
        is_cancelled: cancellation.is_some(),
    }
}

fn job(lease: &Lease, settlement: &Settlement) -> Job {
    Job {
        stack: lease.name.clone(),
        abandoned: Some(Abandoned {
            since: settlement.since,
            restored: settlement.restored,
            timeout: settlement.timeout,
            cancellation: (settlement.cancellation.as_ref()).map(|own| own.reason.clone()),
        }),
        ..Job::default()
    }
}
