//! Chooses the replica that replaces a home, and promotes it.
//!
//! The leader asks the replicas for their snapshots, commits the new home with the newest one,
//! and then has that node clone it. No node ever has an epoch that is not committed.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Desired, NodeId, TaskState, TaskStatus, Timestamp,
    object::{FailoverRecord, ReplicaState, Replication, SnapshotId, Task},
    wire::ReplicaRequest,
};

use super::{
    jobs::Work,
    request::{FailoverError, FailoverPlan, FailoverRequest},
    tracker::{Now, Tracker},
    unit::Member,
};
use crate::{
    schedule::{is_broken, takes_new_tasks},
    volumes::{
        copies::{outage, replication, split},
        fence::guests::exclusion,
        lifecycle::claim_epoch,
        nodes::{is_ready, node_name},
    },
};

/// A replica, and its snapshot of each member.
type Choice = (NodeId, Vec<SnapshotId>);
pub(super) type Verdict = Result<(FailoverPlan, Vec<Change>), FailoverError>;

impl Tracker {
    /// Returns the result of the user's request, or else an automatic failover that is due.
    pub(super) fn plan_failover(&mut self, state: &State, now: Now) -> Option<Verdict> {
        let is_lost = outage::problem(state, self.unit.home).is_some();
        let request = self
            .election
            .request
            .as_ref()
            .map(|(_, request)| request.clone());
        if let Some(error) = request
            .as_ref()
            .and_then(|r| self.refusal(state, r, is_lost))
        {
            return Some(Err(error));
        }

        let has_expired = self.has_expired(now.steady);
        let is_due = match &request {
            Some(request) => request.is_dry_run || !is_lost || !self.is_armed() || has_expired,
            None => is_lost && self.is_armed() && has_expired && !self.unit.is_held,
        };
        if !is_due {
            self.forget_survey();
            return None;
        }

        let candidates: Vec<NodeId> = match request.as_ref().map(|request| request.to) {
            Some(Some(node)) => vec![node],
            Some(None) => self.unit.replicas().collect(),
            None => {
                let roles = self.unit.roles.iter();
                roles
                    .filter_map(|(node, role)| (*role == ReplicaState::Eligible).then_some(*node))
                    .collect()
            }
        };
        let is_named = request.as_ref().is_some_and(|request| request.to.is_some());
        match self.elect(state, &candidates, is_named, now.steady)? {
            Ok(choice) => Some(Ok(self.fail_over(state, &choice, request.is_none(), now))),
            Err(error) => request.map(|_| Err(error)),
        }
    }

    pub(super) fn forget_survey(&mut self) {
        let home = self.unit.home;
        self.election.snapshots.clear();
        self.jobs
            .cancel(|(work, node)| work == Work::List && node != home);
    }

    fn refusal(
        &self,
        state: &State,
        request: &FailoverRequest,
        is_lost: bool,
    ) -> Option<FailoverError> {
        let (unit, name) = (&self.unit, request.name.clone());
        if request.from.is_some_and(|from| from != unit.home) {
            Some(FailoverError::Changed)
        } else if unit.replicas().next().is_none() {
            Some(FailoverError::NoReplica(name))
        } else if unit.is_held {
            Some(FailoverError::Outdated)
        } else if is_lost || request.is_forced {
            None
        } else {
            let home = node_name(state, unit.home);
            Some(FailoverError::HomeIsUp { name, home })
        }
    }

    /// Returns the candidate with the newest data, or `None` while some have not answered.
    fn elect(
        &mut self,
        state: &State,
        candidates: &[NodeId],
        is_named: bool,
        now: Timestamp,
    ) -> Option<Result<Choice, FailoverError>> {
        let (mut choices, mut reasons) = (Vec::<Choice>::new(), Vec::new());
        for &node in candidates {
            let explain = |reason: &str| format!("node {} {reason}", node_name(state, node));
            if let Some(reason) = self.disqualification(state, node, is_named) {
                reasons.push(explain(reason));
            } else if let Some(lists) = self.election.snapshots.get(&node) {
                match newest_round(&self.unit.members, lists) {
                    Some(snapshots) => choices.push((node, snapshots)),
                    None => reasons.push(explain("has not completed its first copy")),
                }
            } else {
                reasons.extend(self.jobs.error((Work::List, node), 2));
                self.list(node, now);
            }
        }

        if choices.len() + reasons.len() < candidates.len() {
            return None;
        }
        let is_healthy = |node: NodeId| state.node(&node).is_some_and(|node| !node.is_sick());
        let newest = choices
            .into_iter()
            .max_by(|a, b| (&a.1, is_healthy(a.0)).cmp(&(&b.1, is_healthy(b.0))));
        Some(newest.ok_or_else(|| FailoverError::Unusable(reasons.join("; "))))
    }

    fn disqualification(&self, state: &State, id: NodeId, is_named: bool) -> Option<&'static str> {
        match (state.node(&id), self.unit.roles.get(&id)) {
            (None, _) | (_, None | Some(ReplicaState::Retired)) => Some("has no replica"),
            (_, Some(ReplicaState::Damaged)) if !is_named => {
                Some("has a damaged replica, which is used only if you name the node")
            }
            (Some(node), _) if !takes_new_tasks(node) => Some("is not ready and active"),
            (Some(node), _) if is_broken(node) && !is_named => {
                Some("is sick, and is used only if you name it")
            }
            (Some(node), _) => {
                (!self.unit.suits(node)).then_some("does not meet the tasks' constraints")
            }
        }
    }

    fn fail_over(
        &self,
        state: &State,
        (to, snapshots): &Choice,
        is_automatic: bool,
        now: Now,
    ) -> (FailoverPlan, Vec<Change>) {
        let (unit, from, to) = (&self.unit, self.unit.home, *to);
        let is_lost = outage::problem(state, from).is_some();
        let sequence = snapshots.first().map_or(0, |snapshot| snapshot.sequence);
        // An idle volume keeps its snapshot, so the last round may be much newer than that.
        let data_at = match self.current(to).filter(|round| round.sequence == sequence) {
            Some(round) => now.wall.before(now.steady.since(round.at)),
            None => Timestamp::EPOCH
                .after(Duration::from_millis(sequence))
                .min(now.wall),
        };
        let data_at = Timestamp::from_unix(data_at.0 / 1_000_000_000, 0);

        let mut changes = Vec::new();
        for (member, snapshot) in unit.members.iter().zip(snapshots) {
            let mut volume = member.volume.clone();
            let epoch = claim_epoch(state, &volume.name, now.wall);
            volume.fail_over(to, epoch, now.wall);

            let mut new = Replication {
                epoch,
                promotion: Some(*snapshot),
                handover: None,
                ..member.record.clone()
            };
            replication::disarm(&mut new);
            new.replicas.remove(&to);
            new.replicas.insert(from, ReplicaState::Diverged);
            replication::pass_on_damage(&mut new, !is_lost);
            new.last_failover = Some(FailoverRecord {
                from,
                to,
                at: now.wall,
                data_at,
                is_automatic,
            });
            changes.push(replication::store(volume, Some(new)));
        }
        for task in self.tasks_on(state, from, &Vec::from_iter(&unit.members)) {
            let (id, desired) = (task.id, Desired::Shutdown);
            changes.push(Change::SetTaskDesired { id, desired });
            changes.extend(is_lost.then(|| orphan(task, now.wall)));
        }

        let plan = FailoverPlan {
            volumes: unit.members.iter().map(Member::name).collect(),
            from,
            to,
            data_at,
            is_fenced: !is_lost || self.is_armed(),
            left_behind: unit.left_behind.clone(),
        };
        (plan, changes)
    }

    /// Returns the tasks on `node` that use `members` on a current or former home.
    fn tasks_on<'a>(&self, state: &'a State, node: NodeId, members: &[&Member]) -> Vec<&'a Task> {
        let has_claim = |task: &Task| {
            let mut claims = task.extensions.volumes.iter();
            claims.any(|claim| {
                members
                    .iter()
                    .any(|member| member.volume.name == claim.name)
            })
        };
        let is_guest = |task: &Task| {
            members
                .iter()
                .any(|member| split::access(state, task, &member.volume.name).is_some())
                && (exclusion(state, task).is_some()
                    || (node == self.unit.home && !self.unit.is_promoting()))
        };

        let tasks = state.tasks_on(node).map(|task| &**task);
        tasks
            .filter(|task| !task.status.state.is_terminal() && (has_claim(task) || is_guest(task)))
            .collect()
    }

    /// Has a new home clone its snapshots once the tasks of former homes have ended.
    pub(super) fn plan_promotion(&mut self, state: &State, now: Timestamp) {
        self.election.blocker = None;
        if !self.unit.is_promoting() || self.is_promoted {
            return;
        }

        // A volume may have joined its group, whose other tasks keep running on the home.
        let (home, members) = (self.unit.home, self.unit.promoting().collect::<Vec<_>>());
        let mut nodes = self.unit.roles.keys().copied().chain([home]);
        let Some(busy) = nodes.find(|node| !self.tasks_on(state, *node, &members).is_empty())
        else {
            if is_ready(state, home) {
                self.ask_each((Work::Promote, home), now, |member| {
                    Some(ReplicaRequest::Promote {
                        name: member.name(),
                        epoch: member.record.epoch,
                        first_epoch: member.volume.body.first_epoch,
                        snapshot: member.record.promotion?,
                    })
                });
            }
            return;
        };

        // The node was up at the failover, so nobody has confirmed that it is off.
        let is_stuck = state.node(&busy).is_some_and(|node| is_broken(node));
        self.election.blocker = outage::problem(state, busy)
            .or_else(|| is_stuck.then_some("is sick and may need to be turned off"))
            .map(|problem| {
                let name = node_name(state, busy);
                format!(
                    "a task may still be running on {name}, which {problem}. \
                 If that machine is off: shoal node rm --force {name}"
                )
            });
    }
}

/// Returns the snapshots of the newest round that a replica has for all members.
fn newest_round(members: &[Member], lists: &[Vec<SnapshotId>]) -> Option<Vec<SnapshotId>> {
    let complete = |first: &SnapshotId| -> Option<Vec<SnapshotId>> {
        let snapshots = members.iter().enumerate().map(|(index, member)| {
            let epochs = member.record.origin..=member.record.epoch;
            let list = lists.get(index)?.iter().copied();
            list.filter(|s| s.sequence == first.sequence && epochs.contains(&s.epoch))
                .max()
        });
        snapshots.collect()
    };
    lists.first()?.iter().filter_map(complete).max()
}

/// Ends a task whose node cannot report that. Other nodes then drop the task's addresses.
fn orphan(task: &Task, at: Timestamp) -> Change {
    Change::SetTaskStatus {
        id: task.id,
        reporter: None,
        status: TaskStatus {
            state: TaskState::Orphaned,
            at,
            err: "its volume has failed over to another node".to_owned(),
            ..task.status.clone()
        },
    }
}
