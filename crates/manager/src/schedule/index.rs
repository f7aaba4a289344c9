//! The scheduler's index of nodes: their readiness, reservations and recent failures.
//!
//! It is updated incrementally, so that a placement never reads all tasks. Updates are idempotent.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, NetworkId, NodeId, ServiceId, TaskId, TaskState, Timestamp, Version,
    object::{Network, Node, NodeState, Task},
    spec::{Availability, GenericResource, PortConfig, Protocol, PublishMode},
};

use super::share::{self, Share};
use crate::{IdMap, usage::ClusterUsage};

/// How long a service's failure on a node counts against that node.
const FAILURE_WINDOW: Duration = Duration::from_mins(5);
/// A node with this many failures within the window ranks behind all nodes with fewer.
const FAILURE_LIMIT: u64 = 5;
/// The most failures of one spec that are remembered. Each new one is compared with all of them.
const MAX_FAILURES: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct NodeIndex {
    nodes: IdMap<NodeId, NodeInfo>,
    /// Nodes that accept new tasks, ordered by their number of tasks.
    ready: BTreeSet<(u64, NodeId)>,
    /// Nodes with at least one wanted task of the service.
    by_service: IdMap<ServiceId, IdMap<NodeId, u64>>,
    /// The resources that each unfinished task holds on its node. A sorted map keeps tasks created
    /// together adjacent, and avoids a hash map's resizing: moving a million claims at once takes
    /// as long as many placements.
    claims: BTreeMap<TaskId, Claim>,
    /// The tasks that are left out of the ranks while their successors are placed.
    outgoing: BTreeMap<(ServiceId, NodeId), BTreeSet<TaskId>>,
    failures: IdMap<(ServiceId, Version), Vec<Failure>>,
    encrypted: BTreeSet<NetworkId>,
    sick: BTreeSet<NodeId>,
    /// The stateless services of projects, whose tasks are balanced over the cluster as a whole.
    stateless: BTreeSet<ServiceId>,
    /// See [`share::disk_factor`].
    disks: BTreeMap<NodeId, u64>,
    pub(crate) encrypts_all: bool,
}

#[derive(Debug)]
pub(crate) struct NodeInfo {
    pub(crate) node: Arc<Node>,
    /// The node was removed, but tasks that are not known to have ended still hold claims on it.
    removed: bool,
    pub(crate) nano_cpus_used: u64,
    pub(crate) memory_used: u64,
    pub(crate) generic_used: Vec<GenericResource>,
    ports: BTreeMap<(Protocol, u16), u32>,
    /// The number of tasks that should run.
    total: u64,
    /// Those of stateless services.
    stateless: u64,
    /// When a task last failed just after its move to this node.
    pub(crate) failed_move: Option<Timestamp>,
    /// The number of unfinished tasks.
    claims: u64,
}

#[derive(Debug, Clone, PartialEq)]
struct Claim {
    node: NodeId,
    service: ServiceId,
    /// The task should run, so it counts in the rank. A stopping task only holds its resources.
    wanted: bool,
    nano_cpus: u64,
    memory: u64,
    /// Generic resources and host ports, which most tasks do not use.
    special: Option<Box<Special>>,
}

#[derive(Debug, Clone, PartialEq)]
struct Special {
    generic: Vec<GenericResource>,
    ports: Vec<(Protocol, u16)>,
}

#[derive(Debug)]
struct Failure {
    task: TaskId,

    node: NodeId,
    at: Timestamp,
}

/// A node's rank; lower is better. The node id is compared last, so that ties are deterministic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    /// Recent failures of the same service and spec, 0 below [`FAILURE_LIMIT`].
    failures: u64,
    /// Tasks of the same service.
    pub(super) service: u64,
    /// The load of stateless tasks, or 0 for another kind of service.
    share: u64,
    /// All tasks.
    total: u64,
    pub(crate) node: NodeId,
}

impl NodeIndex {
    pub(crate) fn new(state: &State) -> Self {
        let mut index = Self {
            encrypts_all: state.encrypts_traffic(),
            ..Self::default()
        };
        for node in state.nodes() {
            index.set_node(node);
        }
        for network in state.networks() {
            index.set_network(network);
        }
        for task in state.tasks() {
            index.set_task(task);
        }
        index
    }

    pub(crate) fn set_network(&mut self, network: &Network) {
        if network.spec.is_encrypted() {
            self.encrypted.insert(network.id);
        }
    }

    pub(crate) fn remove_network(&mut self, id: NetworkId) {
        self.encrypted.remove(&id);
    }

    /// Returns whether other nodes could not reach this node's containers in the network, because
    /// it is encrypted and the node has no tunnel key.
    pub(crate) fn is_cut_off(&self, network: NetworkId, info: &NodeInfo) -> bool {
        (self.encrypts_all || self.encrypted.contains(&network))
            && info.node.description.extensions.tunnel_key.is_none()
            && self.nodes().nth(1).is_some()
    }

    pub(crate) fn set_node(&mut self, node: &Arc<Node>) {
        let info = self.nodes.entry(node.id).or_insert_with(|| NodeInfo {
            node: node.clone(),
            removed: false,
            nano_cpus_used: 0,
            memory_used: 0,
            generic_used: Vec::new(),
            ports: BTreeMap::new(),
            total: 0,
            stateless: 0,
            failed_move: None,
            claims: 0,
        });
        info.node = node.clone();
        info.removed = false;
        if node.is_sick() {
            self.sick.insert(node.id);
        } else {
            self.sick.remove(&node.id);
        }
        let key = (info.total, node.id);
        if takes_new_tasks(node) {
            self.ready.insert(key);
        } else {
            self.ready.remove(&key);
        }
    }

    pub(crate) fn sick_nodes(&self) -> &BTreeSet<NodeId> {
        &self.sick
    }

    pub(crate) fn remove_node(&mut self, id: NodeId) {
        self.sick.remove(&id);
        if let Some(info) = self.nodes.get_mut(&id) {
            info.removed = true;
            self.ready.remove(&(info.total, id));
            self.forget_if_unused(id);
        }
    }

    fn forget_if_unused(&mut self, id: NodeId) {
        let info = self.nodes.get(&id);
        if info.is_some_and(|info| info.removed && info.claims == 0) {
            self.nodes.remove(&id);
        }
    }

    /// Records the resources that `task` holds on its node. An ended task holds none.
    pub(crate) fn set_task(&mut self, task: &Task) {
        let Some(node) = task.node else { return };
        if matches!(task.status.state, TaskState::Failed | TaskState::Rejected) {
            self.note_failure(task, node);
        }
        match Claim::of(task, node) {
            Some(claim) => self.claim(task.id, claim),
            None => self.remove_task(task.id),
        }
    }

    /// Leaves `task` out of the ranks until [`Self::count_again`]. It keeps its resources.
    pub(crate) fn discount(&mut self, task: &Task) {
        let Some(node) = task.node else { return };
        self.outgoing
            .entry((task.service, node))
            .or_default()
            .insert(task.id);
        self.set_task(&Task {
            desired: Desired::Shutdown,
            ..task.clone()
        });
    }

    /// Ends all discounts. `state` must include the changes that were made since they began.
    pub(crate) fn count_again(&mut self, state: &State) {
        let outgoing = std::mem::take(&mut self.outgoing);
        for task in outgoing.values().flatten().filter_map(|id| state.task(id)) {
            self.set_task(task);
        }
    }

    /// Like [`Self::count_of`], with the discounted tasks, which stay if their successors fail.
    pub(crate) fn replicas_on(&self, service: ServiceId, node: NodeId) -> u64 {
        let outgoing = self.outgoing.get(&(service, node)).into_iter().flatten();
        self.count_of(service, node) + outgoing.filter(|id| self.has_task(**id)).count() as u64
    }

    /// Returns whether the node's capacity allows another task of `service`.
    pub(crate) fn has_room(&self, service: ServiceId, info: &NodeInfo) -> bool {
        let (node, capacity) = (info.node.id, info.node.description.extensions.capacity);
        let own = self.count_of(service, node);
        if info.total <= capacity.tasks || capacity.room(own, own) == 0 || capacity.tasks == 0 {
            return capacity.room(own, info.total) > 0;
        }

        // The node has shrunk, or got its tasks from an earlier release. It does not start the
        // excess of a huge service, which therefore must not keep other services from restarting.
        let counts = self
            .by_service
            .values()
            .filter_map(|nodes| nodes.get(&node));
        let mut counts: Vec<u64> = counts.copied().collect();
        counts.sort_unstable();
        let started = |all, count: u64| all + count.min(capacity.room(0, all));
        capacity.room(own, counts.into_iter().fold(0, started)) > 0
    }

    /// Releases the resources that `task` holds on its node.
    pub(crate) fn remove_task(&mut self, task: TaskId) {
        if let Some(claim) = self.claims.remove(&task) {
            let node = claim.node;
            self.give_back(claim);
            self.forget_if_unused(node);
        }
    }

    fn give_back(&mut self, claim: Claim) {
        let node = claim.node;
        let Some(info) = self.nodes.get_mut(&node) else {
            return;
        };
        info.claims -= 1;
        info.nano_cpus_used = info.nano_cpus_used.saturating_sub(claim.nano_cpus);
        info.memory_used = info.memory_used.saturating_sub(claim.memory);
        if let Some(special) = claim.special {
            info.give_back(&special);
        }
        if claim.wanted {
            let ready = self.ready.remove(&(info.total, node));
            info.total -= 1;
            info.stateless -= u64::from(self.stateless.contains(&claim.service));
            if ready {
                self.ready.insert((info.total, node));
            }
            self.count_down(claim.service, node);
        }
    }

    fn claim(&mut self, task: TaskId, claim: Claim) {
        let node = claim.node;
        // The node's removal may be seen before its tasks end.
        let Some(info) = self.nodes.get_mut(&node) else {
            return;
        };
        let entry = match self.claims.entry(task) {
            Entry::Occupied(held) if *held.get() == claim => return,
            Entry::Occupied(held) => {
                let before = held.remove();
                self.give_back(before);
                return self.claim(task, claim);
            }
            Entry::Vacant(entry) => entry,
        };
        info.claims += 1;
        info.nano_cpus_used += claim.nano_cpus;
        info.memory_used += claim.memory;
        if let Some(special) = &claim.special {
            info.generic_used.extend(special.generic.iter().cloned());
            for port in &special.ports {
                *info.ports.entry(*port).or_default() += 1;
            }
        }
        if claim.wanted {
            let ready = self.ready.remove(&(info.total, node));
            info.total += 1;
            info.stateless += u64::from(self.stateless.contains(&claim.service));
            if ready {
                self.ready.insert((info.total, node));
            }
            let nodes = self.by_service.entry(claim.service).or_default();
            *nodes.entry(node).or_default() += 1;
        }
        entry.insert(claim);
    }

    /// Decrements the count of `service`'s tasks on `node`.
    fn count_down(&mut self, service: ServiceId, node: NodeId) {
        let Some(nodes) = self.by_service.get_mut(&service) else {
            return;
        };
        if let Some(count) = nodes.get_mut(&node) {
            *count -= 1;
            if *count == 0 {
                nodes.remove(&node);
            }
        }
        if nodes.is_empty() {
            self.by_service.remove(&service);
        }
    }

    fn note_failure(&mut self, task: &Task, node: NodeId) {
        if let Some(info) = self.nodes.get_mut(&node).filter(|_| is_failed_move(task)) {
            info.failed_move = info.failed_move.max(Some(task.meta.updated_at));
        }

        let key = (task.service, task.spec_version);
        // Each update of a service has its own key, so expired keys are dropped before the map grows.
        if !self.failures.contains_key(&key) {
            let is_recent = |failure: &Failure| task.status.at.since(failure.at) < FAILURE_WINDOW;
            self.failures
                .retain(|_, failures| failures.iter().any(is_recent));
        }

        let failures = self.failures.entry(key).or_default();
        if !failures.iter().any(|failure| failure.task == task.id) {
            let newest = task.status.at;
            failures.retain(|failure| newest.since(failure.at) < FAILURE_WINDOW);
            if failures.len() == MAX_FAILURES {
                failures.remove(0);
            }
            failures.push(Failure {
                task: task.id,

                node,
                at: newest,
            });
        }
    }

    pub(crate) fn set_stateless(&mut self, service: ServiceId, is_stateless: bool) {
        let has_changed = if is_stateless {
            self.stateless.insert(service)
        } else {
            self.stateless.remove(&service)
        };
        let counts = self.by_service.get(&service).filter(|_| has_changed);
        for (node, count) in counts.into_iter().flatten() {
            if let Some(info) = self.nodes.get_mut(node) {
                if is_stateless {
                    info.stateless += count;
                } else {
                    info.stateless -= count;
                }
            }
        }
    }

    pub(crate) fn is_stateless(&self, service: ServiceId) -> bool {
        self.stateless.contains(&service)
    }

    /// Returns the node's share of the stateless tasks.
    pub(crate) fn share(&self, node: NodeId) -> Share {
        self.nodes
            .get(&node)
            .map_or_else(Share::default, |info| Share {
                count: info.stateless,
                weight: share::size(&info.node),
            })
    }

    pub(crate) fn set_disks(&mut self, usage: &ClusterUsage) {
        let factor = |id: &NodeId| Some((*id, share::disk_factor(&usage.node(*id)?.usage.machine)));
        self.disks = self.nodes.keys().filter_map(factor).collect();
    }

    /// Returns the node's weight for volumes. Until it reports, its disk counts as the roomiest one.
    pub(crate) fn volume_weight(&self, node: NodeId) -> u64 {
        let factor = self.disks.get(&node).or_else(|| self.disks.values().max());
        self.share(node).weight * factor.unwrap_or(&share::ROOMY_DISK)
    }

    pub(crate) fn forget_service(&mut self, service: ServiceId) {
        self.set_stateless(service, false);
        self.failures.retain(|(id, _), _| *id != service);
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&NodeInfo> {
        self.nodes.get(&node).filter(|info| !info.removed)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &NodeInfo> + Clone {
        self.nodes.values().filter(|info| !info.removed)
    }

    /// Returns the nodes after `cursor` that accept new tasks, emptiest first.
    pub(crate) fn ready_after(
        &self,
        cursor: Option<(u64, NodeId)>,
    ) -> impl Iterator<Item = (u64, NodeId)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let start = cursor.map_or(Unbounded, Excluded);
        self.ready.range((start, Unbounded)).copied()
    }

    /// Nodes that have wanted tasks of the service.
    pub(crate) fn nodes_of(&self, service: ServiceId) -> impl Iterator<Item = NodeId> {
        self.by_service
            .get(&service)
            .into_iter()
            .flat_map(|nodes| nodes.keys().copied())
    }

    /// Returns whether the task holds resources on its node.
    pub(crate) fn has_task(&self, task: TaskId) -> bool {
        self.claims.contains_key(&task)
    }

    /// Returns the number of tasks that should run on the node.
    pub(crate) fn total_of(&self, node: NodeId) -> u64 {
        self.nodes.get(&node).map_or(0, |info| info.total)
    }

    pub(crate) fn count_of(&self, service: ServiceId, node: NodeId) -> u64 {
        let nodes = self.by_service.get(&service);
        nodes
            .and_then(|nodes| nodes.get(&node))
            .copied()
            .unwrap_or(0)
    }

    /// Returns the nodes on which this spec has failed often enough to rank behind the others.
    pub(crate) fn failing(
        &self,
        service: ServiceId,
        spec: Version,
        now: Timestamp,
    ) -> BTreeMap<NodeId, u64> {
        let mut counts = BTreeMap::new();
        for failure in self.failures.get(&(service, spec)).into_iter().flatten() {
            if now.since(failure.at) < FAILURE_WINDOW {
                *counts.entry(failure.node).or_default() += 1;
            }
        }
        counts.retain(|_, count| *count >= FAILURE_LIMIT);
        counts
    }

    pub(crate) fn rank(&self, service: ServiceId, node: NodeId, failures: u64) -> Rank {
        Rank {
            failures,
            service: self.count_of(service, node),
            share: if self.is_stateless(service) {
                self.share(node).load(1)
            } else {
                0
            },
            total: self.total_of(node),
            node,
        }
    }
}

impl Claim {
    /// Returns the resources that `task` holds on `node`; `None` if it has ended.
    fn of(task: &Task, node: NodeId) -> Option<Self> {
        if task.status.state.is_terminal() {
            return None;
        }
        let special = Special {
            generic: task.generic.clone(),
            ports: host_ports(&task.endpoint.ports),
        };
        let none = special.generic.is_empty() && special.ports.is_empty();
        Some(Self {
            node,
            service: task.service,
            wanted: task.desired.wants_run(),
            nano_cpus: task.spec.reservations.nano_cpus,
            memory: task.spec.reservations.memory_bytes,
            special: (!none).then(|| Box::new(special)),
        })
    }
}

impl NodeInfo {
    fn give_back(&mut self, special: &Special) {
        for generic in &special.generic {
            if let Some(at) = self.generic_used.iter().position(|used| used == generic) {
                self.generic_used.swap_remove(at);
            }
        }
        for port in &special.ports {
            if let Some(count) = self.ports.get_mut(port) {
                *count -= 1;
                if *count == 0 {
                    self.ports.remove(port);
                }
            }
        }
    }

    pub(crate) fn free_nano_cpus(&self) -> u64 {
        let total = self.node.description.resources.nano_cpus;
        total.saturating_sub(self.nano_cpus_used)
    }

    pub(crate) fn free_memory(&self) -> u64 {
        let total = self.node.description.resources.memory_bytes;
        total.saturating_sub(self.memory_used)
    }

    pub(crate) fn uses_port(&self, port: (Protocol, u16)) -> bool {
        self.ports.contains_key(&port)
    }

    /// Returns free named or discrete generic resources of the node that satisfy `wanted`.
    pub(crate) fn claim_generic(&self, wanted: &[GenericResource]) -> Option<Vec<GenericResource>> {
        let mut claimed = Vec::new();
        // Claim resources by name first, so that a count of the same kind does not take them.
        for want in wanted {
            if matches!(want, GenericResource::Named { .. }) {
                let exists = self.node.description.resources.generic.contains(want);
                if !exists || self.generic_used.contains(want) {
                    return None;
                }
                if !claimed.contains(want) {
                    claimed.push(want.clone());
                }
            }
        }
        for want in wanted {
            let GenericResource::Discrete { kind, count } = want else {
                continue;
            };
            let mut missing = *count;
            let mut pool: u64 = 0;
            for have in &self.node.description.resources.generic {
                match have {
                    GenericResource::Named { kind: k, .. } if k == kind => {
                        let free = !self.generic_used.contains(have) && !claimed.contains(have);
                        if free && missing > 0 {
                            claimed.push(have.clone());
                            missing -= 1;
                        }
                    }
                    GenericResource::Discrete { kind: k, count } if k == kind => pool += count,
                    _other_kind => {}
                }
            }
            let counted = |list: &[GenericResource]| {
                let counts = list.iter().map(|used| match used {
                    GenericResource::Discrete { kind: k, count } if k == kind => *count,
                    _other => 0,
                });
                counts.sum::<u64>()
            };
            let used = counted(&self.generic_used) + counted(&claimed);
            if missing > pool.saturating_sub(used) {
                return None;
            }
            if missing > 0 {
                claimed.push(GenericResource::Discrete {
                    kind: kind.clone(),
                    count: missing,
                });
            }
        }
        Some(claimed)
    }
}

/// Returns the host ports that the task specifies. Ports that the node chooses cannot conflict.
pub(crate) fn host_ports(ports: &[PortConfig]) -> Vec<(Protocol, u16)> {
    let host = ports
        .iter()
        .filter(|p| p.mode == PublishMode::Host && p.published != 0);
    host.map(|p| (p.protocol, p.published)).collect()
}

/// Returns whether the node is so sick that it can neither start nor stop a task.
pub(crate) fn is_broken(node: &Node) -> bool {
    let mut faults = node.description.extensions.faults.iter();
    node.is_lagging() || faults.any(|fault| fault.kind.prevents_writes())
}

pub(crate) fn takes_new_tasks(node: &Node) -> bool {
    node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
}

/// Returns whether the task has failed soon after it replaced a working one on another node.
pub(crate) fn is_failed_move(task: &Task) -> bool {
    task.extensions.relieves.is_some()
        && task.status.state == TaskState::Failed
        && task.meta.updated_at.since(task.meta.created_at) < 2 * FAILURE_WINDOW
}
