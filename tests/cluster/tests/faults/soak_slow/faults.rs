//! The faults of the soak test. Each affects one node, so the cluster keeps its quorum.

use cluster_tests::{Cluster, send};
use nix::sys::signal::Signal;
use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use super::{LONG_LIVED, NODES};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    KillDaemon,
    KillSupervisor,
    CutPower,
    Partition,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    kind: Kind,
    pub(super) node: usize,
}

impl Fault {
    pub(super) fn choose(rng: &mut StdRng) -> Self {
        let node = rng.random_range(0..NODES);
        let kinds = [
            Kind::KillDaemon,
            Kind::KillDaemon,
            Kind::KillSupervisor,
            Kind::CutPower,
        ];
        let kind = if LONG_LIVED.contains(&node) {
            Kind::Partition
        } else {
            *kinds.choose(rng).unwrap()
        };
        Self { kind, node }
    }

    pub(super) fn begin(self, cluster: &mut Cluster) {
        match self.kind {
            Kind::KillDaemon => cluster.host_mut(self.node).kill_daemon(),
            Kind::KillSupervisor => send(cluster.host(self.node).supervisor_pid(), Signal::SIGKILL),
            Kind::CutPower => cluster.host_mut(self.node).cut_power(),
            Kind::Partition => cluster.isolate(&[self.node]),
        }
    }

    pub(super) fn end(self, cluster: &mut Cluster) {
        match self.kind {
            Kind::KillDaemon => cluster.host_mut(self.node).start(),
            // The daemon starts a new supervisor by itself.
            Kind::KillSupervisor => {}
            Kind::CutPower => cluster.host_mut(self.node).boot(),
            Kind::Partition => cluster.heal(),
        }
    }
}
