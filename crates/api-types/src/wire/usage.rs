//! The sampled usage of containers and services, and autoscaling. Docker lacks these objects.

use shoal_types::{Timestamp, wire as reported};

use super::{common::object, time::Time};

object! {
    /// Resource usage over one sampling interval.
    #[derive(Copy)]
    UsageSample {
        /// The number of busy CPUs: 0.5 is half of one CPU.
        cpus: f64 = "CPUs";
        /// The share of scheduling periods in which the CPU limit held a container back, from 0 to 1.
        throttled: f64 = "Throttled";
        /// The working set in bytes, which excludes inactive page cache.
        memory_bytes: u64 = "MemoryBytes";
        /// Network bytes per second.
        received_per_second: u64 = "ReceivedPerSecond";
        sent_per_second: u64 = "SentPerSecond";
    }

    /// The usage of a container, or of all tasks of a service, over time.
    UsageHistory {
        /// The time between points.
        step_seconds: u32 = "StepSeconds";
        /// Oldest first. Times at which no container ran are absent.
        points: Vec<UsagePoint> = "Points";
        /// The host names of the nodes whose tasks are not included, because they did not answer.
        missing_nodes: Vec<String> = "MissingNodes" omitempty;
    }

    UsagePoint {
        /// The end of the interval.
        time: Time = "Time";
        /// The number of containers that ran.
        containers: u32 = "Containers";
        /// The sum over the containers, except for `Throttled`, which is the maximum.
        usage: UsageSample = "Usage";
    }

    /// The newest usage of a service.
    ServiceUsage {
        /// The running tasks, ordered by slot.
        tasks: Vec<ServiceTaskUsage> = "Tasks";
        /// Absent unless the service has routes.
        requests_per_second: Option<f64> = "RequestsPerSecond" omitempty;
        /// The requests that were answered with a status of 500 or above.
        errors_per_second: Option<f64> = "ErrorsPerSecond" omitempty;
    }

    ServiceTaskUsage {
        id: String = "ID";
        /// `SERVICE.SLOT`, or `SERVICE.NODE_ID` for a global service.
        name: String = "Name";
        container_id: String = "ContainerID";
        /// The node's host name.
        node: String = "Node";
        /// Absent until the task's node has reported a sample.
        usage: Option<UsageSample> = "Usage" omitempty;
        /// In CPUs; 0 without a limit.
        cpu_limit: f64 = "CPULimit";
        /// 0 without a limit.
        memory_limit_bytes: u64 = "MemoryLimitBytes";
        /// The number of processes that the kernel's OOM killer has ended while the task kept running.
        oom_kills: u64 = "OOMKills";
    }

    /// The state of a service's autoscaling.
    #[derive(Copy)]
    AutoscaleStatus {
        /// The current number of replicas, which replaces the number in the spec.
        replicas: u64 = "Replicas";
        min: u32 = "Min";
        max: u32 = "Max";
        /// The target, in percent of a task's CPU reservation, or else of its limit.
        cpu_percent: Option<u32> = "CPUPercent" omitempty;
        /// The target per task.
        requests_per_second: Option<u32> = "RequestsPerSecond" omitempty;
    }
}

/// Rounds a measurement to three decimals, which is more than its accuracy.
pub fn measured(value: f32) -> f64 {
    (f64::from(value) * 1000.0).round() / 1000.0
}

impl From<reported::Sample> for UsageSample {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "byte counts are not negative, and the cast saturates"
    )]
    fn from(sample: reported::Sample) -> Self {
        Self {
            cpus: measured(sample.cpus),
            throttled: measured(sample.throttled),
            memory_bytes: sample.memory as u64,
            received_per_second: sample.received as u64,
            sent_per_second: sample.sent as u64,
        }
    }
}

impl From<reported::History> for UsageHistory {
    fn from(history: reported::History) -> Self {
        let point = |(time, point): (u32, reported::HistoryPoint)| UsagePoint {
            time: Timestamp::from_unix(time.into(), 0).into(),
            containers: point.containers,
            usage: point.total.into(),
        };
        Self {
            step_seconds: history.step,
            points: history.points.into_iter().map(point).collect(),
            missing_nodes: Vec::new(),
        }
    }
}
