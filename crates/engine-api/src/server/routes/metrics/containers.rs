//! The series of containers and of the machine, with cAdvisor's names and labels. They are read for each scrape.

use std::{collections::BTreeMap, fs, time::Duration};

use shoal_engine::{
    Machine, Reading, Selection, Snapshot, Traffic, clock,
    runtime::{BlockStatistic, Detail, Statistics},
};
use shoal_types::{ContainerId, Timestamp};

use super::text::{
    Exposition,
    Kind::{self, Counter, Gauge},
};
use crate::server::{backend::Backend, error::ApiResult};

/// Container labels with this prefix are always exported.
const DOCKER_PREFIX: &str = "com.docker.";
/// The labels that identify a task.
const TASK_LABELS: [&str; 7] = [
    "com.docker.stack.namespace",
    "com.docker.swarm.node.id",
    "com.docker.swarm.service.id",
    "com.docker.swarm.service.name",
    "com.docker.swarm.task",
    "com.docker.swarm.task.id",
    "com.docker.swarm.task.name",
];
/// The limits of the exported labels of one container, which are repeated in each of its series.
const MAX_LABELS: usize = 32;
const MAX_LABEL_BYTES: usize = 256;
/// The kernel's defaults.
const CPU_PERIOD_US: u64 = 100_000;
const CPU_SHARES: u64 = 1024;

/// A running container.
struct Container {
    labels: Vec<(String, String)>,
    snapshot: Snapshot,
    reading: Reading,
}

impl Container {
    fn labels<'a>(&'a self, extra: Option<(&'a str, &'a str)>) -> Vec<(&'a str, &'a str)> {
        let own = self.labels.iter();
        let own = own.map(|(name, value)| (name.as_str(), value.as_str()));
        own.chain(extra).collect()
    }

    fn own(&self) -> &Statistics {
        &self.reading.own
    }

    fn cpu_period(&self) -> u64 {
        let own = self.snapshot.desired.blueprint.host.limits.cpu_period;
        if own > 0 { own } else { CPU_PERIOD_US }
    }

    fn cpu_shares(&self) -> u64 {
        let own = self.snapshot.desired.blueprint.host.limits.cpu_shares;
        if own > 0 { own } else { CPU_SHARES }
    }

    /// Returns `None` without a CPU limit.
    fn cpu_quota(&self) -> Option<u64> {
        let blueprint = &self.snapshot.desired.blueprint;
        let own = u64::try_from(blueprint.host.limits.cpu_quota).unwrap_or(0);
        let of_cpus = blueprint.limits.nano_cpus / (1_000_000_000 / CPU_PERIOD_US);
        [own, of_cpus].into_iter().find(|quota| *quota > 0)
    }

    /// As in cAdvisor, only containers with a CPU limit have the series about throttling.
    fn if_limited(&self, value: f64) -> Option<f64> {
        self.cpu_quota().map(|_| value)
    }
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus stores doubles")]
fn number(value: u64) -> f64 {
    value as f64
}

fn seconds(nanos: u64) -> f64 {
    Duration::from_nanos(nanos).as_secs_f64()
}

fn unix(time: Timestamp) -> f64 {
    number(time.since(Timestamp::EPOCH).as_secs())
}

/// A metric, and the function that reads its value.
struct Series<F> {
    name: &'static str,
    kind: Kind,
    help: &'static str,
    value: F,
}

type PerContainer = fn(&Container) -> Option<f64>;
type PerInterface = fn(&Traffic) -> u64;
/// Returns the counters of all block devices, and the operation to select from them.
type PerDevice = fn(&Statistics) -> (&[BlockStatistic], &'static str);

macro_rules! series {
    ($($kind:ident $name:literal $help:literal => $value:expr;)*) => {
        &[$(Series { name: $name, kind: $kind, help: $help, value: $value }),*]
    };
}

const CPU_USAGE: &str = "container_cpu_usage_seconds_total";

const SERIES: &[Series<PerContainer>] = series! {
    Counter "container_cpu_usage_seconds_total" "CPU time."
        => |c| Some(seconds(c.own().cpu.total));
    Counter "container_cpu_user_seconds_total" "CPU time in user mode."
        => |c| Some(seconds(c.own().cpu.user));
    Counter "container_cpu_system_seconds_total" "CPU time in kernel mode."
        => |c| Some(seconds(c.own().cpu.kernel));
    Counter "container_cpu_cfs_periods_total" "Scheduling periods in which the CPU limit was enforced."
        => |c| c.if_limited(number(c.own().cpu.periods));
    Counter "container_cpu_cfs_throttled_periods_total" "Scheduling periods in which the container was throttled."
        => |c| c.if_limited(number(c.own().cpu.throttled_periods));
    Counter "container_cpu_cfs_throttled_seconds_total" "Time for which the container was throttled."
        => |c| c.if_limited(seconds(c.own().cpu.throttled_time));
    Gauge "container_memory_usage_bytes" "Memory usage, including the page cache."
        => |c| Some(number(c.own().memory.usage));
    Gauge "container_memory_working_set_bytes" "Memory usage without the inactive page cache."
        => |c| Some(number(c.own().memory.working_set()));
    Gauge "container_memory_rss" "Anonymous memory in bytes."
        => |c| Some(number(c.own().memory.detail("total_rss", "anon")));
    Gauge "container_memory_cache" "Page cache in bytes."
        => |c| Some(number(c.own().memory.detail("total_cache", "file")));
    Counter "container_oom_events_total" "Processes that the OOM killer has ended."
        => |c| Some(number(c.own().memory.oom_kills));
    Gauge "container_threads" "Processes and threads."
        => |c| Some(number(c.own().pids));
    Gauge "container_spec_cpu_period" "The scheduling period in microseconds."
        => |c| Some(number(c.cpu_period()));
    Gauge "container_spec_cpu_quota" "The CPU limit in microseconds per scheduling period."
        => |c| c.cpu_quota().map(number);
    Gauge "container_spec_cpu_shares" "The relative CPU weight."
        => |c| Some(number(c.cpu_shares()));
    Gauge "container_spec_memory_limit_bytes" "The memory limit, or 0."
        => |c| Some(number(c.own().memory.limit.unwrap_or(0)));
    Gauge "container_spec_memory_reservation_limit_bytes" "The memory reservation, or 0."
        => |c| Some(number(c.snapshot.desired.blueprint.reservations.memory_bytes));
    Gauge "container_start_time_seconds" "The Unix time at which the container started."
        => |c| Some(unix(c.reading.started_at));
    Gauge "container_last_seen" "The Unix time at which the container was last read."
        => |_| Some(unix(clock::now()));
};

const NETWORK: &[Series<PerInterface>] = series! {
    Counter "container_network_receive_bytes_total" "Bytes received." => |t| t.received.bytes;
    Counter "container_network_receive_packets_total" "Packets received." => |t| t.received.packets;
    Counter "container_network_receive_errors_total" "Errors while receiving."
        => |t| t.received.errors;
    Counter "container_network_transmit_bytes_total" "Bytes sent." => |t| t.sent.bytes;
    Counter "container_network_transmit_packets_total" "Packets sent." => |t| t.sent.packets;
    Counter "container_network_transmit_errors_total" "Errors while sending." => |t| t.sent.errors;
};

const DISK: &[Series<PerDevice>] = series! {
    Counter "container_fs_reads_bytes_total" "Bytes read." => |s| (&s.block_bytes, "read");
    Counter "container_fs_writes_bytes_total" "Bytes written." => |s| (&s.block_bytes, "write");
    Counter "container_fs_reads_total" "Read operations." => |s| (&s.block_operations, "read");
    Counter "container_fs_writes_total" "Write operations." => |s| (&s.block_operations, "write");
};

pub(super) async fn write(backend: &Backend, out: &mut Exposition) -> ApiResult<()> {
    let (cpus, named) = {
        let info = backend.info.borrow();
        (info.cpus, info.metrics_labels.clone())
    };
    let snapshots = backend.engine.containers(Selection::Active).await?;
    let readings = backend.engine.read_running(Detail::Full).await?;
    let mut readings: BTreeMap<ContainerId, Reading> =
        readings.into_iter().map(|r| (r.id, r)).collect();
    let containers = snapshots.into_iter().filter_map(|snapshot| {
        let mut labels = container_labels(snapshot.labels(), &named);
        labels.extend([
            ("id".to_owned(), format!("/docker/{}", snapshot.id())),
            ("image".to_owned(), snapshot.spec().image.clone()),
            ("name".to_owned(), snapshot.name().to_owned()),
        ]);
        Some(Container {
            labels,
            reading: readings.remove(&snapshot.id())?,
            snapshot,
        })
    });
    let containers: Vec<Container> = containers.collect();
    let machine = Machine::read();
    out.family("machine_cpu_cores", Gauge, "Logical CPUs.")
        .sample(&[], cpus);
    out.family("machine_memory_bytes", Gauge, "Installed memory.")
        .sample(&[], machine.memory_total);
    for series in SERIES {
        let mut family = out.family(series.name, series.kind, series.help);
        let cpu = (series.name == CPU_USAGE).then_some(("cpu", "total"));
        if let Some(value) = of_machine(series.name, &machine) {
            let labels: Vec<_> = [("id", "/")].into_iter().chain(cpu).collect();
            family.sample(&labels, value);
        }
        for container in &containers {
            if let Some(value) = (series.value)(container) {
                family.sample(&container.labels(cpu), value);
            }
        }
    }
    write_devices(&containers, out);
    Ok(())
}

/// Returns the value of the whole machine, for the metrics that have a series with `id="/"`.
fn of_machine(name: &str, machine: &Machine) -> Option<f64> {
    Some(match name {
        CPU_USAGE => seconds(machine.busy_time),
        "container_cpu_user_seconds_total" => seconds(machine.user_time),
        "container_cpu_system_seconds_total" => seconds(machine.busy_time - machine.user_time),
        "container_memory_usage_bytes" => {
            number(machine.memory_total.saturating_sub(machine.memory_free))
        }
        "container_memory_working_set_bytes" => number(machine.memory_used),
        "container_last_seen" => unix(clock::now()),
        _ => return None,
    })
}

fn write_devices(containers: &[Container], out: &mut Exposition) {
    for series in NETWORK {
        let mut family = out.family(series.name, series.kind, series.help);
        for container in containers {
            for (interface, traffic) in &container.reading.interfaces {
                let labels = container.labels(Some(("interface", interface.as_str())));
                family.sample(&labels, (series.value)(traffic));
            }
        }
    }
    let mut devices = BTreeMap::new();
    for series in DISK {
        let mut family = out.family(series.name, series.kind, series.help);
        for container in containers {
            let (counters, operation) = (series.value)(container.own());
            for counter in counters.iter().filter(|own| own.operation == operation) {
                let (major, minor) = (counter.major, counter.minor);
                let device = devices.entry((major, minor));
                let device = device.or_insert_with(|| device_name(major, minor));
                family.sample(
                    &container.labels(Some(("device", device.as_str()))),
                    counter.value,
                );
            }
        }
    }
}

/// Returns a path such as `/dev/sda`, or else the device's numbers.
fn device_name(major: u64, minor: u64) -> String {
    let target = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).unwrap_or_default();
    match target.file_name() {
        Some(name) => format!("/dev/{}", name.display()),
        None => format!("{major}:{minor}"),
    }
}

/// Converts Docker's labels and the `named` ones. If several get the same name, the first is kept.
fn container_labels(labels: BTreeMap<String, String>, named: &[String]) -> Vec<(String, String)> {
    let mut converted = BTreeMap::new();
    let is_short = |(key, value): &(String, String)| key.len().max(value.len()) <= MAX_LABEL_BYTES;
    let mut labels: Vec<_> = labels.into_iter().filter(is_short).collect();
    labels.retain(|(key, _)| key.starts_with(DOCKER_PREFIX) || named.contains(key));
    // An image's labels must not displace or imitate those that identify the task.
    labels.sort_by_key(|(key, _)| (!TASK_LABELS.contains(&key.as_str()), !named.contains(key)));
    for (key, value) in labels.into_iter().take(MAX_LABELS) {
        let name = key.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        converted
            .entry(format!("container_label_{name}"))
            .or_insert(value);
    }
    converted.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_include_only_selected_container_labels() {
        let long = "x".repeat(MAX_LABEL_BYTES + 1);
        let mut labels: BTreeMap<String, String> = [
            ("com.docker.swarm.service.name", "web"),
            ("com.docker.swarm-service-name", "imitation"),
            ("com.docker.swarm.service-name", "imitation"),
            ("com.docker.long", long.as_str()),
            ("team/ü", "shop"),
            ("secret", "hidden"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
        let named = ["team/ü".to_owned()];
        let expected = [
            ("container_label_com_docker_swarm_service_name", "web"),
            ("container_label_team__", "shop"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(container_labels(labels.clone(), &named), expected);
        labels.extend((0..100).map(|n| (format!("com.docker.a{n}"), String::new())));
        let bounded = container_labels(labels, &named);
        assert_eq!(bounded.len(), MAX_LABELS);
        assert!(bounded.ends_with(&expected));
    }
}
