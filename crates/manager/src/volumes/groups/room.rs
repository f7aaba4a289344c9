//! Checks whether all tasks of a group fit on one node.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{NodeId, spec::RestartCondition};

use crate::{
    schedule::{NodeIndex, host_ports, share::Share, takes_new_tasks},
    volumes::{
        sets::members::{Member, ServiceGroup},
        users::recorded_services,
    },
};

/// The tasks and reservations that groups will add to a node.
#[derive(Debug, Clone, Copy, Default)]
struct Load {
    tasks: u64,
    nano_cpus: u64,
    memory: u64,
}

/// The capacity of the nodes, less what the groups of this pass have booked.
pub(super) struct Room<'a> {
    state: &'a State,
    index: &'a NodeIndex,
    booked: BTreeMap<NodeId, Load>,
    /// The node that has each volume in use, or will get it.
    homes: BTreeMap<String, NodeId>,
    volumes: BTreeMap<NodeId, u64>,
}

impl<'a> Room<'a> {
    pub(super) fn new(state: &'a State, index: &'a NodeIndex) -> Self {
        let mut room = Self {
            state,
            index,
            booked: BTreeMap::new(),
            homes: BTreeMap::new(),
            volumes: BTreeMap::new(),
        };

        for volume in state.volumes() {
            let mut users = recorded_services(state, volume);
            let home = volume
                .body
                .moving
                .map(|moving| moving.to)
                .or(volume.body.home);
            if let Some(home) =
                home.filter(|_| users.any(|user| state.fork_in(&user.spec.labels).is_none()))
            {
                room.book_volume(&volume.name, home);
            }
        }
        room
    }

    pub(super) fn book_volume(&mut self, name: &str, node: NodeId) {
        if let Some(former) = self.homes.insert(name.to_owned(), node) {
            *self.volumes.entry(former).or_default() -= 1;
        }
        *self.volumes.entry(node).or_default() += 1;
    }

    pub(super) fn volume_share(&self, node: NodeId) -> Share {
        Share {
            count: self.volumes.get(&node).copied().unwrap_or(0),
            weight: self.index.volume_weight(node),
        }
    }

    pub(super) fn book(&mut self, group: &ServiceGroup<'_>, node: NodeId) {
        self.booked.insert(node, self.load_with(group, node));
        for name in group.volumes.keys() {
            if self.homes.get(name) != Some(&node) {
                self.book_volume(name, node);
            }
        }
    }

    /// Returns the number of tasks that the node has or will get.
    pub(super) fn tasks_on(&self, node: NodeId) -> u64 {
        let booked = self.booked.get(&node).map_or(0, |load| load.tasks);
        booked.saturating_add(self.index.total_of(node))
    }

    /// Returns whether the node can start all tasks of the group that it does not run yet.
    pub(super) fn accepts(&self, group: &ServiceGroup<'_>, node: NodeId) -> bool {
        let Some(info) = self.index.get(node) else {
            return false;
        };
        // The caller decides whose constraints count.
        let is_accepted = |member: &Member<'_>| {
            let request = &member.user.request;
            !request.suits(&info.node)
                || self.index.count_of(request.service, node) > 0
                || request.rejected_by(self.index, info).is_none()
        };
        takes_new_tasks(&info.node)
            && self.has_resources(group, node)
            && group.members.iter().all(is_accepted)
    }

    pub(super) fn has_resources(&self, group: &ServiceGroup<'_>, node: NodeId) -> bool {
        let load = self.load_with(group, node);
        self.index.get(node).is_some_and(|info| {
            load.nano_cpus <= info.free_nano_cpus() && load.memory <= info.free_memory()
        })
    }

    fn load_with(&self, group: &ServiceGroup<'_>, node: NodeId) -> Load {
        let mut load = self.booked.get(&node).copied().unwrap_or_default();
        for member in &group.members {
            let request = &member.user.request;
            let tasks = self.state.tasks_of(request.service);
            let present =
                tasks.filter(|task| task.node == Some(node) && self.index.has_task(task.id));
            let missing = lasting_tasks(member).saturating_sub(present.count() as u64);

            let add = |sum: u64, each: u64| sum.saturating_add(each.saturating_mul(missing));
            load = Load {
                tasks: add(load.tasks, 1),
                nano_cpus: add(load.nano_cpus, request.reservations.nano_cpus),
                memory: add(load.memory, request.reservations.memory_bytes),
            };
        }
        load
    }
}

/// Returns the number of the member's tasks that hold their resources permanently.
fn lasting_tasks(member: &Member<'_>) -> u64 {
    let service = member.user.service;
    match service.spec.task.restart.condition {
        RestartCondition::None => 0,
        _restarted => service.replicas().unwrap_or(0),
    }
}

/// Returns why the tasks of `members` cannot share any node.
pub(super) fn clash(members: &[&Member<'_>]) -> Option<String> {
    let mut ports = BTreeMap::new();
    for member in members.iter().filter(|member| lasting_tasks(member) > 0) {
        let (name, spec, tasks) = (
            member.name(),
            &member.user.service.spec,
            lasting_tasks(member),
        );
        let limit = spec.task.placement.max_replicas_per_node;
        if (1..tasks).contains(&limit) {
            return Some(format!(
                "{name} has {tasks} replicas and allows {limit} per node"
            ));
        }

        for (protocol, port) in host_ports(&spec.endpoint.ports) {
            if tasks > 1 {
                return Some(format!("each replica of {name} needs the host port {port}"));
            }
            if let Some(other) = ports
                .insert((protocol, port), name)
                .filter(|other| *other != name)
            {
                return Some(format!("{other} and {name} both need the host port {port}"));
            }
        }
    }
    None
}
