//! A model of a node: its tasks, their fences and its daemon.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use rand::RngExt;
use shoal_raft_store::Change;
use shoal_types::{
    Desired, NodeId, TaskId, TaskState, TaskStatus,
    object::{NodeState, Task, VolumeCopy},
    wire::{LEASE_DURATION, LeaseAction, LeaseRequest, LeasedVolume, ReplicaCopy},
};

use super::{
    disk::{Data, Disk, Live},
    world::{Message, World},
};
use crate::volumes::{fence::writers::is_evicted, mounts, replicas::lease::replicated_volumes};

#[derive(Debug)]
pub(super) struct Container {
    /// The epoch of each volume.
    volumes: BTreeMap<String, u64>,
    /// When the task loses its network; `None` if it has no fence.
    fence: Option<u32>,
}

/// All times are ticks of the world, which last a second.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) disk: Disk,
    /// The daemon reaches no leader before this time, because it is cut off, frozen or stopped.
    pub(super) silent_until: u32,
    pub(super) full_until: u32,
    /// By how many percent a lease lasts too long, because the clock is slow.
    pub(super) drift: u32,
    pub(super) tasks: BTreeMap<TaskId, Container>,
    /// The request that a stopping daemon repeats.
    pub(super) stopping: Option<LeaseAction>,
    pub(super) is_flushed: bool,
    /// Counts the daemon's starts. Messages do not outlast a daemon.
    pub(super) run: u32,
    /// The cluster's epoch in the last assignments.
    cluster_epoch: u64,
    leased: Vec<LeasedVolume>,
    /// The end of the last lease, by volume and epoch.
    granted: BTreeMap<(String, u64), u32>,
    heard_at: u32,
}

impl Host {
    pub(super) fn stop_daemon(&mut self, until: u32) {
        self.silent_until = self.silent_until.max(until);
        self.stopping = None;
        self.granted.clear();
        self.leased.clear();
        self.run += 1;
    }

    pub(super) fn power_off(&mut self, until: u32) {
        self.stop_daemon(until);
        self.tasks.clear();
        self.update_mounts();
    }

    pub(super) fn kill_users_of(&mut self, name: &str) {
        self.tasks
            .retain(|_, task| !task.volumes.contains_key(name));
        self.update_mounts();
    }

    fn update_mounts(&mut self) {
        for (name, image) in &mut self.disk.images {
            image.is_used = self
                .tasks
                .values()
                .any(|task| task.volumes.contains_key(name));
        }
    }

    /// Returns when the first lease of `volumes` ends, or `None` if they need none.
    fn lease_end(&self, volumes: &BTreeMap<String, u64>) -> Option<u32> {
        let leased = self
            .leased
            .iter()
            .filter_map(|own| Some((own.name.clone(), *volumes.get(&own.name)?)));
        leased
            .map(|key| self.granted.get(&key).copied().unwrap_or(0))
            .min()
    }

    fn lease_length(&self) -> u32 {
        u32::try_from(LEASE_DURATION.as_secs()).unwrap() * (100 + self.drift) / 100
    }

    /// Acts on the granted part of a request. Its serial is its time.
    pub(super) fn accept(&mut self, request: &LeaseRequest, tick: u32) {
        match request.action {
            action if action != self.stopping.unwrap_or(LeaseAction::Renew) => {}
            LeaseAction::Renew => {
                let end = u32::try_from(request.serial).unwrap() + self.lease_length();
                for volume in &request.volumes {
                    let known = self
                        .granted
                        .entry((volume.name.clone(), volume.epoch))
                        .or_default();
                    *known = end.max(*known);
                }
                let ends: Vec<_> = self
                    .tasks
                    .values()
                    .map(|task| self.lease_end(&task.volumes))
                    .collect();
                for (task, end) in self.tasks.values_mut().zip(ends) {
                    if task.fence.is_some() && end > Some(0) {
                        task.fence = end;
                    }
                }
            }
            _ if request.volumes.len() < self.leased.len() => {}
            LeaseAction::Suspend => {
                for task in self.tasks.values_mut() {
                    let mut suspended = request.volumes.iter();
                    if suspended.any(|own| task.volumes.get(&own.name) == Some(&own.epoch)) {
                        task.fence = None;
                    }
                }
                self.stop_daemon(tick + 50);
            }
            LeaseAction::Flush => {
                self.is_flushed = true;
                self.power_off(tick + 50);
            }
        }
    }
}

impl World {
    pub(super) fn step_host(&mut self, node: NodeId) {
        let (tick, is_connected) = (self.tick, self.is_connected(node));
        let host = self.hosts.get_mut(&node).unwrap();
        for task in host.tasks.values_mut() {
            if host.stopping == Some(LeaseAction::Flush) {
                task.fence = Some(0);
            }
            if task.fence.is_some_and(|end| end <= tick) {
                continue;
            }

            host.is_flushed = false;
            for (name, epoch) in &task.volumes {
                let data = self.ledgers.get_mut(name).unwrap().write(*epoch, tick);
                host.disk.image(name).live.as_mut().unwrap().data = data;
            }
        }

        if !is_connected {
            if tick >= self.leader.since.max(host.heard_at) + 7 {
                self.set_node_state(node, NodeState::Down);
            }
            return;
        }
        let is_new_session = mem::replace(&mut host.heard_at, tick) + 1 < tick;
        let is_stopping = host.stopping.is_some();
        // A real daemon stops within 45 seconds, so it cannot stay ready with a stale report.
        if is_new_session || is_stopping {
            self.report_volumes(node);
        }
        self.set_node_state(node, NodeState::Ready);
        if !is_stopping && !self.happens(0.2) {
            self.follow_assignments(node);
        }
        self.request_lease(node);
    }

    fn request_lease(&mut self, node: NodeId) {
        let (tick, due) = (self.tick, self.delayed(25));
        let host = self.host(node);
        if host.leased.is_empty() {
            match host.stopping {
                Some(LeaseAction::Flush) => host.power_off(tick + 10),
                Some(_) => host.stop_daemon(tick + 10),
                None => {}
            }
        } else if tick.is_multiple_of(2) {
            let request = LeaseRequest {
                serial: tick.into(),
                action: host.stopping.unwrap_or(LeaseAction::Renew),
                volumes: host.leased.clone(),
            };
            let run = host.run;
            self.leader.requests.push(Message {
                due,
                node,
                run,
                request,
            });
        }
    }

    fn follow_assignments(&mut self, node: NodeId) {
        self.update_fences(node);

        let tasks = self
            .state
            .tasks_on(node)
            .filter(|task| !task.status.state.is_terminal());
        let tasks: Vec<_> = tasks.cloned().collect();
        let host = self.hosts.get_mut(&node).unwrap();
        host.cluster_epoch = self.state.cluster().unwrap().epoch.into();
        host.tasks
            .retain(|id, _| tasks.iter().any(|t| t.id == *id && t.desired.wants_run()));
        host.update_mounts();

        for task in tasks {
            let state = self.advance(node, &task);
            if state > task.status.state {
                let status = TaskStatus {
                    state,
                    at: self.now().wall,
                    ..TaskStatus::default()
                };
                self.commit(vec![Change::SetTaskStatus {
                    id: task.id,
                    reporter: Some(node),
                    status,
                }]);
            }
        }
        self.report_volumes(node);
    }

    fn update_fences(&mut self, node: NodeId) {
        let (assigned, tick) = (replicated_volumes(&self.state, node), self.tick);
        let host = self.host(node);
        let leased = assigned.iter().filter_map(|(name, volume)| {
            Some(LeasedVolume {
                name: name.clone(),
                epoch: volume.epoch,
                lease: volume.lease?,
            })
        });
        host.leased = leased.collect();

        let initial = tick + host.lease_length();
        for task in host.tasks.values_mut() {
            let own: Vec<_> = task
                .volumes
                .iter()
                .filter_map(|(name, epoch)| assigned.get(name).filter(|own| own.epoch == *epoch))
                .collect();
            if own.iter().any(|volume| volume.lease.is_some()) {
                task.fence.get_or_insert(initial);
            } else if own.len() == task.volumes.len() && own.iter().all(|volume| !volume.is_held) {
                task.fence = None;
            }
        }
    }

    fn advance(&mut self, node: NodeId, task: &Task) -> TaskState {
        let host = &self.hosts[&node];
        if !task.desired.wants_run() {
            return TaskState::Shutdown;
        } else if host.tasks.contains_key(&task.id) {
            return TaskState::Running;
        } else if task.status.state == TaskState::Running {
            return TaskState::Failed;
        }

        let claims = task.extensions.volumes.iter();
        let volumes: BTreeMap<_, _> = claims
            .map(|claim| (claim.name.clone(), claim.epoch))
            .collect();
        let (fence, assigned) = (
            host.lease_end(&volumes),
            replicated_volumes(&self.state, node),
        );
        let is_held = |name| assigned.get(name).is_some_and(|volume| volume.is_held);
        if task.desired == Desired::Ready
            || fence.is_some_and(|end| end <= self.tick)
            || volumes.keys().any(is_held)
            || is_evicted(&self.state, task)
        {
            return TaskState::Ready;
        }

        match self.mount(node, task) {
            Ok(contents) => self.check_start(task, &contents),
            Err(error) => {
                assert!(self.has_overrides, "a task lacks the current data: {error}");
                return TaskState::Rejected;
            }
        }

        let host = self.hosts.get_mut(&node).unwrap();
        host.tasks.insert(task.id, Container { volumes, fence });
        host.update_mounts();
        host.drift = self.rng.random_range(0..=25);
        TaskState::Running
    }

    /// Returns the content of each volume of the task.
    fn mount(&mut self, node: NodeId, task: &Task) -> Result<Vec<Data>, &'static str> {
        let is_image = mounts::requests_protection(&task.spec);
        let mut contents = Vec::new();
        for claim in &task.extensions.volumes {
            let image = self.host(node).disk.image(&claim.name);
            assert!(!image.is_used, "two tasks write to one copy");

            let live = image.claim(claim.epoch, claim.first_use, is_image)?;
            if is_image && !live.is_image {
                return Err("the copy is not converted");
            }
            (live.was_sent, live.is_touched, live.has_task_data) = (false, true, true);
            contents.push(live.data);
        }
        Ok(contents)
    }

    fn check_start(&mut self, task: &Task, contents: &[Data]) {
        assert_eq!(
            contents.len(),
            self.names_of(&task.service_name).len(),
            "a volume is not claimed"
        );

        let mut times = BTreeSet::new();
        for (claim, data) in task.extensions.volumes.iter().zip(contents) {
            self.check_restored(&claim.name, *data);
            let ledger = self.ledger(&claim.name);
            ledger.start(claim.epoch, *data);
            times.insert(ledger.time_of(*data));
        }
        assert!(
            times.len() <= 1 || times.first() <= self.separated_at.as_ref(),
            "the volumes are from different instants"
        );
    }

    pub(super) fn report_volumes(&mut self, id: NodeId) {
        let (host, known) = (&self.hosts[&id], &self.state.node(&id).unwrap().description);
        let (mut volumes, mut replicas) = (BTreeMap::new(), BTreeMap::new());
        for (name, image) in &host.disk.images {
            if let Some(Live {
                epoch,
                was_sent,
                has_task_data,
                is_image,
                ..
            }) = image.live
            {
                let copy = VolumeCopy {
                    epoch,
                    was_sent,
                    has_task_data,
                    is_image,
                    ..VolumeCopy::default()
                };
                volumes.insert(name.clone(), copy);
            } else if let Some(newest) = image.snapshots.keys().next_back() {
                let replica = ReplicaCopy {
                    epoch: newest.epoch,
                    diverged: Vec::new(),
                    damaged: None,
                };
                replicas.insert(name.clone(), replica);
            }
        }

        let old = &known.extensions;
        if (&old.volumes, &old.replicas, old.cluster_epoch)
            != (&volumes, &replicas, host.cluster_epoch)
        {
            let mut description = Box::new(known.clone());
            let new = &mut description.extensions;
            (new.volumes, new.replicas, new.cluster_epoch) =
                (volumes, replicas, host.cluster_epoch);
            self.commit(vec![Change::SetNodeDescription { id, description }]);
        }
    }

    fn set_node_state(&mut self, id: NodeId, state: NodeState) {
        let status = &self.state.node(&id).unwrap().status;
        if status.state != state {
            let mut status = status.clone();
            (status.state, status.since) = (state, self.now().wall);
            self.commit(vec![Change::SetNodeStatus { id, status }]);
        }
    }
}
