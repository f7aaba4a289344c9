//! A model of a node: its task, its fence and its daemon.

use rand::RngExt;
use shoal_raft_store::Change;
use shoal_types::{
    Desired, NodeId, TaskId, TaskState, TaskStatus,
    object::{FirstUse, NodeState, Task, VolumeCopy},
    wire::{LEASE_DURATION, LeaseAction, LeaseRequest, LeasedVolume},
};

use super::{
    disk::{Disk, Live},
    world::{Message, World},
};
use crate::volumes::replicas::lease::replicated_volumes;

/// All times are ticks of the world, which last a second.
#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) disk: Disk,
    /// The daemon reaches no leader before this time, because it is cut off, frozen or stopped.
    pub(super) silent_until: u32,
    pub(super) full_until: u32,
    /// By how many percent a lease lasts too long, because the clock is slow.
    pub(super) drift: u32,
    /// The running task, with the epoch of its first volume.
    pub(super) task: Option<(TaskId, u64)>,
    /// The request that a stopping daemon repeats.
    pub(super) stopping: Option<LeaseAction>,
    pub(super) is_flushed: bool,
    /// Counts the daemon's starts. Messages do not outlast a daemon.
    pub(super) run: u32,
    /// When the task loses its network; `None` if it has no fence.
    fence: Option<u32>,
    leased: Vec<LeasedVolume>,
    /// The epoch and the end of the last lease.
    granted: (u64, u32),
    heard_at: u32,
}

impl Host {
    pub(super) fn stop_daemon(&mut self, until: u32) {
        self.silent_until = self.silent_until.max(until);
        (self.stopping, self.granted) = (None, (0, 0));
        self.leased.clear();
        self.run += 1;
    }

    pub(super) fn power_off(&mut self, until: u32) {
        self.stop_daemon(until);
        (self.task, self.fence) = (None, None);
    }

    fn lease_length(&self) -> u32 {
        u32::try_from(LEASE_DURATION.as_secs()).unwrap() * (100 + self.drift) / 100
    }

    /// Acts on a request that was granted for all volumes. Its serial is its time.
    pub(super) fn accept(&mut self, request: &LeaseRequest, tick: u32) {
        match request.action {
            action if action != self.stopping.unwrap_or(LeaseAction::Renew) => {}
            LeaseAction::Renew => {
                let end = u32::try_from(request.serial).unwrap() + self.lease_length();
                self.granted = self.granted.max((request.volumes[0].epoch, end));
                if self.task.is_some_and(|(_, epoch)| epoch == self.granted.0) {
                    self.fence = self.fence.and(Some(self.granted.1));
                }
            }
            LeaseAction::Suspend => {
                self.fence = None;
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
        if host.stopping == Some(LeaseAction::Flush) {
            host.fence = Some(0);
        }
        if let Some((_, epoch)) = host.task
            && host.fence.is_none_or(|end| tick < end)
        {
            let data = self.ledger.write(epoch, tick);
            host.is_flushed = false;
            for name in self.names {
                host.disk.image(name).live.as_mut().unwrap().data = data;
            }
        }

        if !is_connected {
            if tick >= self.leader.since.max(host.heard_at) + 7 {
                self.set_node_state(node, NodeState::Down);
            }
            return;
        }
        host.heard_at = tick;
        let is_stopping = host.stopping.is_some();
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
        let assigned = replicated_volumes(&self.state, node);
        let (tick, first) = (self.tick, assigned.get(self.names[0]).copied());
        let host = self.host(node);
        let leased = assigned.into_iter().filter_map(|(name, volume)| {
            Some(LeasedVolume {
                name,
                epoch: volume.epoch,
                lease: volume.lease?,
            })
        });
        host.leased = leased.collect();
        if let Some(volume) = first.filter(|v| host.task.is_some_and(|(_, epoch)| epoch == v.epoch))
        {
            let initial = tick + host.lease_length();
            host.fence = volume.lease.map(|_| host.fence.unwrap_or(initial));
        }

        let tasks = self
            .state
            .tasks_on(node)
            .filter(|task| !task.status.state.is_terminal());
        let tasks: Vec<_> = tasks.cloned().collect();
        self.host(node)
            .task
            .take_if(|(id, _)| !tasks.iter().any(|t| t.id == *id && t.desired.wants_run()));
        for task in tasks {
            let state = self.advance(node, &task);
            if state > task.status.state {
                let status = TaskStatus {
                    state,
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

    fn advance(&mut self, node: NodeId, task: &Task) -> TaskState {
        let host = self.hosts.get_mut(&node).unwrap();
        if !task.desired.wants_run() {
            return TaskState::Shutdown;
        } else if task.status.state == TaskState::Running {
            return if host.task.is_some() {
                TaskState::Running
            } else {
                TaskState::Failed
            };
        }

        let epoch = task.extensions.volumes[0].epoch;
        let lease = (!host.leased.is_empty()).then_some(host.granted);
        let is_admitted = self
            .state
            .volume(self.names[0])
            .is_some_and(|v| v.body.epoch == epoch);
        let lacks_lease = lease.is_some_and(|(granted, end)| granted != epoch || end <= self.tick);
        if task.desired == Desired::Ready || lacks_lease || !is_admitted || host.task.is_some() {
            return TaskState::Ready;
        }

        let mut contents = Vec::new();
        for claim in &task.extensions.volumes {
            let live = &mut host.disk.image(&claim.name).live;
            if claim.first_use == FirstUse::Create && live.is_none() {
                assert_eq!(self.ledger.last_write(), 0, "a volume was created again");
                *live = Some(Live {
                    epoch: claim.epoch,
                    data: 0,
                    was_sent: false,
                });
            }
            let live = live.as_mut().filter(|live| live.epoch == claim.epoch);
            let live = live.expect("a task starts only on the current data");
            live.was_sent = false;
            contents.push(live.data);
        }
        assert_eq!(
            contents,
            vec![contents[0]; self.names.len()],
            "the volumes are from different instants"
        );

        self.ledger.start(epoch, contents[0]);
        (host.task, host.fence) = (Some((task.id, epoch)), lease.map(|(_, end)| end));
        host.drift = self.rng.random_range(0..=25);
        TaskState::Running
    }

    fn report_volumes(&mut self, id: NodeId) {
        let copies = self.hosts[&id]
            .disk
            .images
            .iter()
            .filter_map(|(name, image)| {
                let copy = VolumeCopy {
                    epoch: image.live?.epoch,
                    was_sent: image.live?.was_sent,
                    has_task_data: true,
                    is_image: true,
                    ..VolumeCopy::default()
                };
                Some((name.clone(), copy))
            });
        let copies: std::collections::BTreeMap<_, _> = copies.collect();

        let known = &self.state.node(&id).unwrap().description;
        if known.extensions.volumes != copies {
            let mut description = Box::new(known.clone());
            description.extensions.volumes = copies;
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
