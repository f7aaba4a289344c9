//! Resource usage statistics of running containers.

use std::{collections::BTreeMap, fs};

use shoal_runtime::{OperationError, Phase, Statistics};
use shoal_types::{ContainerId, Timestamp};

use crate::{clock, engine::Engine, error::EngineError};

/// The cumulative resource usage of a container.
#[derive(Debug, Clone, PartialEq)]
pub struct Usage {
    pub at: Timestamp,
    pub own: Statistics,
    /// The total time of all of the machine's CPUs, including idle time, in nanoseconds.
    pub machine_time: u64,
    /// The machine's memory in bytes.
    pub machine_memory: u64,
    /// Traffic by interface name in the container. Empty on the host network.
    pub interfaces: BTreeMap<String, Traffic>,
}

/// The counters of a network interface.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    pub received: Packets,
    pub sent: Packets,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Packets {
    pub bytes: u64,
    pub packets: u64,
    pub errors: u64,
    pub dropped: u64,
}

impl Engine {
    /// Returns `None` if the container is not running.
    pub async fn usage(&self, id: ContainerId) -> Result<Option<Usage>, EngineError> {
        let runtime = &self.inner.tools.runtime;
        let state = runtime.state(id.as_str()).await;
        let state = state.map_err(EngineError::failed)?;
        let Some(Phase::Running(started)) = state.map(|state| state.phase) else {
            return Ok(None);
        };
        let own = match runtime.statistics(id.as_str()).await {
            // The container has just exited.
            Err(OperationError::NotFound(_) | OperationError::State(_)) => return Ok(None),
            own => own.map_err(EngineError::failed)?,
        };
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
        let pid = started.pid.to_string();
        let interfaces = if namespace(&pid) == namespace("self") {
            BTreeMap::new()
        } else {
            interfaces(&read(&format!("/proc/{pid}/net/dev")))
        };
        Ok(Some(Usage {
            at: clock::now(),
            own,
            machine_time: machine_time(&read("/proc/stat")),
            machine_memory: machine_memory(&read("/proc/meminfo")),
            interfaces,
        }))
    }
}

/// Sums user, nice, system, idle, iowait, irq and softirq from the first line of `/proc/stat`, which counts hundredths of a
/// second (proc_stat(5)). The later columns are left out.
fn machine_time(stat: &str) -> u64 {
    const TICK: u64 = 10_000_000;
    let line = stat.lines().next().unwrap_or_default();
    let ticks = line.split_whitespace().skip(1).take(7);
    ticks
        .filter_map(|ticks| ticks.parse::<u64>().ok())
        .sum::<u64>()
        * TICK
}

fn machine_memory(meminfo: &str) -> u64 {
    let total = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"));
    let kilobytes = total.and_then(|total| total.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.unwrap_or(0) * 1024
}

/// Parses `/proc/net/dev`: two header lines, then one line per interface with eight receive and eight transmit counters.
fn interfaces(dev: &str) -> BTreeMap<String, Traffic> {
    let interface = |line: &str| {
        let (name, numbers) = line.split_once(':')?;
        let numbers = numbers.split_whitespace().map(str::parse);
        let numbers: Vec<u64> = numbers.collect::<Result<_, _>>().ok()?;
        let packets = |from: usize| {
            let numbers = numbers.get(from..from + 4)?;
            Some(Packets {
                bytes: numbers[0],
                packets: numbers[1],
                errors: numbers[2],
                dropped: numbers[3],
            })
        };
        let traffic = Traffic {
            received: packets(0)?,
            sent: packets(8)?,
        };
        Some((name.trim().to_owned(), traffic))
    };
    let all = dev.lines().skip(2).filter_map(interface);
    all.filter(|(name, _)| name != "lo").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read() {
        let dev = "Inter-|   Receive    |  Transmit\n face |bytes    packets\n    \
                   lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  \
                   eth0: 100 2 1 3 0 0 0 0 200 4 5 6 0 0 0 0\n";
        let all = interfaces(dev);
        let (received, sent) = (all["eth0"].received, all["eth0"].sent);
        assert_eq!(all.len(), 1);
        assert_eq!((received.bytes, received.dropped), (100, 3));
        assert_eq!((sent.packets, sent.errors, sent.dropped), (4, 5, 6));
        assert_eq!(
            machine_time("cpu  1 2 3 4 5 6 7 100 100 100\ncpu0 9\n"),
            280_000_000
        );
        assert_eq!(
            machine_memory("MemTotal:       2 kB\nMemFree: 1 kB\n"),
            2048
        );
    }
}
