//! Periodically scrubs all images, and compares one snapshot between the home and its replicas.

use std::{collections::BTreeMap, time::Duration};

use shoal_types::{
    NodeId, Timestamp,
    object::{ReplicaState, Replication},
    wire::ReplicaRequest,
};

use super::{
    jobs::{Outcome, Work},
    tracker::{Audit, Now, Tracker},
};

const INTERVAL: Duration = Duration::from_hours(7 * 24);
/// The interval while the home is damaged, so that the problem ends soon after a repair.
const DAMAGED_INTERVAL: Duration = Duration::from_hours(1);

impl Tracker {
    /// Starts or continues a verification. `replicas` are those that can be reached.
    pub(super) fn plan_audit(&mut self, replicas: &[NodeId], now: Now) {
        let home = self.unit.home;
        let is_due = self.unit.members.iter().any(|member| {
            let record = &member.record;
            let interval = if record.damage.is_some() {
                DAMAGED_INTERVAL
            } else {
                INTERVAL
            };
            // The stored time is in the future after the clock was set back.
            now.wall
                .since(record.verified_at)
                .max(record.verified_at.since(now.wall))
                >= interval
        });
        if !is_due {
            self.audit = None;
            return;
        }

        if self.audit.is_none() {
            self.audit = self.new_audit(replicas, now.wall);
        }
        let Some(audit) = &mut self.audit else { return };
        audit
            .results
            .retain(|node, _| *node == home || replicas.contains(node));

        let sequence = audit.sequence;
        let waiting = audit.results.iter().filter(|(_, result)| result.is_none());
        let waiting: Vec<NodeId> = waiting.map(|(node, _)| *node).collect();
        self.jobs
            .cancel(|(work, node)| work == Work::Verify && !waiting.contains(&node));
        for node in waiting {
            self.ask_each((Work::Verify, node), now.steady, |member| {
                let (name, snapshot) = (member.name(), member.snapshot(sequence));
                Some(ReplicaRequest::Verify { name, snapshot })
            });
        }
    }

    /// Returns an audit of the latest round, once all working replicas have it.
    fn new_audit(&self, replicas: &[NodeId], wall: Timestamp) -> Option<Audit> {
        let sequence = self.latest?.sequence;
        let mut results = BTreeMap::from([(self.unit.home, None)]);

        for &node in replicas {
            if self
                .current(node)
                .is_some_and(|round| round.sequence == sequence)
            {
                results.insert(node, None);
            } else if self.unit.roles.get(&node) == Some(&ReplicaState::Diverged) {
                // A former home refuses rounds until its containers have ended.
                self.jobs.error((Work::Receive, node), 8)?;
            } else {
                self.jobs.error((Work::Receive, node), 1)?;
            }
        }
        Some(Audit {
            sequence,
            began: wall,
            results,
        })
    }

    pub(super) fn finish_verification(&mut self, node: NodeId, outcome: Outcome) {
        let is_conclusive = outcome.as_ref().err().is_none_or(|fault| fault.is_reported);
        let result = self
            .audit
            .as_mut()
            .and_then(|audit| audit.results.get_mut(&node));
        if let Some(result) = result.filter(|_| is_conclusive) {
            *result = Some(outcome);
        }
    }

    /// Returns the result of `node`, once all nodes have answered.
    fn audit_result(&self, node: NodeId) -> Option<&Outcome> {
        let results = &self.audit.as_ref()?.results;
        results
            .get(&node)?
            .as_ref()
            .filter(|_| results.values().all(Option::is_some))
    }

    pub(super) fn has_failed_audit(&self, node: NodeId) -> bool {
        match (self.audit_result(node), self.audit_result(self.unit.home)) {
            (Some(Err(_)), _) => true,
            (Some(Ok(own)), Some(Ok(expected))) => own != expected,
            _ => false,
        }
    }

    pub(super) fn record_audit(&self, record: &mut Replication) {
        if let (Some(audit), Some(result)) = (&self.audit, self.audit_result(self.unit.home)) {
            record.verified_at = audit.began;
            record.damage = result.as_ref().err().map(|fault| fault.message.clone());
        }
    }
}
