//! Keeps a node's certificate and manager consistent with the role that the swarm assigns to it.
//!
//! The caller runs rounds: it calls [`decide`], executes the step, and repeats with a fresh [`View`] until the step is
//! [`Step::Finish`] or [`Step::Fail`]. Every round starts from the node's current state, so a failed round is simply repeated.
//!
//! ```text
//! ProbeRemoval? ─► ResetManager? ─► RenewCertificate? ─► SyncAutolock ─┬─► UpdateAddress | ConfirmGroup
//!                                                                      ├─► ResumeManager | Demote
//!                                        swarm join ───────────────────┴─► CreateManager ─► JoinGroup ─┬─► StartManager
//!                                                                                                      └─► Withdraw? ─► DiscardManager
//! ```

use std::time::Duration;

use shoal_types::spec::Role;

/// If a manager is missing from the list of managers for this long, it asks the leader whether it was removed.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// If a manager is missing from the list of managers for this long, it assumes that its Raft group no longer exists.
const RESET_AFTER: Duration = Duration::from_secs(20);
/// How many times a request to join the Raft group is retried immediately if its response is lost.
const JOIN_RETRIES: u8 = 3;

/// The input of [`decide`].
#[derive(Debug, Clone, Copy)]
pub struct View {
    /// Whether this round runs as part of `swarm join`. If such a round fails, the node leaves the swarm again.
    pub is_joining: bool,
    pub certificate_role: Role,
    /// The certificate has reached its renewal time, or a root rotation requires other roots than the node has.
    pub is_renewal_due: bool,
    /// The node has stored a Raft id, and so has Raft state on disk.
    pub has_raft_id: bool,
    pub manager: ManagerState,
    pub assignment: Assignment,
    /// Monotonic time, with the same origin as in [`Assignment::observe`].
    pub now: Duration,
    /// The last step of this round.
    pub previous: Option<(Step, Outcome)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagerState {
    Stopped,
    /// The manager is running, but no leader has confirmed that it is in the Raft group.
    Unconfirmed,
    Running,
}

/// The role that the managers have assigned to this node since the daemon started. A role saved on disk may be stale, so it is
/// not used.
#[derive(Debug, Clone, Copy, Default)]
pub struct Assignment {
    role: Option<Role>,
    /// When a running manager first found itself missing from the list of managers.
    unlisted_since: Option<Duration>,
}

impl Assignment {
    /// Records the role from an assignment set that a manager sent. `is_listed` is whether the set lists this node as a
    /// manager.
    pub fn observe(&mut self, role: Role, is_listed: bool, manager: ManagerState, now: Duration) {
        // A demoted manager keeps running while it is still listed as a manager, because removing it from the Raft group may
        // need its vote.
        self.role = Some(if is_listed { Role::Manager } else { role });
        let is_missing = !is_listed && manager == ManagerState::Running;
        self.unlisted_since = is_missing.then(|| self.unlisted_since.unwrap_or(now));
    }

    /// Records that `step` is being executed.
    pub fn record(&mut self, step: Step) {
        if matches!(step, Step::ResetManager | Step::Demote) {
            self.unlisted_since = None;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Ask the leader whether this node is still a member. A refusal means that it was removed.
    ProbeRemoval,
    /// Stop the manager and forget its Raft id, so that it can join the group as a new member.
    ResetManager,
    /// Request a certificate, which carries the role that the leader currently assigns.
    RenewCertificate,
    /// Lock or unlock the manager's keys on disk, according to the swarm's autolock setting.
    SyncAutolock,
    /// Start the manager from its stored state, which may be the only remaining copy of the swarm's state.
    ResumeManager,
    /// Create an empty Raft store under a new id and open the cluster port, without serving this node's API yet.
    CreateManager,
    /// Ask the leader to add the created manager to the Raft group.
    JoinGroup { retries: u8 },
    /// Start serving requests with the newly created manager.
    StartManager { is_confirmed: bool },
    /// Ask again to join the Raft group, because no leader has confirmed this manager's membership.
    ConfirmGroup,
    /// Ask the leader to forget this node. The newly created manager keeps running, because the removal may need its vote.
    Withdraw,
    /// Close the created manager and delete its state.
    DiscardManager,
    /// Stop the manager, unlock the keys and delete the Raft state.
    Demote,
    /// Notify the leader if this manager's address has changed.
    UpdateAddress,
    /// End the round.
    Finish,
    /// End the round with its most recent error.
    Fail,
}

/// How a step ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The leader refused the request.
    Refused,
    /// The request was sent, but no response arrived. It may have taken effect.
    ResponseLost,
    /// No leader completed the request. A former leader may have applied a part of it.
    NoLeader,
    /// The step failed on this node.
    Failed,
}

/// Returns the next step of a round.
pub fn decide(view: &View) -> Step {
    use Outcome::{Done, NoLeader, Refused, ResponseLost};
    let Some(previous) = view.previous else {
        return first_step(view);
    };
    match previous {
        (Step::ProbeRemoval, Refused) => Step::ResetManager,
        (Step::ProbeRemoval, _) | (Step::ResetManager, Done) => certificate_step(view),
        (Step::RenewCertificate, Done) => Step::SyncAutolock,
        (Step::SyncAutolock, Done) => manager_step(view),

        (Step::CreateManager, Done) => Step::JoinGroup { retries: 0 },
        (Step::JoinGroup { retries }, ResponseLost) if retries < JOIN_RETRIES => Step::JoinGroup {
            retries: retries + 1,
        },
        // The join may have succeeded even without a response. Keep this manager's state, because the group may already need
        // its vote.
        (Step::JoinGroup { .. }, outcome @ (Done | ResponseLost | NoLeader)) => {
            Step::StartManager {
                is_confirmed: outcome == Done,
            }
        }
        (Step::CreateManager | Step::JoinGroup { .. }, _) if view.is_joining => Step::Withdraw,
        (Step::JoinGroup { .. } | Step::Withdraw, _) => Step::DiscardManager,

        (step, Done) if step != Step::DiscardManager => Step::Finish,
        _ => Step::Fail,
    }
}

fn first_step(view: &View) -> Step {
    if view.is_joining {
        return match view.certificate_role {
            Role::Manager => Step::CreateManager,
            Role::Worker => Step::Finish,
        };
    }
    let since = view.assignment.unlisted_since;
    match since.map(|since| view.now.saturating_sub(since)) {
        Some(unlisted) if unlisted >= RESET_AFTER => Step::ResetManager,
        Some(unlisted) if unlisted >= PROBE_AFTER => Step::ProbeRemoval,
        _ => certificate_step(view),
    }
}

fn certificate_step(view: &View) -> Step {
    let assigned = view.assignment.role;
    // A demotion revokes a manager's certificate. A node that is promoted again before it learns of
    // the demotion sees no change of its role, only that the group does not admit it.
    let may_be_revoked = view.manager == ManagerState::Unconfirmed;

    if view.is_renewal_due
        || may_be_revoked
        || assigned.is_some_and(|role| role != view.certificate_role)
    {
        Step::RenewCertificate
    } else {
        Step::SyncAutolock
    }
}

/// Returns the step that makes the manager match the role in the node's certificate. The certificate decides, because other
/// managers accept only a node that has a manager certificate.
fn manager_step(view: &View) -> Step {
    match (view.certificate_role, view.manager) {
        (Role::Manager, ManagerState::Stopped) if view.has_raft_id => Step::ResumeManager,
        (Role::Manager, ManagerState::Stopped) => Step::CreateManager,
        (Role::Manager, ManagerState::Unconfirmed) => Step::ConfirmGroup,
        (Role::Manager, ManagerState::Running) => Step::UpdateAddress,
        (Role::Worker, ManagerState::Stopped) if !view.has_raft_id => Step::Finish,
        (Role::Worker, _) => Step::Demote,
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome::*, Step::*, *};

    fn node(role: Role, manager: ManagerState) -> View {
        View {
            is_joining: false,
            certificate_role: role,
            is_renewal_due: false,
            has_raft_id: manager != ManagerState::Stopped,
            manager,
            assignment: Assignment::default(),
            now: Duration::ZERO,
            previous: None,
        }
    }

    /// Runs a round in which the view stays the same.
    fn round(mut view: View, outcome: impl Fn(Step) -> Outcome) -> Vec<Step> {
        let mut steps = Vec::new();
        while !matches!(steps.last(), Some(Finish | Fail)) {
            let step = decide(&view);
            view.previous = Some((step, outcome(step)));
            steps.push(step);
        }
        steps
    }

    fn promotion(is_joining: bool, response: Outcome) -> Vec<Step> {
        let view = View {
            is_joining,
            ..node(Role::Manager, ManagerState::Stopped)
        };
        round(view, |step| match step {
            JoinGroup { .. } => response,
            _ => Done,
        })
    }

    #[test]
    fn a_demoted_manager_serves_until_the_others_can_do_without_it() {
        let mut view = node(Role::Manager, ManagerState::Running);
        for (role, is_listed, expected) in [
            (Role::Worker, true, SyncAutolock),
            (Role::Worker, false, RenewCertificate),
            (Role::Manager, false, SyncAutolock),
        ] {
            view.assignment
                .observe(role, is_listed, view.manager, view.now);
            assert_eq!(decide(&view), expected, "{role:?}, listed: {is_listed}");
        }
    }

    #[test]
    fn a_new_manager_keeps_its_state_unless_the_leader_refuses_it() {
        let join = |retries| JoinGroup { retries };
        let start = |is_confirmed| StartManager { is_confirmed };
        assert_eq!(
            promotion(true, Done),
            [CreateManager, join(0), start(true), Finish]
        );
        assert_eq!(
            promotion(true, NoLeader),
            [CreateManager, join(0), start(false), Finish]
        );
        assert_eq!(
            promotion(true, ResponseLost)[1..],
            [join(0), join(1), join(2), join(3), start(false), Finish]
        );
        assert_eq!(
            promotion(true, Refused),
            [CreateManager, join(0), Withdraw, DiscardManager, Fail]
        );
        assert_eq!(
            promotion(false, Refused),
            [SyncAutolock, CreateManager, join(0), DiscardManager, Fail]
        );
    }

    #[test]
    fn an_unlisted_manager_is_reset_after_a_refusal_or_a_timeout() {
        let mut view = node(Role::Manager, ManagerState::Running);
        view.assignment
            .observe(Role::Manager, false, view.manager, view.now);
        let after = |now, probe| {
            let outcome = |step| if step == ProbeRemoval { probe } else { Done };
            round(View { now, ..view }, outcome)[..2].to_vec()
        };
        assert_eq!(
            after(Duration::ZERO, Refused),
            [SyncAutolock, UpdateAddress]
        );
        assert_eq!(after(PROBE_AFTER, NoLeader), [ProbeRemoval, SyncAutolock]);
        assert_eq!(after(PROBE_AFTER, Refused), [ProbeRemoval, ResetManager]);
        assert_eq!(after(RESET_AFTER, Done), [ResetManager, SyncAutolock]);
    }

    #[test]
    fn a_round_renews_the_certificate_once_and_stops_if_that_fails() {
        let view = View {
            is_renewal_due: true,
            ..node(Role::Worker, ManagerState::Stopped)
        };
        assert_eq!(
            round(view, |_| Done),
            [RenewCertificate, SyncAutolock, Finish]
        );
        assert_eq!(round(view, |_| NoLeader), [RenewCertificate, Fail]);
    }

    #[test]
    fn a_manager_that_the_group_has_not_admitted_asks_again_with_a_new_certificate() {
        let view = node(Role::Manager, ManagerState::Unconfirmed);
        assert_eq!(
            round(view, |_| Done),
            [RenewCertificate, SyncAutolock, ConfirmGroup, Finish]
        );
    }

    #[test]
    fn stored_raft_state_is_resumed_by_a_manager_and_deleted_by_a_worker() {
        for (role, expected) in [(Role::Manager, ResumeManager), (Role::Worker, Demote)] {
            let view = View {
                has_raft_id: true,
                ..node(role, ManagerState::Stopped)
            };
            assert_eq!(round(view, |_| Done), [SyncAutolock, expected, Finish]);
        }
    }
}
