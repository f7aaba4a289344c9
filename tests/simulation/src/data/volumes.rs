//! Volumes on the nodes' disks, the transfers that move them, and the checks that no write is lost.

use std::{collections::BTreeSet, time::Duration};

use shoal_manager::for_simulation::{Transfer, TransferredVolume, transfers};
use shoal_node_agent::for_simulation::needs_manager;
use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::{FirstUse, NodeDescription, Service, Task, VolumeCopy},
    spec::{Mount, MountKind, ServiceMode, ServiceSpec},
    template,
};

use crate::{
    Scenario,
    kernel::Phase,
    mutants::Mutant,
    world::{What, World},
};

const SLOT: &str = "{{.Task.Slot}}";

/// One node's copy of a volume.
#[derive(Debug, Clone, Default)]
pub(super) struct Replica {
    epoch: u64,
    writes: BTreeSet<u64>,
    /// The copy was sent or received, and no container has used it since.
    is_untouched: bool,
    /// This node sent the copy to another node, and no container has used it since.
    was_sent: bool,
}

impl Replica {
    pub(super) fn describe(&self) -> VolumeCopy {
        VolumeCopy {
            epoch: self.epoch,
            is_empty: self.writes.is_empty(),
            has_task_data: self.was_sent || !self.is_untouched,
            was_sent: self.was_sent,
            ..VolumeCopy::default()
        }
    }
}

/// Returns the source (volume name or host path) of each mount that matches `select`.
pub(crate) fn sources(task: &Task, select: impl Fn(&&Mount) -> bool) -> Vec<String> {
    let source = |mount: &Mount| match &mount.kind {
        MountKind::Volume { name, .. } => {
            Some(template::expanded(name, task, &NodeDescription::default()))
        }
        MountKind::Bind(bind) => Some(bind.source.display().to_string()),
        _ => None,
    };
    let mounts = task.spec.container.mounts.iter();
    mounts.filter(select).filter_map(source).collect()
}

/// A step of a volume transfer. A crash or a change of leader can interrupt the transfer between
/// steps.
pub(crate) enum TransferStep {
    Read,
    /// Delivers the contents of each volume. They arrive even if the transfer was cancelled meanwhile.
    Write(Vec<BTreeSet<u64>>),
    Report {
        has_succeeded: bool,
    },
    /// Lets the leader repeat the transfer, in case its report was lost.
    Forget,
}

pub(super) fn mount(service: &str, is_per_slot: bool) -> Mount {
    Mount {
        kind: MountKind::Volume {
            name: format!("{service}-{}", if is_per_slot { SLOT } else { "data" }),
            no_copy: false,
            labels: Default::default(),
            driver_options: Default::default(),
            subpath: String::new(),
        },
        target: "/data".into(),
        read_only: false,
    }
}

/// Limits a database to one replica per volume. Also removes its ports and CPU reservation, so that
/// only its volume can prevent scheduling.
pub(super) fn restrict(spec: &mut ServiceSpec) {
    let is_per_slot = spec.task.container.mounts == [mount(&spec.name, true)];
    if let ServiceMode::Replicated { replicas } = &mut spec.mode {
        *replicas = (*replicas).clamp(1, 1 + u64::from(is_per_slot));
    }
    spec.endpoint.ports.clear();
    spec.task.reservations.nano_cpus = 0;
}

/// Returns whether a database task is unscheduled even though the nodes that hold its volumes are
/// still in the cluster.
pub(crate) fn waits_at_home(state: &State, service: &Service) -> bool {
    let prefix = format!("{}-", service.spec.name);
    let mut volumes = state.volumes().filter(|v| v.name.starts_with(&prefix));
    let mut tasks = state.tasks_of(service.id);
    !service.spec.task.container.mounts.is_empty()
        && tasks.any(|task| task.node.is_none() && task.desired.wants_run())
        && volumes.all(|v| v.body.home.is_some_and(|home| state.node(&home).is_some()))
}

impl World {
    /// Applies the claims of `task` to the node's disk. Returns false if a volume is missing or stale.
    pub(crate) fn claim_volumes(&mut self, host: usize, task: &Task) -> bool {
        let volumes = &mut self.hosts[host].disk.volumes;
        task.extensions.volumes.iter().all(|claim| {
            let adopts = claim.first_use == FirstUse::Adopt && volumes.contains_key(&claim.name);
            if adopts || claim.first_use == FirstUse::Create {
                volumes.entry(claim.name.clone()).or_default().epoch = claim.epoch;
            }
            let copy = volumes.get_mut(&claim.name);
            let Some(copy) = copy.filter(|copy| copy.epoch == claim.epoch) else {
                return false;
            };
            (copy.is_untouched, copy.was_sent) = (false, false);
            true
        })
    }

    /// Returns whether the task must wait for a manager's confirmation before it starts. For
    /// example, its volume may have moved to another node.
    pub(crate) fn needs_confirmation(&self, host: usize, task: &Task) -> bool {
        let volumes = &self.hosts[host].disk.volumes;
        let mut claims = task.extensions.volumes.iter();
        let is_sent = |name: &str| volumes.get(name).is_some_and(|copy| copy.is_untouched);
        needs_manager(task) || claims.any(|claim| is_sent(&claim.name))
    }

    /// Checks that a starting task sees all earlier writes, and is its volume's only writer.
    pub(crate) fn open_volumes(&mut self, host: usize, task: &Task) {
        if self.scenario == Scenario::Projects {
            return self.open_shared_volumes(host, task);
        }
        if task.spec.container.mounts.len() != task.extensions.volumes.len() {
            self.violate(
                "volumes are claimed",
                format!("{} has no claim", task.name()),
            );
        }
        let is_strict = self.witness.state().service(&task.service).is_some();
        for name in task.extensions.volumes.iter().map(|claim| &claim.name) {
            if is_strict {
                let all = self.ledger.writes.entry(name.clone()).or_default();
                let found = self.hosts[host].disk.volumes.get(name);
                if found.is_none_or(|copy| copy.writes != *all) {
                    let detail = format!("{} finds {found:?} instead of {all:?}", task.name());
                    self.violate("no start on an empty or stale volume", detail);
                }
                let writers: usize = (0..self.hosts.len()).map(|h| self.writers(h, name)).sum();
                if writers > 1 {
                    self.violate("one writer", format!("{name} has {writers} writers"));
                }
            }
            self.write(host, name);
        }
    }

    /// Mounts the volumes of a Compose project's task. Unlike a database's volumes, these may be
    /// unclaimed, and other tasks may use them at the same time.
    fn open_shared_volumes(&mut self, host: usize, task: &Task) {
        for name in sources(task, |_| true) {
            self.ledger.writes.entry(name.clone()).or_default();
            let copy = self.hosts[host].disk.volumes.entry(name).or_default();
            (copy.is_untouched, copy.was_sent) = (false, false);
        }

        for name in sources(task, |mount| !mount.read_only) {
            self.write(host, &name);
        }
        self.check_writes_are_visible();
    }

    pub(crate) fn has_all_writes(&self, host: usize, name: &str) -> bool {
        let copy = self.hosts[host].disk.volumes.get(name);
        copy.map(|copy| &copy.writes) == self.ledger.writes.get(name)
    }

    /// Records a write. Programs write when they start and when they exit.
    pub(crate) fn write(&mut self, host: usize, name: &str) {
        self.ledger.last_write += 1;
        let write = self.ledger.last_write;
        if let Some(copy) = self.hosts[host].disk.volumes.get_mut(name) {
            copy.writes.insert(write);
        }
        if let Some(all) = self.ledger.writes.get_mut(name) {
            all.insert(write);
        }
    }

    fn writers(&self, host: usize, name: &str) -> usize {
        let programs = self.hosts[host].kernel.containers.values();
        let running = programs.filter(|program| program.phase == Phase::Running);
        running
            .filter(|program| program.volumes.iter().any(|used| used == name))
            .count()
    }

    /// Returns the host index of `node`, or `None` if `host` cannot reach its daemon.
    pub(super) fn reach(&self, host: usize, node: NodeId) -> Option<usize> {
        let other = self.hosts.iter().position(|other| other.node == node)?;
        let machine = &self.hosts[other];
        let answers = machine.up && machine.frozen_until <= self.now;
        (answers && !self.is_cut(host, other) && !self.is_cut(other, host)).then_some(other)
    }

    /// Starts all pending volume transfers, if `host` is the leader.
    pub(crate) fn start_transfers(&mut self, host: usize) {
        let Some(manager) = &mut self.hosts[host].manager else {
            return;
        };
        let Some(lead) = &mut manager.lead else {
            return;
        };
        let mut new = transfers(&manager.state);
        new.retain(|transfer| lead.transfers.insert(transfer.clone()));
        for transfer in new {
            let pause = self.between(1_000, 200_000);
            self.later(
                host,
                pause,
                What::Transfer(Box::new(transfer), TransferStep::Read),
            );
        }
    }

    pub(crate) fn step_transfer(
        &mut self,
        host: usize,
        transfer: Box<Transfer>,
        step: TransferStep,
    ) {
        let (next, pause) = match step {
            TransferStep::Read => {
                let failed = TransferStep::Report {
                    has_succeeded: false,
                };
                let contents = self.read_volumes(host, &transfer);
                (
                    contents.map_or(failed, TransferStep::Write),
                    self.between(10_000, 1_200_000),
                )
            }
            TransferStep::Write(contents) => {
                let has_succeeded = self.write_volumes(host, &transfer, contents).is_some();
                (
                    TransferStep::Report { has_succeeded },
                    self.between(1_000, 200_000),
                )
            }
            TransferStep::Report { has_succeeded } => {
                let change = if has_succeeded {
                    transfer.succeeded()
                } else {
                    transfer.failed("the transfer failed".to_owned())
                };
                self.propose_and_forget(host, vec![change]);
                (TransferStep::Forget, Duration::from_secs(1))
            }
            TransferStep::Forget => {
                if let Some(lead) = self.lead(host) {
                    lead.transfers.remove(&*transfer);
                }
                return;
            }
        };
        self.later(host, pause, What::Transfer(transfer, next));
    }

    /// Reads the volumes on the source node. Returns `None` if that node is unreachable or refuses
    /// the transfer.
    fn read_volumes(&mut self, host: usize, transfer: &Transfer) -> Option<Vec<BTreeSet<u64>>> {
        let source = self.reach(host, transfer.moving.from)?;
        let read = |volume: &TransferredVolume| {
            let is_busy = transfer.is_final() && self.writers(source, &volume.name) > 0;
            let copies = &mut self.hosts[source].disk.volumes;
            if volume.first_use == FirstUse::Create {
                copies.entry(volume.name.clone()).or_default().epoch = volume.epoch;
            }
            let copy = copies.get_mut(&volume.name)?;
            copy.is_untouched |= transfer.is_final();
            copy.was_sent |= transfer.is_final();
            let is_current = volume.first_use != FirstUse::Refuse || copy.epoch == volume.epoch;
            let mut writes = copy.writes.clone();
            if self.is(Mutant::SkipLastWrite) {
                writes.pop_last();
            }
            (is_current && !is_busy).then_some(writes)
        };
        transfer.volumes.iter().map(read).collect()
    }

    /// Sends `contents` to the target node. The target installs the volumes only in the transfer's
    /// final pass. Returns `None` on failure.
    fn write_volumes(
        &mut self,
        host: usize,
        transfer: &Transfer,
        contents: Vec<BTreeSet<u64>>,
    ) -> Option<()> {
        let target = self.reach(host, transfer.moving.to)?;
        let epoch = transfer.moving.epoch;
        for (volume, writes) in transfer.volumes.iter().zip(contents) {
            let name = &volume.name;
            let old = self.hosts[target].disk.volumes.get(name).cloned();
            if let Some(old) = &old {
                if old.epoch == epoch {
                    continue;
                }
                let is_earlier = (volume.first_epoch..epoch).contains(&old.epoch);
                let is_redundant = is_earlier && old.is_untouched;
                let is_empty = old.writes.is_empty() && old.epoch < epoch;
                if !(is_redundant || is_empty) || self.writers(target, name) > 0 {
                    return None;
                }
            }
            if transfer.is_final() {
                if let Some(old) = old.filter(|old| !old.writes.is_subset(&writes)) {
                    let detail = format!("{writes:?} replace {old:?} of {name}");
                    self.violate("no data is overwritten", detail);
                }
                let volumes = &mut self.hosts[target].disk.volumes;
                volumes.insert(
                    name.clone(),
                    Replica {
                        epoch,
                        writes,
                        is_untouched: true,
                        was_sent: false,
                    },
                );
            }
        }
        Some(())
    }
}
