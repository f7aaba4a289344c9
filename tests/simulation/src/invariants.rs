//! Invariants that are checked when each log entry is first applied.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use shoal_raft_store::{Change, Command, ObjectChange, State};
use shoal_types::{
    NetworkId, NodeId, ServiceId, TaskId, TaskState, Timestamp,
    object::{NodeState, Service, Task, TaskSlot},
    spec::{PublishMode, UpdateOrder},
};

use crate::{data::RunWitness, routes};

pub(crate) type Wrong = (&'static str, String);

/// A log entry's term, its proposal, and whether it took effect.
type Entry = (u64, Option<u64>, bool);

/// The one history that all managers must agree on.
#[derive(Debug)]
pub(crate) struct Witness {
    log: BTreeMap<u64, Entry>,
    last: u64,
    /// The versions whose log entries changed the state.
    changed: BTreeSet<u64>,
    state: State,
    /// Tasks that may or may not be running, because their node is down or removed, or a manager
    /// marked them as ended.
    doubtful: BTreeSet<TaskId>,
    on_removed_nodes: BTreeSet<TaskId>,
    start_first: BTreeSet<ServiceId>,
    /// The owner of each address, tracked independently of the state's own index.
    addresses: BTreeMap<(NetworkId, Ipv4Addr), String>,
    removed: Vec<NodeId>,
    runs: RunWitness,
    /// The time at which each task was first meant to stop.
    stopped: BTreeMap<TaskId, Timestamp>,
}

impl Witness {
    pub(crate) fn new(state: State) -> Self {
        Self {
            log: BTreeMap::new(),
            changed: BTreeSet::new(),
            last: state.version().0,
            state,
            doubtful: BTreeSet::new(),
            on_removed_nodes: BTreeSet::new(),
            start_first: BTreeSet::new(),
            addresses: BTreeMap::new(),
            removed: Vec::new(),
            runs: RunWitness::default(),
            stopped: BTreeMap::new(),
        }
    }

    /// Starts a new history from a backup. The managers no longer know where earlier tasks run.
    pub(crate) fn restore(&mut self, state: State) {
        let old = std::mem::replace(self, Self::new(state));
        (self.start_first, self.doubtful) = (old.start_first, old.doubtful);

        let tasks = old.state.tasks().chain(self.state.tasks());
        self.doubtful.extend(tasks.map(|task| task.id));
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn doubts(&self, task: &TaskId) -> bool {
        self.doubtful.contains(task)
    }

    pub(crate) fn stopped_at(&self, task: &TaskId) -> Option<Timestamp> {
        self.stopped.get(task).copied()
    }

    pub(crate) fn was_on_removed_node(&self, task: &TaskId) -> bool {
        self.on_removed_nodes.contains(task)
    }

    /// Marks these tasks as possibly running.
    pub(crate) fn doubt(&mut self, tasks: impl Iterator<Item = TaskId>) {
        self.doubtful.extend(tasks);
    }

    /// Returns the number of containers that may run at once in one slot of the service.
    pub(crate) fn at_once(&self, service: ServiceId) -> usize {
        if self.start_first.contains(&service) {
            2
        } else {
            1
        }
    }

    pub(crate) fn take_removed(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.removed)
    }

    /// The proposal that took effect as `version`, if one did.
    pub(crate) fn effect(&self, version: u64) -> Option<u64> {
        let (_, id, effective) = self.log.get(&version)?;
        id.filter(|_| *effective)
    }

    /// Returns whether the entry changed the state.
    pub(crate) fn changed(&self, version: u64) -> bool {
        self.changed.contains(&version)
    }

    /// A manager has applied the entry at `index`; `changes` are `None` when it was refused.
    #[expect(clippy::too_many_arguments, reason = "they describe one commit")]
    pub(crate) fn commit(
        &mut self,
        index: u64,
        term: u64,
        id: Option<u64>,
        command: Option<&Command>,
        changes: Option<&[ObjectChange]>,
        state: &State,
        now: Timestamp,
    ) -> Option<Wrong> {
        let entry = (term, id, changes.is_some());
        if let Some(before) = self.log.get(&index) {
            return (*before != entry).then(|| {
                let text = format!("at {index} there was {before:?}, now there is {entry:?}");
                ("one history", text)
            });
        }
        if index != self.last + 1 {
            return Some(("one history", format!("{index} follows {}", self.last)));
        }
        self.last = index;
        self.log.insert(index, entry);
        self.state = state.clone();
        if changes.is_some_and(|changes| !changes.is_empty()) {
            self.changed.insert(index);
        }
        if changes.is_some() {
            for change in command.iter().flat_map(|command| &command.changes) {
                self.note_doubts(change);
                if let Change::SetTaskDesired { id, desired } = change
                    && !desired.wants_run()
                {
                    self.stopped.entry(*id).or_insert(now);
                }
            }
        }
        changes
            .into_iter()
            .flatten()
            .find_map(|change| self.check(change))
    }

    fn note_doubts(&mut self, change: &Change) {
        match change {
            Change::SetNodeStatus { id, status } if status.state == NodeState::Down => {
                let lost = self.state.tasks_on(*id).map(|task| task.id);
                self.doubtful.extend(lost);
            }
            Change::RemoveNode { id } => {
                let lost: Vec<TaskId> = self.state.tasks_on(*id).map(|task| task.id).collect();
                self.doubtful.extend(&lost);
                self.on_removed_nodes.extend(lost);
                self.removed.push(*id);
            }
            Change::SetTaskStatus {
                id,
                reporter: None,
                status,
            } if status.state.is_terminal() => {
                self.doubtful.insert(*id);
            }
            Change::CreateService { id, spec }
            | Change::CreateServiceWith { id, spec, .. }
            | Change::UpdateServiceSpec { id, spec, .. }
                if spec.update.order == UpdateOrder::StartFirst
                    && !spec.extensions.single_writer =>
            {
                self.start_first.insert(*id);
            }
            _other => {}
        }
    }

    fn check(&mut self, change: &ObjectChange) -> Option<Wrong> {
        if let Some(detail) = self.runs.check(change) {
            return Some(("no scheduled time runs twice", detail));
        }
        match change {
            ObjectChange::Task { before, after } => {
                let own = match (before, after) {
                    (Some(before), Some(after)) => only_forward(before, after),
                    (None, Some(after)) => self.check_new_task(after),
                    _gone => None,
                };
                let addresses = self.give(
                    before.iter().flat_map(|task| held(task)).collect(),
                    after.iter().flat_map(|task| held(task)).collect(),
                    &before
                        .as_ref()
                        .or(after.as_ref())
                        .map_or_else(String::new, |t| t.id.to_string()),
                );
                let places = after.as_ref().and_then(|task| self.place_of(task));
                let ports = after.as_ref().and_then(|task| self.host_ports_of(task));
                let is_placed = before.as_ref().is_none_or(|task| task.node.is_none());
                let placed = after.as_ref().filter(|_| is_placed);
                let capacity = placed.and_then(|task| self.capacity_for(task));
                let moves = after.as_ref().and_then(|after| {
                    crate::rebalancing::check_move(&self.state, before.as_deref(), after)
                });
                own.or(addresses)
                    .or(places)
                    .or(ports)
                    .or(capacity)
                    .or(moves)
            }
            ObjectChange::Service { before, after } => {
                let addresses = self.give(
                    before.iter().flat_map(|service| vips(service)).collect(),
                    after.iter().flat_map(|service| vips(service)).collect(),
                    &before
                        .as_ref()
                        .or(after.as_ref())
                        .map_or_else(String::new, |s| s.id.to_string()),
                );
                addresses
                    .or_else(|| after.as_ref().and_then(|service| self.ports_of(service)))
                    .or_else(|| Some(("one owner of a host", routes::shared_host(&self.state)?)))
            }
            ObjectChange::Node { before, after } => {
                let owner = format!("router {}", after.as_ref().or(before.as_ref())?.id);
                let [before, after] = [before, after].map(|node| {
                    let held = node
                        .iter()
                        .flat_map(|node| &node.extensions.router_addresses);
                    held.map(|(network, addr)| (*network, *addr))
                        .collect::<Vec<_>>()
                });
                self.give(before, after, &owner)
            }
            _other => None,
        }
    }

    /// Checks that a new task matches its service's current spec.
    fn check_new_task(&self, task: &Task) -> Option<Wrong> {
        let service = self.state.service(&task.service)?;
        let right = task.spec_version != service.spec_version || task.spec == service.spec.task;
        (!right).then(|| {
            let text = format!("{} claims version {}", task.name(), task.spec_version);
            ("tasks match their spec", text)
        })
    }

    /// An address has one owner at a time.
    fn give(
        &mut self,
        before: Vec<(NetworkId, Ipv4Addr)>,
        after: Vec<(NetworkId, Ipv4Addr)>,
        owner: &str,
    ) -> Option<Wrong> {
        for at in before {
            if self.addresses.get(&at).is_some_and(|of| of == owner) {
                self.addresses.remove(&at);
            }
        }
        for at in after {
            let network = self.state.network(&at.0);
            if network.is_some_and(|n| !n.subnet.contains(at.1) || n.gateway == at.1) {
                let text = format!("{owner} has {} in network {}", at.1, at.0);
                return Some(("addresses are host addresses of their subnet", text));
            }
            if let Some(other) = self.addresses.insert(at, owner.to_owned())
                && other != owner
            {
                let text = format!("{} of network {} is {other}'s and {owner}'s", at.1, at.0);
                return Some(("one owner of an address", text));
            }
        }
        None
    }

    /// Checks that a slot has no more active tasks than the update order allows.
    fn place_of(&self, task: &Task) -> Option<Wrong> {
        let fills = |task: &Task| {
            task.desired.wants_run()
                && task.desired != shoal_types::Desired::Ready
                && !task.status.state.is_terminal()
                && !self.doubts(&task.id)
        };
        if !fills(task) {
            return None;
        }
        let same = |other: &&Arc<Task>| other.slot == task.slot && fills(other);
        let filling: Vec<TaskId> = self
            .state
            .tasks_of(task.service)
            .filter(same)
            .map(|task| task.id)
            .collect();
        let allowed = self.at_once(task.service);
        // Skip the slot of a global service if its node has left.
        let here = match &task.slot {
            TaskSlot::Slot(_) => true,
            TaskSlot::Node(node) => self.state.node(node).is_some(),
        };
        (here && filling.len() > allowed).then(|| {
            let text = format!("{:?} of {}: {filling:?}", task.slot, task.service_name);
            ("one task per slot", text)
        })
    }

    /// Checks that a slot has at most two desired tasks, including waiting ones, and that a node's
    /// CPU reservations fit.
    fn capacity_for(&self, task: &Task) -> Option<Wrong> {
        let is_wanted = |other: &&Arc<Task>| {
            other.slot == task.slot
                && other.extensions.run == task.extensions.run
                && other.desired.wants_run()
        };
        let wanted = self.state.tasks_of(task.service).filter(is_wanted).count();
        if wanted > 2 {
            let text = format!("{wanted} in {:?} of {}", task.slot, task.service_name);
            return Some(("at most two desired tasks per slot", text));
        }
        let node = self.state.node(&task.node?)?;
        let tasks = self.state.tasks_on(node.id);
        let unfinished = tasks
            .filter(|task| !task.status.state.is_terminal() && !self.shares_with_predecessor(task));
        let reserved: u64 = unfinished.map(|t| t.spec.reservations.nano_cpus).sum();
        (reserved > node.description.resources.nano_cpus).then(|| {
            let text = format!("{reserved} nano-CPUs on {} with {}", node.id, task.name());
            ("reservations fit their node", text)
        })
    }

    /// Returns whether the task is waiting to take over the resources and ports of an older task in
    /// the same slot and on the same node.
    fn shares_with_predecessor(&self, task: &Task) -> bool {
        let is_predecessor = |other: &Arc<Task>| {
            other.id != task.id
                && (other.node, &other.slot) == (task.node, &task.slot)
                && other.status.state == TaskState::Running
        };
        task.desired != shoal_types::Desired::Running
            && task.status.state <= TaskState::Ready
            && self.state.tasks_of(task.service).any(is_predecessor)
    }

    /// Checks that no two desired tasks publish the same port on one node.
    fn host_ports_of(&self, task: &Task) -> Option<Wrong> {
        let node = task.node?;
        let ports = |task: &Task| -> Vec<_> {
            let ports = task.endpoint.ports.iter();
            ports
                .filter(|port| port.mode == PublishMode::Host && port.published != 0)
                .map(|port| (port.protocol, port.published))
                .collect()
        };
        let mine = ports(task);
        let runs = |task: &Task| {
            task.desired.wants_run()
                && !task.status.state.is_terminal()
                && !self.shares_with_predecessor(task)
        };
        if mine.is_empty() || !runs(task) {
            return None;
        }
        let other = self.state.tasks_on(node).find(|other| {
            other.id != task.id
                && runs(other)
                && ports(other).iter().any(|port| mine.contains(port))
        });
        other.map(|other| {
            let text = format!("{mine:?} on {node}: {} and {}", other.name(), task.name());
            ("one owner of a port", text)
        })
    }

    /// No two services publish one port through the ingress network.
    fn ports_of(&self, service: &Service) -> Option<Wrong> {
        let ports = |service: &Service| -> Vec<_> {
            let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
            ports
                .filter(|port| port.mode == PublishMode::Ingress && port.published != 0)
                .map(|port| (port.protocol, port.published))
                .collect()
        };
        let mine = ports(service);
        let other = self.state.services().find(|other| {
            other.id != service.id && ports(other).iter().any(|port| mine.contains(port))
        });
        other.map(|other| {
            let text = format!("{mine:?}: {} and {}", other.spec.name, service.spec.name);
            ("one owner of a port", text)
        })
    }
}

/// Checks that a task's state never moves backwards.
fn only_forward(before: &Task, after: &Task) -> Option<Wrong> {
    let wrong = |what: &str| {
        Some((
            "status only advances",
            format!("{what} of {}", after.name()),
        ))
    };
    if after.status.state < before.status.state {
        return wrong("the observed state");
    }
    if after.desired < before.desired {
        return wrong("the desired state");
    }
    if before.node.is_some() && after.node != before.node {
        return wrong("the node");
    }
    if before.spec_version != after.spec_version || before.slot != after.slot {
        return wrong("the spec");
    }
    None
}

fn held(task: &Task) -> Vec<(NetworkId, Ipv4Addr)> {
    if task.status.state.is_terminal() {
        return Vec::new();
    }
    task.attachments
        .iter()
        .map(|a| (a.network, a.addr))
        .collect()
}

fn vips(service: &Service) -> Vec<(NetworkId, Ipv4Addr)> {
    let vips = service
        .endpoint
        .iter()
        .flat_map(|endpoint| &endpoint.virtual_ips);
    vips.map(|vip| (vip.network, vip.addr)).collect()
}
