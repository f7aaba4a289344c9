//! A machine whose daemon executes the real membership decisions on the model.

use std::{collections::BTreeSet, fmt::Debug, time::Duration};

use rand::{RngExt, rngs::StdRng};
use shoal_manager::for_simulation::Repair;
use shoal_membership::{
    leave,
    role::{self, Assignment, ManagerState, Outcome, Step},
};
use shoal_types::spec::Role;

use super::swarm::{Node, Raft, Record, Swarm};

/// The pause between rounds.
const INTERVAL: Duration = Duration::from_secs(2);
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime is short, so that a missed renewal causes an expiry during the run.
const CERTIFICATE_LIFE: Duration = Duration::from_secs(150);

/// A bug in the code around the decisions, which the invariants must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// A demoted manager gets a worker certificate before it has left the group.
    RenewDuringRemoval,
    /// A node that was demoted during its promotion is refused before it has left the group.
    RefuseDuringRemoval,
    /// The leader does not list a voter that an earlier leader added.
    NeverList,
    /// A node leaves while its promotion is in progress.
    LeaveDuringPromotion,
    /// A lost response counts as a refusal.
    LostMeansRefused,
    /// Certificates are renewed only when the role changes.
    NeverDue,
    /// A manager leaves without `--force`.
    LeaveAsWorker,
}

impl Mutant {
    pub const ALL: [Self; 7] = [
        Self::RenewDuringRemoval,
        Self::RefuseDuringRemoval,
        Self::NeverList,
        Self::LeaveDuringPromotion,
        Self::LostMeansRefused,
        Self::NeverDue,
        Self::LeaveAsWorker,
    ];
}

/// Everything outside a host.
pub(super) struct Context {
    pub(super) rng: StdRng,
    pub(super) now: Duration,
    pub(super) swarm: Swarm,
    pub(super) has_faults: bool,
    pub(super) mutant: Option<Mutant>,
    /// The names of the steps that were executed.
    pub(super) steps: BTreeSet<String>,
}

impl Context {
    fn fault(&mut self, one_in: u32) -> bool {
        self.has_faults && self.rng.random_ratio(1, one_in)
    }

    /// Runs the leader's loop, which is slow while faults are injected.
    pub(super) fn repair_group(&mut self) {
        if !self.has_faults || self.fault(100) {
            let lists_voters = !self.is(Mutant::NeverList);
            self.swarm.repair_group(lists_voters);
        }
    }

    /// Returns whether the leader tells the node to retry, because it is being removed from the group.
    fn defers(&self, node: Node, unless: Mutant) -> bool {
        self.swarm.repair(node) == Some(Repair::Remove) && !self.is(unless)
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn count(&mut self, step: impl Debug) {
        let text = format!("{step:?}");
        self.steps.extend(text.split(' ').next().map(str::to_owned));
    }
}

#[derive(Debug, Default)]
pub(super) struct Host {
    disk: Option<Disk>,
    daemon: Daemon,
    down_until: Duration,
    pub(super) partitioned_until: Duration,
    /// A firewall lets the host call the leader, but not the leader call the host.
    blocked_until: Duration,
    /// The operator has accepted the loss of this node's Raft state.
    was_forced: bool,
}

/// The state that survives a crash.
#[derive(Debug, Clone, Copy)]
struct Disk {
    node: Node,
    certificate_role: Role,
    issued: Duration,
    raft: Option<Raft>,
}

/// The state that a crash loses.
#[derive(Debug, Default)]
struct Daemon {
    /// The running manager, and whether it is confirmed.
    manager: Option<(Raft, bool)>,
    created: Option<Raft>,
    assignment: Assignment,
    /// The newest assignment set, and whether a round has seen it.
    received: Option<(Record, bool)>,
    is_joining: bool,
    previous: Option<(Step, Outcome)>,
    next_round: Duration,
    leaving: Option<Leaving>,
    is_stopped: bool,
}

#[derive(Debug, Clone, Copy)]
struct Leaving {
    force: bool,
    previous: Option<leave::Step>,
    wait_until: Duration,
}

impl Host {
    /// Starts the host as one of the swarm's first managers.
    pub(super) fn found(&mut self, context: &mut Context) {
        let (node, raft) = (context.swarm.admit(Role::Manager), context.swarm.new_id());
        context.swarm.add_voter(node, raft, false);
        self.disk = Some(Disk {
            node,
            certificate_role: Role::Manager,
            issued: context.now,
            raft: Some(raft),
        });
        self.daemon.manager = Some((raft, true));
    }

    pub(super) fn node(&self) -> Option<Node> {
        self.disk.map(|disk| disk.node)
    }

    /// The host's Raft store, if other managers can reach it.
    pub(super) fn voter(&self, now: Duration) -> Option<Raft> {
        let running = self.daemon.manager.map(|(raft, _)| raft);
        let open = running.or(self.daemon.created);
        open.filter(|_| self.is_online(now))
    }

    fn is_online(&self, now: Duration) -> bool {
        now >= self.down_until && now >= self.partitioned_until
    }

    fn reaches_leader(&self, context: &Context) -> bool {
        self.is_online(context.now) && context.swarm.has_leader()
    }

    /// Kills the daemon. The next one resumes the stored manager before its first round.
    pub(super) fn crash(&mut self, until: Duration) {
        self.down_until = until;
        let raft = self.disk.and_then(|disk| disk.raft);
        self.daemon = Daemon {
            manager: raft.map(|raft| (raft, true)),
            ..Daemon::default()
        };
    }

    /// Closes the cluster port of a host that is not a manager yet.
    pub(super) fn block_port(&mut self, until: Duration) {
        if self.disk.is_none_or(|disk| disk.raft.is_none()) {
            self.blocked_until = until;
        }
    }

    pub(super) fn join(&mut self, role: Role, context: &mut Context) {
        if !self.reaches_leader(context) {
            return;
        }
        self.disk = Some(Disk {
            node: context.swarm.admit(role),
            certificate_role: role,
            issued: context.now,
            raft: None,
        });
        self.was_forced = false;
        self.daemon = Daemon {
            is_joining: true,
            ..Daemon::default()
        };
    }

    pub(super) fn leave(&mut self, force: bool) {
        if self.daemon.leaving.is_none() && !self.daemon.is_joining {
            self.was_forced |= force;
            self.daemon.leaving = Some(Leaving {
                force,
                previous: None,
                wait_until: Duration::ZERO,
            });
        }
    }

    pub(super) fn is_forced_out(&self) -> bool {
        self.disk.is_some() && self.daemon.leaving.is_some_and(|leaving| leaving.force)
    }

    pub(super) fn tick(&mut self, context: &mut Context) {
        let Some(node) = self.node().filter(|_| context.now >= self.down_until) else {
            return;
        };
        if self.reaches_leader(context) && !context.fault(2) {
            let removed = Record {
                role: Role::Worker,
                is_listed: false,
            };
            let record = context.swarm.record(node).unwrap_or(removed);
            // Unrelated changes in the swarm also produce new assignment sets.
            let has_changed = self.daemon.received.is_none_or(|(old, _)| old != record);
            if has_changed || context.rng.random_ratio(1, 20) {
                self.daemon.received = Some((record, false));
            }
        }
        // Leaving and a promotion hold the same lock.
        let has_lock = !context.is(Mutant::LeaveDuringPromotion);
        let last = self.daemon.leaving.and_then(|leaving| leaving.previous);
        let is_leaving = matches!(last, Some(leave::Step::Announce | leave::Step::LeaveGroup));
        if !(self.daemon.is_stopped || has_lock && is_leaving) {
            self.role_step(context);
        }
        if !has_lock || self.daemon.created.is_none() {
            self.leave_step(node, context);
        }
    }

    fn manager_state(&self) -> ManagerState {
        match self.daemon.manager {
            None => ManagerState::Stopped,
            Some((_, false)) => ManagerState::Unconfirmed,
            Some((_, true)) => ManagerState::Running,
        }
    }

    fn role_step(&mut self, context: &mut Context) {
        let (Some(mut disk), manager) = (self.disk, self.manager_state()) else {
            return;
        };
        let (now, daemon) = (context.now, &mut self.daemon);
        if daemon.previous.is_none() && !daemon.is_joining {
            if let Some((record, is_seen @ false)) = &mut daemon.received {
                *is_seen = true;
                daemon
                    .assignment
                    .observe(record.role, record.is_listed, manager, now);
            } else if now < daemon.next_round {
                return;
            }
        }
        let is_due = now >= disk.issued + CERTIFICATE_LIFE / 3;
        let step = role::decide(&role::View {
            is_joining: daemon.is_joining,
            certificate_role: disk.certificate_role,
            is_renewal_due: is_due && !context.is(Mutant::NeverDue),
            has_raft_id: disk.raft.is_some(),
            manager,
            assignment: daemon.assignment,
            now,
            previous: daemon.previous,
        });
        daemon.assignment.record(step);
        context.count(step);
        if let Step::Finish | Step::Fail = step {
            if std::mem::take(&mut daemon.is_joining) && step == Step::Fail {
                self.disk = None;
            }
            daemon.previous = None;
            daemon.next_round = now + INTERVAL;
            return;
        }
        let outcome = self.execute(step, &mut disk, context);
        self.disk = Some(disk);
        self.daemon.previous = Some((step, outcome));
    }

    fn execute(&mut self, step: Step, disk: &mut Disk, context: &mut Context) -> Outcome {
        let node = disk.node;
        let disk_fails = context.fault(10);
        match step {
            Step::ProbeRemoval | Step::RenewCertificate => {
                let record = context.swarm.record(node);
                let is_deferred = context.defers(node, Mutant::RenewDuringRemoval);
                let outcome = self.request(context, |_| match record {
                    _ if is_deferred => Outcome::NoLeader,
                    Some(_) => Outcome::Done,
                    None => Outcome::Refused,
                });
                if let (Step::RenewCertificate, Outcome::Done, Some(record)) =
                    (step, outcome, record)
                {
                    if disk_fails {
                        return Outcome::Failed;
                    }
                    (disk.certificate_role, disk.issued) = (record.role, context.now);
                }
                return outcome;
            }
            Step::JoinGroup { .. } | Step::ConfirmGroup => {
                let raft = disk.raft.expect("a created manager has stored its id");
                let is_blocked = context.now < self.blocked_until;
                let leader_fails = context.fault(8);
                let is_deferred = context.defers(node, Mutant::RefuseDuringRemoval);
                let outcome = self.request(context, |swarm| {
                    if is_deferred {
                        return Outcome::NoLeader;
                    }
                    if is_blocked && swarm.voter(node) != Some(raft) {
                        return Outcome::Refused;
                    }
                    swarm.add_voter(node, raft, leader_fails)
                });
                if let (Outcome::Done, Some((_, is_confirmed))) =
                    (outcome, &mut self.daemon.manager)
                {
                    *is_confirmed = true;
                }
                return outcome;
            }
            Step::Withdraw => self.leave_group(node, context),
            Step::CreateManager | Step::ResumeManager | Step::SyncAutolock if disk_fails => {
                return Outcome::Failed;
            }
            Step::CreateManager => {
                disk.raft = Some(context.swarm.new_id());
                self.daemon.created = disk.raft;
            }
            Step::ResumeManager => self.daemon.manager = disk.raft.map(|raft| (raft, true)),
            Step::StartManager { is_confirmed } => {
                let created = self.daemon.created.take();
                self.daemon.manager = created.map(|raft| (raft, is_confirmed));
            }
            Step::ResetManager | Step::DiscardManager | Step::Demote => {
                (self.daemon.manager, self.daemon.created) = (None, None);
                if disk_fails {
                    return Outcome::Failed;
                }
                disk.raft = None;
            }
            Step::SyncAutolock | Step::UpdateAddress | Step::Finish | Step::Fail => {}
        }
        Outcome::Done
    }

    /// Sends a request to the leader. The request or its response may be lost.
    fn request(
        &self,
        context: &mut Context,
        handle: impl FnOnce(&mut Swarm) -> Outcome,
    ) -> Outcome {
        if !self.reaches_leader(context) {
            return Outcome::NoLeader;
        }
        if !context.fault(8) {
            let outcome = handle(&mut context.swarm);
            if !context.fault(6) {
                return outcome;
            }
        }
        if context.is(Mutant::LostMeansRefused) {
            Outcome::Refused
        } else {
            Outcome::ResponseLost
        }
    }

    fn leave_group(&self, node: Node, context: &mut Context) {
        self.request(context, |swarm| {
            swarm.remove_voter(node);
            Outcome::Done
        });
    }

    fn leave_step(&mut self, node: Node, context: &mut Context) {
        let Some(mut leaving) = self.daemon.leaving else {
            return;
        };
        let is_manager = self.daemon.manager.is_some() && !context.is(Mutant::LeaveAsWorker);
        if is_manager && context.now < leaving.wait_until {
            return;
        }
        leaving.previous = leave::decide(leave::View {
            force: leaving.force,
            is_manager,
            previous: leaving.previous,
        });
        let Some(step) = leaving.previous else {
            self.daemon.leaving = None;
            return;
        };
        context.count(step);
        match step {
            leave::Step::AwaitDemotion => leaving.wait_until = context.now + DEMOTION_TIMEOUT,
            leave::Step::LeaveGroup => self.leave_group(node, context),
            leave::Step::Stop => {
                self.daemon = Daemon {
                    is_stopped: true,
                    ..Daemon::default()
                };
            }
            leave::Step::Erase => self.disk = None,
            leave::Step::Refuse | leave::Step::Announce | leave::Step::AnnounceAgain => {}
        }
        self.daemon.leaving = Some(leaving);
    }

    /// Reports a voter that has deleted its Raft state, or stopped it for good.
    pub(super) fn lost_state(&self, context: &Context) -> Option<String> {
        let disk = self.disk.filter(|_| !self.was_forced)?;
        let voter = context.swarm.voter(disk.node)?;
        let is_lost = disk.raft != Some(voter) || self.daemon.is_stopped;
        is_lost.then(|| format!("a voter gave up its vote: {self:?}"))
    }

    /// Reports how the host differs from its record in the swarm.
    pub(super) fn divergence(&self, context: &Context) -> Option<String> {
        let (disk, swarm) = (self.disk?, &context.swarm);
        let is_converged = match swarm.record(disk.node) {
            None => self.manager_state() != ManagerState::Running,
            Some(record) => {
                let is_manager = record.role == Role::Manager;
                disk.certificate_role == record.role
                    && context.now < disk.issued + CERTIFICATE_LIFE
                    && record.is_listed == is_manager
                    && disk.raft.is_some() == is_manager
                    && swarm.voter(disk.node) == disk.raft
                    && self.daemon.manager == disk.raft.map(|raft| (raft, true))
            }
        };
        (!is_converged).then(|| format!("a node has not converged: {self:?} in {swarm:?}"))
    }
}
