//! Measurements that agents report to the leader. They are never stored in the cluster state.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{ServiceId, TaskId, Timestamp};

/// The newest measurements of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeUsage {
    /// The node's clock when it sent the report.
    pub at: Timestamp,
    /// The time between the node's samples.
    pub interval: Duration,
    pub machine: MachineUsage,
    /// The running tasks that have been sampled.
    pub tasks: BTreeMap<TaskId, TaskUsage>,
    /// The requests that the node's router has recently answered. Every routed service has an entry, unless the node has
    /// no router or the router's counts are unknown.
    pub requests: BTreeMap<ServiceId, RequestRates>,
}

impl NodeUsage {
    /// The default time between samples.
    pub const INTERVAL: Duration = Duration::from_secs(10);
}

/// The usage of a whole machine, including processes outside containers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct MachineUsage {
    /// The number of busy CPUs, averaged since the previous report.
    pub cpus: f32,
    /// The load average over one minute.
    pub load: f32,
    /// The memory that is not available to new processes.
    pub memory_bytes: u64,
    /// The used space of the file system that holds the data root.
    pub disk_used_bytes: u64,
    /// The used and the available space of that file system; 0 if it is unknown.
    pub disk_total_bytes: u64,
}

/// The space that a volume uses on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUsage {
    /// The size of a directory's files, or the used space of an image with its snapshots.
    pub used_bytes: u64,
    /// The size of the image file; 0 for a directory.
    pub image_bytes: u64,
    /// Why the image cannot grow although it needs more space.
    pub growth_error: Option<String>,
    /// Why the image cannot be mounted or written to.
    pub damage: Option<String>,
}

/// The usage of a task's container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskUsage {
    pub newest: Sample,
    /// The mean of [`Sample::throttled`] over the last six samples; 0 until there are six.
    pub sustained_throttling: f32,
    /// The number of processes that the kernel's OOM killer has ended while the container kept running.
    pub oom_kills: u64,
}

/// A container's usage over one interval.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    /// The number of busy CPUs.
    pub cpus: f32,
    /// The share of scheduling periods in which the CPU limit held the container back, from 0 to 1.
    pub throttled: f32,
    /// The working set in bytes, which excludes inactive page cache.
    pub memory: f32,
    /// Network bytes per second.
    pub received: f32,
    pub sent: f32,
}

/// Requests per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestRates {
    pub requests: f32,
    /// The requests that were answered with a status of 500 or above.
    pub errors: f32,
}

/// Selects one of the two resolutions of a usage history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Period {
    Hour,
    Day,
}

/// The usage of one or more containers over time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// The time between points, in seconds.
    pub step: u32,
    /// By the end of their interval, in seconds since the epoch. Times at which no container ran are absent.
    pub points: BTreeMap<u32, HistoryPoint>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct HistoryPoint {
    /// The sum over the containers, except for `throttled`, which is the maximum.
    pub total: Sample,
    pub containers: u32,
}

impl History {
    /// Adds the usage of other containers at `time`.
    pub fn add(&mut self, time: u32, other: HistoryPoint) {
        let point = self.points.entry(time).or_default();
        point.containers = point.containers.saturating_add(other.containers);
        let (total, other) = (&mut point.total, other.total);
        total.cpus += other.cpus;
        total.throttled = total.throttled.max(other.throttled);
        total.memory += other.memory;
        total.received += other.received;
        total.sent += other.sent;
    }
}
