//! Tracks which nodes have been healthy or sick for long enough to move tasks.

use std::{collections::BTreeMap, time::Duration};

use shoal_types::{
    NodeId, Timestamp,
    object::{Node, NodeState},
    spec::Availability,
};

use crate::schedule::is_healthy;

/// How long a node must be healthy before tasks move to it. Each further outage doubles the first
/// value, up to the second.
const HEALTHY_FOR: (Duration, Duration) = (Duration::from_secs(20), Duration::from_mins(30));
/// How long a node must be sick before tasks move away from it.
const SICK_FOR: Duration = Duration::from_mins(1);
/// The outages of a node that has been healthy for this long no longer count.
const FORGET_AFTER: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Healthy,
    Sick,
    Down,
    /// The node is paused, drained or reconnecting.
    Inactive,
}

#[derive(Debug)]
struct Record {
    condition: Condition,
    since: Timestamp,
    outages: u32,
    /// The node has been healthy since its last outage.
    has_recovered: bool,
}

impl Record {
    /// Returns the time from which the condition is a reason to move tasks.
    fn lasting_at(&self) -> Timestamp {
        self.since.after(match self.condition {
            Condition::Healthy => {
                shoal_backoff::delay(HEALTHY_FOR.0, HEALTHY_FOR.1, self.outages.saturating_sub(1))
            }
            Condition::Sick => SICK_FOR,
            Condition::Down | Condition::Inactive => Duration::ZERO,
        })
    }
}

/// What this leader has seen of each node. A new leader starts to measure again.
#[derive(Debug, Default)]
pub(super) struct Stability(BTreeMap<NodeId, Record>);

impl Stability {
    /// Records the condition of a node, which is `None` if it was removed.
    pub(super) fn note(&mut self, id: NodeId, node: Option<&Node>, now: Timestamp) {
        let Some(node) = node else {
            self.0.remove(&id);
            return;
        };
        let condition = match (node.status.state, node.spec.availability) {
            _ if is_healthy(node) => Condition::Healthy,
            (NodeState::Ready, Availability::Active) => Condition::Sick,
            (NodeState::Down, _) => Condition::Down,
            _ => Condition::Inactive,
        };

        let record = self.0.entry(id).or_insert(Record {
            condition,
            since: now,
            outages: 0,
            has_recovered: true,
        });
        if record.condition == Condition::Healthy && now.since(record.since) >= FORGET_AFTER {
            record.outages = 0;
        }
        if record.condition != condition {
            (record.condition, record.since) = (condition, now);
        }
        match condition {
            Condition::Healthy => record.has_recovered = true,
            Condition::Sick | Condition::Down => {
                record.outages += u32::from(std::mem::take(&mut record.has_recovered));
            }
            Condition::Inactive => {}
        }
    }

    /// Returns since when the node has had `condition`, if that is long enough.
    pub(super) fn lasting(
        &self,
        id: NodeId,
        condition: Condition,
        now: Timestamp,
    ) -> Option<Timestamp> {
        let record = self.0.get(&id)?;
        (record.condition == condition && record.lasting_at() <= now).then_some(record.since)
    }

    /// Returns the next time at which the condition of a node becomes lasting.
    pub(super) fn next_change(&self, now: Timestamp) -> Option<Timestamp> {
        self.0
            .values()
            .map(Record::lasting_at)
            .filter(|at| now < *at)
            .min()
    }
}
