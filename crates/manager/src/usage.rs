//! The leader's view of the measurements that agents report.

use std::{collections::BTreeMap, sync::Arc};

use shoal_types::{
    NodeId, ServiceId, Timestamp,
    object::Task,
    wire::{History, NodeUsage, RequestRates, TaskUsage},
};

/// A report expires after this many of its node's sampling intervals, or of default intervals if those are longer.
const MAX_AGE_INTERVALS: u32 = 4;

/// The newest report of each node. Cloning copies one pointer per node.
#[derive(Debug, Clone, Default)]
pub struct ClusterUsage {
    nodes: BTreeMap<NodeId, Arc<NodeReport>>,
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
    pub fn insert(&mut self, node: NodeId, report: NodeReport) {
        self.nodes.insert(node, Arc::new(report));
    }

    /// Drops the reports that are outdated at the monotonic time `now`.
    pub(crate) fn expire(&mut self, now: Timestamp) {
        self.nodes.retain(|_, report| {
            let interval = report.usage.interval.max(NodeUsage::INTERVAL);
            now.since(report.received_steady) <= interval.saturating_mul(MAX_AGE_INTERVALS)
        });
    }

    /// Returns `None` if the node has not reported recently, or runs a release that reports no usage.
    pub fn node(&self, node: NodeId) -> Option<&NodeReport> {
        self.nodes.get(&node).map(|report| &**report)
    }

    /// Returns `None` unless the task was running at its node's newest sample.
    pub fn task(&self, task: &Task) -> Option<&TaskUsage> {
        self.node(task.node?)?.usage.tasks.get(&task.id)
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
