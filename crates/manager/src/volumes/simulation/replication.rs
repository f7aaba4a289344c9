//! Runs the replicator, and delivers its requests to the nodes.

use std::{collections::BTreeMap, mem};

use shoal_types::{NodeId, wire::ReplicaRequest};

use super::{project::MAX_LOSS, world::World};
use crate::volumes::replicas::{
    jobs::{Answer, Call, Fault},
    replicator::Proposal,
};

/// The length of a lease on the slowest clock.
const LONGEST_LEASE: u32 = 25;

impl World {
    /// Makes the same calls as a pass of the leader's loop.
    pub(super) fn replicate(&mut self) {
        let (tick, now) = (self.tick, self.now());
        let leader = &mut self.leader;
        let mut requests: Vec<_> = leader.requests.extract_if(.., |r| r.due <= tick).collect();
        requests.retain(|request| self.hosts[&request.node].run == request.run);
        leader.replicator.observe(&self.state, now.steady);
        for message in &requests {
            leader
                .replicator
                .request_lease(message.node, &message.request, now.steady);
        }

        let plan = leader.replicator.decide(&self.state, now);
        let jobs = plan.jobs.into_iter();
        leader
            .jobs
            .extend(jobs.map(|(id, calls)| (id, (calls.into(), Vec::new()))));
        for proposal in plan.proposals {
            let due = self.delayed(6);
            self.leader.late.push((due, proposal));
        }
        let due: Vec<_> = self
            .leader
            .late
            .extract_if(.., |(due, _)| *due <= tick)
            .collect();
        for (_, proposal) in due {
            self.commit_proposal(proposal);
        }

        self.leader.replicator.observe(&self.state, now.steady);
        for mut message in requests {
            let granted =
                self.leader
                    .replicator
                    .grant(&self.state, message.node, &message.request, now);
            message
                .request
                .volumes
                .retain(|volume| granted.contains(&volume.name));
            if !granted.is_empty() {
                message.due = self.delayed(40);
                self.grants.push(message);
            }
        }
    }

    fn commit_proposal(&mut self, proposal: Proposal) {
        let is_committed = !proposal.changes.is_empty() && self.commit(proposal.changes);
        if let (true, Some(Ok(plan))) = (is_committed, &proposal.failover) {
            let (tick, host) = (self.tick, self.hosts.get_mut(&plan.from).unwrap());
            let loss = match (proposal.request, host.is_flushed) {
                (Some(_), _) => u32::MAX,
                (None, true) => 0,
                (None, false) => MAX_LOSS + LONGEST_LEASE,
            };
            for name in &plan.volumes {
                // The user has accepted the age of the replica, which may precede a restore.
                if proposal.request.is_some() {
                    self.points.expected.remove(name);
                }
                let ledger = self.ledgers.get_mut(name).unwrap();
                ledger.allowed_loss = ledger.allowed_loss.max(loss);
            }
            if !plan.left_behind.is_empty() {
                (self.has_overrides, self.separated_at) = (true, Some(tick));
            }
            self.automatic_failovers += u32::from(proposal.request.is_none());

            // The command tells the user to do this.
            if proposal.request.is_some() && !plan.is_fenced {
                host.power_off(tick + 5);
            }
        }
        if proposal.request.is_some() {
            self.answer = proposal.failover;
        }
    }

    pub(super) fn run_jobs(&mut self) {
        let now = self.now().steady;
        'jobs: for (id, (mut calls, mut answers)) in mem::take(&mut self.leader.jobs) {
            if self
                .leader
                .replicator
                .pending()
                .all(|pending| pending != id)
            {
                self.strays.extend(calls.pop_front());
                continue;
            }

            while !self.happens(0.25) {
                let outcome = match calls.pop_front().map(|call| self.call(&call)) {
                    Some(Ok(answer)) => {
                        answers.extend(answer);
                        continue;
                    }
                    Some(Err(fault)) => Err(fault),
                    None => Ok(answers),
                };
                self.leader.replicator.finish(id, outcome, now);
                continue 'jobs;
            }
            self.leader.jobs.insert(id, (calls, answers));
        }
    }

    pub(super) fn call(&mut self, call: &Call) -> Result<Option<Answer>, Fault> {
        match call {
            Call::Ask(node, request) => self.ask(*node, request, None),
            Call::Relay([(from, send), (to, receive)]) => {
                self.ask(*from, send, None)?;
                self.ask(*to, receive, Some(*from))
            }
            Call::Fetch(..) => Ok(None),
        }
    }

    fn ask(
        &mut self,
        node: NodeId,
        request: &ReplicaRequest,
        sender: Option<NodeId>,
    ) -> Result<Option<Answer>, Fault> {
        let fault = |message: &str, is_reported| Fault {
            node,
            message: message.to_owned(),
            is_reported,
        };
        if self.tick < self.hosts[&node].silent_until {
            return Err(fault("unreachable", false));
        }

        let mut offered = BTreeMap::new();
        if let (Some(sender), ReplicaRequest::Receive { name, .. }) = (sender, request) {
            // Only the last volume fails, so that the replica has a part of the round.
            if self.tick < self.hosts[&node].full_until && self.names.ends_with(&[name.as_str()]) {
                return Err(fault("disk full", true));
            }
            offered.clone_from(&self.host(sender).disk.image(name).snapshots);
        }

        let now = self.now().wall;
        let host = self.host(node);
        let result = host.disk.execute(request, &offered, now);
        if self.happens(0.02) {
            return Err(fault("the answer was lost", false));
        }
        result.map_err(|message| fault(message, true))
    }
}
