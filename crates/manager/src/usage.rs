//! The leader's view of the measurements that agents report.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, ServiceId, TaskId, TaskState, Timestamp,
    object::{Node, NodeFault, Task},
    wire::{History, NodeUsage, RequestRates, Responses, Sample, TaskUsage, VolumeUsage},
};

use crate::{ReplicaProgress, traffic::RecentTraffic};

/// A report expires after this many of its node's sampling intervals, or of default intervals if those are longer.
const MAX_AGE_INTERVALS: u32 = 4;
const MAX_INTERVAL: Duration = Duration::from_hours(1);

/// The newest report of each node. Cloning copies one pointer per node.
#[derive(Debug, Clone, Default)]
pub struct ClusterUsage {
    nodes: BTreeMap<NodeId, Arc<NodeReport>>,
    volumes: Arc<BTreeMap<String, VolumeUsage>>,
    /// The faults that nodes have reported in this term. A sick leader may be unable to store them.
    faults: Arc<BTreeMap<NodeId, Vec<NodeFault>>>,
    /// By volume. The leader measures these itself.
    pub(crate) replicas: BTreeMap<String, Vec<ReplicaProgress>>,
    pub(crate) traffic: RecentTraffic,
    pub(crate) slow: Arc<BTreeMap<ServiceId, crate::measure::Slow>>,
    /// The volumes whose current or last copy has paused their writers for long.
    pub(crate) long_pauses: BTreeMap<String, Duration>,
    /// The nodes that have opened a session in this term.
    pub(crate) greeted: Arc<std::collections::BTreeSet<NodeId>>,
    pub(crate) reboots: Arc<BTreeMap<NodeId, Reboot>>,
}

/// The tasks that the state listed as running when the leader learned of a reboot.
#[derive(Debug, Clone)]
pub(crate) struct Reboot {
    pub(crate) at: Timestamp,
    /// Each with its service, and the time of its status.
    pub(crate) tasks: BTreeMap<TaskId, (ServiceId, Timestamp)>,
}

/// A node's measurements, as the leader received them.
#[derive(Debug, Clone, Default)]
pub struct NodeReport {
    pub usage: NodeUsage,
    /// The leader's wall clock when the report arrived. Compare it with `usage.at` to find the node's clock offset.
    pub received_at: Timestamp,
    /// The leader's monotonic clock when the report arrived.
    pub received_steady: Timestamp,
}

/// The usage of a service's tasks over time.
#[derive(Debug, Clone, Default)]
pub struct ServiceHistory {
    pub history: History,
    /// The host names of the nodes that have tasks of the service, but sent no history.
    pub missing_nodes: Vec<String>,
}

impl NodeReport {
    /// Returns the used share of the data root's file system, from 0 to 100.
    pub fn disk_percent(&self) -> Option<u64> {
        let machine = &self.usage.machine;
        let used = machine.disk_used_bytes.saturating_mul(100);
        used.checked_div(machine.disk_total_bytes)
    }
}

impl ClusterUsage {
    /// Records that `node` has or may have rebooted at `at`, or with `None` that it has not.
    pub(crate) fn note_reboot(&mut self, state: &State, node: NodeId, at: Option<Timestamp>) {
        let running = state.tasks_on(node).filter(|task| {
            task.status.state == TaskState::Running && task.desired == shoal_types::Desired::Running
        });
        let reboots = Arc::make_mut(&mut self.reboots);
        match at {
            Some(at) => reboots.insert(
                node,
                Reboot {
                    at,
                    tasks: running
                        .map(|task| (task.id, (task.service, task.status.at)))
                        .collect(),
                },
            ),
            None => reboots.remove(&node),
        };
    }

    /// Returns whether the task's status is from before a reboot of its node.
    pub fn is_unconfirmed(&self, task: &Task) -> bool {
        let listed = task
            .node
            .and_then(|node| self.reboots.get(&node)?.tasks.get(&task.id));
        task.status.state == TaskState::Running
            && listed.is_some_and(|(_, at)| *at == task.status.at)
    }

    /// Returns whether the faults of `node` have changed.
    pub(crate) fn note_faults(&mut self, node: NodeId, faults: &[NodeFault]) -> bool {
        let has_changed = self.faults.get(&node).map_or(&[][..], Vec::as_slice) != faults;
        if has_changed {
            Arc::make_mut(&mut self.faults).insert(node, faults.to_vec());
        }
        has_changed
    }

    /// Returns the newest faults of `node`, the most severe first.
    pub(crate) fn faults<'a>(&'a self, node: &'a Node) -> &'a [NodeFault] {
        self.faults
            .get(&node.id)
            .unwrap_or(&node.description.extensions.faults)
    }

    /// Returns why `node` is sick, even if that is not stored yet.
    pub fn sickness<'a>(&'a self, node: &'a Node) -> Option<&'a str> {
        node.sickness_with(self.faults(node))
    }

    /// Returns whether [`Self::long_pauses`] has changed.
    pub(crate) fn note_pause(&mut self, names: &[String], pause: Duration, is_over: bool) -> bool {
        const LONG: Duration = Duration::from_secs(10);

        let count = self.long_pauses.len();
        if pause >= LONG {
            self.long_pauses
                .extend(names.iter().map(|name| (name.clone(), pause)));
        } else if is_over {
            self.long_pauses.retain(|name, _| !names.contains(name));
        }
        pause >= LONG || self.long_pauses.len() != count
    }

    /// Replaces the report of `node`. Values that no node can measure are replaced, because sums and JSON cannot hold them.
    pub fn insert(&mut self, node: NodeId, mut report: NodeReport) {
        let usage = &mut report.usage;
        usage.interval = usage.interval.min(MAX_INTERVAL);
        limit([&mut usage.machine.cpus, &mut usage.machine.load]);
        for task in usage.tasks.values_mut() {
            limit_sample(&mut task.newest);
            limit([&mut task.sustained_throttling]);
        }
        for rates in usage.requests.values_mut() {
            limit([&mut rates.requests, &mut rates.errors]);
        }
        // Removed nodes are forgotten here, so that the map is bounded.
        if !self.nodes.contains_key(&node) {
            self.expire(report.received_steady);
        }
        self.nodes.insert(node, Arc::new(report));
    }

    /// Drops the reports that are outdated at the monotonic time `now`.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        self.traffic.now = now;
        self.nodes.retain(|_, report| {
            let interval = report.usage.interval.max(NodeUsage::INTERVAL);
            let age = now.since(report.received_steady);
            // The other routers take over the requests of a lost one, which would be counted twice.
            if age > 2 * interval && !report.usage.requests.is_empty() {
                Arc::make_mut(report).usage.requests.clear();
            }
            age <= MAX_AGE_INTERVALS * interval
        });
    }

    /// Returns `None` if the node has not reported recently, or runs a release that reports no usage.
    pub fn node(&self, node: NodeId) -> Option<&NodeReport> {
        self.nodes.get(&node).map(|report| &**report)
    }

    /// Returns the last measurement of a protected, backed-up or viewed volume, if its home is up.
    pub fn volume(&self, name: &str) -> Option<&VolumeUsage> {
        self.volumes.get(name)
    }

    /// Returns the progress of the volume's replica on `node`, or of its promotion there.
    pub fn replica(&self, volume: &str, node: NodeId) -> Option<&ReplicaProgress> {
        let mut replicas = self.replicas.get(volume)?.iter();
        replicas.find(|replica| replica.node == node)
    }

    pub(crate) fn set_volume(&mut self, name: &str, usage: Option<VolumeUsage>) {
        let volumes = Arc::make_mut(&mut self.volumes);
        match usage {
            Some(usage) => volumes.insert(name.to_owned(), usage),
            None => volumes.remove(name),
        };
    }

    /// Returns `None` unless the task was running at its node's newest sample.
    pub fn task(&self, task: &Task) -> Option<&TaskUsage> {
        self.node(task.node?)?.usage.tasks.get(&task.id)
    }

    /// Returns the responses of `service` that the routers have reported in the last minute.
    pub fn last_minute(&self, service: ServiceId) -> Responses {
        let (samples, mut sum) = (self.traffic.samples(service), Responses::default());
        for (_, sample) in samples.take_while(|(age, _)| *age < Duration::from_mins(1)) {
            sum.merge(&sample.responses);
        }
        sum
    }

    /// Returns the sum of the requests that all routers report for `service`.
    pub fn requests(&self, service: ServiceId) -> RequestRates {
        let reports = self.nodes.values();
        let rates = reports.filter_map(|report| report.usage.requests.get(&service));
        rates.fold(RequestRates::default(), |sum, rates| RequestRates {
            requests: sum.requests + rates.requests,
            errors: sum.errors + rates.errors,
        })
    }
}

pub(crate) fn limit_sample(sample: &mut Sample) {
    let Sample {
        cpus,
        throttled,
        memory,
        received,
        sent,
    } = sample;
    limit([cpus, throttled, memory, received, sent]);
}

/// Replaces negative, huge and undefined values with 0.
fn limit<const N: usize>(values: [&mut f32; N]) {
    for value in values {
        if !(0.0..1e15).contains(&*value) {
            *value = 0.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node_id, service_id};

    #[test]
    fn impossible_values_and_outdated_reports_are_dropped() {
        let mut usage = ClusterUsage::default();
        for (n, requests) in [(1, 5.0), (2, f32::NAN), (3, f32::INFINITY), (4, -1.0)] {
            let mut report = NodeReport::default();
            let rates = RequestRates {
                requests,
                errors: 0.0,
            };
            report.usage.requests.insert(service_id(1), rates);
            usage.insert(node_id(n), report);
        }
        for (seconds, requests, is_known) in [(20, 5.0, true), (21, 0.0, true), (41, 0.0, false)] {
            usage.expire(Timestamp::from_unix(seconds, 0));
            let expected = RequestRates {
                requests,
                errors: 0.0,
            };
            assert_eq!(usage.requests(service_id(1)), expected);
            assert_eq!(usage.node(node_id(1)).is_some(), is_known);
        }
    }
}
