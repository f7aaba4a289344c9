//! Resource usage statistics of running containers.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use shoal_runtime::{Detail, OperationError, Phase, Started, Statistics};
use shoal_types::{ContainerId, Timestamp};

use crate::{clock, engine::Engine, error::EngineError, machine::Machine};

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

/// The counters of one of the running containers.
#[derive(Debug)]
pub struct Reading {
    pub id: ContainerId,
    pub started_at: Timestamp,
    pub own: Statistics,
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
        let machine = Machine::read();
        Ok(Some(Usage {
            at: clock::now(),
            own,
            machine_time: machine.total_time,
            machine_memory: machine.memory_total,
            interfaces: traffic(started.pid, network_namespace("self").as_deref()),
        }))
    }

    /// Reads the counters of all running containers, except build steps.
    pub async fn read_running(&self, detail: Detail) -> Result<Vec<Reading>, EngineError> {
        let runtime = self.runtime().clone();
        let states = runtime.list().await.map_err(EngineError::failed)?;
        let running: Vec<(ContainerId, Started)> = {
            let containers = self.inner.containers();
            let running = states.into_iter().filter_map(|state| match state.phase {
                Phase::Running(started) => Some((state.id.parse::<ContainerId>().ok()?, started)),
                _ => None,
            });
            running
                .filter(|(id, _)| containers.row(id).is_some())
                .collect()
        };
        if running.is_empty() || self.is_in_memory() {
            return Ok(Vec::new());
        }
        let read = move || -> Result<Vec<Reading>, OperationError> {
            let ids: Vec<&str> = running.iter().map(|(id, _)| id.as_str()).collect();
            let all = runtime.read_statistics(&ids, detail)?;
            let host = network_namespace("self");
            // A container without CPU time has exited since it was listed.
            let alive = running.iter().zip(all).filter(|(_, own)| own.cpu.total > 0);
            let readings = alive.map(|((id, started), own)| Reading {
                id: *id,
                started_at: clock::from_jiff(started.started_at),
                own,
                interfaces: traffic(started.pid, host.as_deref()),
            });
            Ok(readings.collect())
        };
        let readings = tokio::task::spawn_blocking(read).await;
        readings
            .map_err(EngineError::failed)?
            .map_err(EngineError::failed)
    }
}

fn network_namespace(process: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{process}/ns/net")).ok()
}

/// Returns the traffic in the network namespace of `pid`, unless that is the namespace `host`.
fn traffic(pid: u32, host: Option<&Path>) -> BTreeMap<String, Traffic> {
    if network_namespace(&pid.to_string()).as_deref() == host {
        return BTreeMap::new();
    }
    interfaces(&fs::read_to_string(format!("/proc/{pid}/net/dev")).unwrap_or_default())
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
    }
}
