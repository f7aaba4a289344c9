//! Places a group of tasks with identical requirements, one at a time.
//!
//! Without spread preferences, nodes that have no task of the service are taken from the node index first, least loaded first.
//! When none of those are left, the other nodes are ranked once for the whole group.
//!
//! With spread preferences, the nodes are split into branches by label value. Each task goes to the branch that has the fewest
//! tasks of the service, among the branches that have room for it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
};

use shoal_types::{
    NodeId, Timestamp,
    object::{Node, Task},
};

use super::{
    filter::{Request, explain, unmet},
    index::{NodeIndex, Rank},
};

pub(crate) struct Placer {
    request: Request,
    /// The nodes on which tasks with this spec keep failing.
    failing: BTreeMap<NodeId, u64>,
    root: Branch,
    /// The reason why no node can take another task of the group. It is cached, because no resources are freed while a group is
    /// placed.
    exhausted: Option<String>,
}

enum Branch {
    /// All ready nodes, read from the index as needed.
    Whole {
        cursor: Option<(u64, NodeId)>,
        /// The nodes that already run the service, or on which its tasks keep failing. They are ranked only after all other
        /// nodes are used.
        rest: Option<BinaryHeap<Reverse<Rank>>>,
    },
    Leaf(BinaryHeap<Reverse<Rank>>),
    Split(Vec<Subtree>),
}

struct Subtree {
    /// The label value that this branch's nodes share; empty if they lack the label.
    value: String,
    /// The number of the service's tasks in this branch.
    tasks: u64,
    branch: Branch,
}

impl Placer {
    pub(crate) fn new(index: &NodeIndex, request: Request, now: Timestamp) -> Self {
        let failing = index.failing(request.service, request.spec_version, now);
        let root = if request.spread.is_empty() && !index.is_stateless(request.service) {
            Branch::Whole {
                cursor: None,
                rest: None,
            }
        } else {
            let nodes = index.ready_after(None).map(|(_, node)| node).collect();
            split(index, &request, &failing, nodes, &request.spread)
        };
        Self {
            request,
            failing,
            root,
            exhausted: None,
        }
    }

    /// Chooses a node for `task`, and reserves the task's resources in the index. The task must have the group's requirements.
    /// The error message is the same as Docker Swarm's.
    pub(crate) fn place(&mut self, index: &mut NodeIndex, task: &mut Task) -> Result<(), String> {
        if let Some(reason) = &self.exhausted {
            return Err(reason.clone());
        }
        let Some(node) = self.root.take(index, &self.request, &self.failing) else {
            let why = explain(&self.request, index, index.nodes());
            let reason = if why.is_empty() {
                "no suitable node".to_owned()
            } else {
                let unmet = unmet(&self.request, index.nodes());
                let ends = if unmet.is_empty() {
                    ""
                } else {
                    ": no node has "
                };
                format!("no suitable node ({why}){ends}{}", unmet.join(", nor "))
            };
            self.exhausted = Some(reason.clone());
            return Err(reason);
        };
        assign(index, &self.request, task, node);
        if !matches!(self.root, Branch::Whole { rest: None, .. }) {
            self.put_back(index, node);
        }
        Ok(())
    }

    /// Makes a chosen node available again, with its new rank.
    fn put_back(&mut self, index: &NodeIndex, node: NodeId) {
        let failures = self.failing.get(&node).copied().unwrap_or(0);
        let rank = index.rank(self.request.service, node, failures);
        let labels = self.request.spread.iter();
        let value = |label: &String| Some(spread_value(&index.get(node)?.node, label));
        let path: Vec<String> = labels.filter_map(value).collect();
        self.root.put_back(rank, &path);
    }

    /// Places a task that may run only on `node`. The error omits the "no suitable node" prefix.
    pub(crate) fn place_on(
        index: &mut NodeIndex,
        task: &mut Task,
        node: NodeId,
    ) -> Result<(), String> {
        let request = Request::of(task);
        let Some(info) = index.get(node) else {
            return Err("the node has left the swarm".to_owned());
        };
        if request.rejected_by(index, info).is_some() {
            return Err(explain(&request, index, std::iter::once(info)));
        }
        assign(index, &request, task, node);
        Ok(())
    }
}

fn assign(index: &mut NodeIndex, request: &Request, task: &mut Task, node: NodeId) {
    task.generic = index
        .get(node)
        .and_then(|info| info.claim_generic(&request.reservations.generic))
        .unwrap_or_default();
    task.node = Some(node);
    index.set_task(task);
}

impl Branch {
    /// Returns the best node that passes all filters. A rejected node is not checked again, because
    /// nothing is freed while a group is placed.
    fn take(
        &mut self,
        index: &NodeIndex,
        request: &Request,
        failing: &BTreeMap<NodeId, u64>,
    ) -> Option<NodeId> {
        match self {
            Self::Whole { cursor, rest } => {
                if rest.is_none() {
                    for key in index.ready_after(*cursor) {
                        *cursor = Some(key);
                        let node = key.1;
                        let untouched = index.count_of(request.service, node) == 0
                            && !failing.contains_key(&node);
                        let info = index.get(node).filter(|_| untouched);
                        if info.is_some_and(|info| request.fits_healthy(index, info)) {
                            return Some(node);
                        }
                    }
                }
                let rest = rest.get_or_insert_with(|| {
                    let others = index
                        .nodes_of(request.service)
                        .chain(failing.keys().copied());
                    let nodes: std::collections::BTreeSet<NodeId> = others.collect();
                    ranked(index, request, failing, nodes)
                });
                pop_fitting(index, request, rest)
            }
            Self::Leaf(heap) => pop_fitting(index, request, heap),
            Self::Split(subtrees) => {
                // Try the branch with the fewest tasks first, and move on to the next if it is full.
                let mut order: Vec<usize> = (0..subtrees.len()).collect();
                order.sort_by_key(|at| (subtrees[*at].tasks, subtrees[*at].branch.fewest_tasks()));
                order.into_iter().find_map(|at| {
                    let node = subtrees[at].branch.take(index, request, failing)?;
                    subtrees[at].tasks += 1;
                    Some(node)
                })
            }
        }
    }

    /// Returns the number of the service's tasks on the branch's best node.
    fn fewest_tasks(&self) -> Option<u64> {
        match self {
            Self::Whole { .. } => None,
            Self::Leaf(heap) => heap.peek().map(|rank| rank.0.service),
            Self::Split(subtrees) => subtrees
                .iter()
                .filter_map(|subtree| subtree.branch.fewest_tasks())
                .min(),
        }
    }

    fn put_back(&mut self, rank: Rank, path: &[String]) {
        match self {
            // The remaining nodes are not ranked yet; this one will be ranked with them.
            Self::Whole { rest: None, .. } => {}
            Self::Whole {
                rest: Some(heap), ..
            }
            | Self::Leaf(heap) => heap.push(Reverse(rank)),
            Self::Split(subtrees) => {
                if let Some((value, deeper)) = path.split_first()
                    && let Some(subtree) =
                        subtrees.iter_mut().find(|subtree| subtree.value == *value)
                {
                    subtree.branch.put_back(rank, deeper);
                }
            }
        }
    }
}

fn pop_fitting(
    index: &NodeIndex,
    request: &Request,
    heap: &mut BinaryHeap<Reverse<Rank>>,
) -> Option<NodeId> {
    while let Some(Reverse(rank)) = heap.pop() {
        let info = index.get(rank.node);
        if info.is_some_and(|info| request.fits_healthy(index, info)) {
            return Some(rank.node);
        }
    }
    None
}

fn ranked(
    index: &NodeIndex,
    request: &Request,
    failing: &BTreeMap<NodeId, u64>,
    nodes: impl IntoIterator<Item = NodeId>,
) -> BinaryHeap<Reverse<Rank>> {
    let rank = |node: NodeId| {
        let failures = failing.get(&node).copied().unwrap_or(0);
        Reverse(index.rank(request.service, node, failures))
    };
    nodes.into_iter().map(rank).collect()
}

/// Splits `nodes` into branches by the first label in `spread`, and then splits each branch by the remaining labels.
fn split(
    index: &NodeIndex,
    request: &Request,
    failing: &BTreeMap<NodeId, u64>,
    nodes: Vec<NodeId>,
    spread: &[String],
) -> Branch {
    let Some((label, deeper)) = spread.split_first() else {
        return Branch::Leaf(ranked(index, request, failing, nodes));
    };
    let mut parts: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    for id in nodes {
        if let Some(info) = index.get(id) {
            let value = spread_value(&info.node, label);
            parts.entry(value).or_default().push(id);
        }
    }
    let subtree = |(value, nodes): (String, Vec<NodeId>)| Subtree {
        value,
        tasks: nodes
            .iter()
            .map(|node| index.count_of(request.service, *node))
            .sum(),
        branch: split(index, request, failing, nodes, deeper),
    };
    Branch::Split(parts.into_iter().map(subtree).collect())
}

/// Returns the node's value for a spread descriptor. A descriptor that does not name a label has the same value on all nodes.
pub(super) fn spread_value(node: &Node, descriptor: &str) -> String {
    let lower = descriptor.to_ascii_lowercase();
    let value = if lower.starts_with("node.labels.") {
        node.spec.labels.get(&descriptor["node.labels.".len()..])
    } else if lower.starts_with("engine.labels.") {
        let label = &descriptor["engine.labels.".len()..];
        node.description.engine_labels.get(label)
    } else {
        None
    };
    value.cloned().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_raft_store::{Change, State};
    use shoal_types::{
        Slot, TunnelKey, Version,
        object::NetworkAttachment,
        spec::{Availability, NetworkSpec, PortConfig, Protocol, PublishMode, Resources},
    };

    use super::*;
    use crate::testing;

    fn index(nodes: u8) -> NodeIndex {
        let mut index = NodeIndex::new(&State::default());
        for n in 1..=nodes {
            index.set_node(&Arc::new(testing::node(u32::from(n))));
        }
        index
    }

    /// Places `count` tasks like `task` and gives each one's node, or why it has none.
    fn place(index: &mut NodeIndex, task: &Task, count: u32) -> Vec<Result<NodeId, String>> {
        let mut placer = Placer::new(index, Request::of(task), Timestamp::EPOCH);
        (0..count)
            .map(|n| {
                let mut task = task.clone();
                task.id = testing::task_id(1000 + n);
                task.slot = shoal_types::object::TaskSlot::Slot(Slot(u64::from(n) + 1));
                placer.place(index, &mut task)?;
                Ok(task.node.expect("placed"))
            })
            .collect()
    }

    #[test]
    fn replicas_are_spread_evenly_and_the_emptiest_node_comes_first() {
        let mut index = index(3);
        let other = testing::task(1, 9);
        place(&mut index, &other, 1).pop().unwrap().unwrap();
        let mut task = testing::task(2, 8);
        task.id = testing::task_id(5000);
        let mut counts = BTreeMap::new();
        let mut placer = Placer::new(&index, Request::of(&task), Timestamp::EPOCH);
        let mut first = None;
        for n in 0..7 {
            task.id = testing::task_id(5000 + n);
            placer.place(&mut index, &mut task).unwrap();
            let node = task.node.unwrap();
            first.get_or_insert(node);
            *counts.entry(node).or_insert(0) += 1;
        }
        assert_eq!(
            first,
            Some(testing::node_id(2)),
            "node 1 has a task of another service"
        );
        let mut counts: Vec<i32> = counts.into_values().collect();
        counts.sort_unstable();
        assert_eq!(counts, [2, 2, 3]);
    }

    #[test]
    fn tasks_are_spread_over_label_values_before_nodes() {
        let mut index = NodeIndex::new(&State::default());
        for (n, zone) in [(1, "a"), (2, "b"), (3, "b"), (4, "b")] {
            let mut node = testing::node(n);
            node.spec.labels.insert("zone".to_owned(), zone.to_owned());
            index.set_node(&Arc::new(node));
        }
        let mut task = testing::task(1, 1);
        task.spec.placement.spread = vec!["node.labels.zone".to_owned()];
        let nodes = place(&mut index, &task, 6);
        let on_a = nodes.iter().filter(|n| **n == Ok(testing::node_id(1)));
        assert_eq!(on_a.count(), 3);
    }

    #[test]
    fn the_explanation_is_swarms_with_the_most_frequent_reason_first() {
        let mut index = index(3);
        let mut drained = testing::node(4);
        drained.spec.availability = Availability::Drain;
        index.set_node(&Arc::new(drained));
        let mut task = testing::task(1, 1);
        task.spec.reservations = Resources {
            memory_bytes: 1 << 50,
            ..Resources::default()
        };
        assert_eq!(
            place(&mut index, &task, 1),
            [Err("no suitable node (insufficient resources on 3 nodes; \
                  1 node not available for new tasks): no node has 1073741824 MiB of memory \
                  (at most 1024)"
                .to_owned())]
        );
        assert_eq!(
            place(&mut NodeIndex::default(), &task, 1),
            [Err("no suitable node".to_owned())]
        );
        let mut task = testing::task(1, 1);
        task.spec.placement.constraints = vec!["node.role==worker".to_owned()];
        assert_eq!(
            Placer::place_on(&mut index, &mut task, testing::node_id(1)),
            Err("scheduling constraints not satisfied on 1 node".to_owned())
        );
    }

    #[test]
    fn tasks_of_encrypted_networks_go_where_others_can_reach_them() {
        let mut changes = testing::cluster_changes().into_iter();
        let mut network = changes.find_map(|change| match change {
            Change::CreateNetwork(network) if network.id == testing::network_id(3) => Some(network),
            _other => None,
        });
        let network = network.as_mut().expect("the third network");
        let encrypted = NetworkSpec::ENCRYPTED.to_owned();
        network.spec.driver_options.insert(encrypted, String::new());
        let mut task = testing::task(1, 1);
        task.attachments = vec![NetworkAttachment {
            network: network.id,
            addr: [10, 0, 2, 3].into(),
            aliases: Vec::new(),
        }];

        // Where there is one node, there is nothing to encrypt.
        let mut alone = index(1);
        alone.set_network(network);
        assert_eq!(place(&mut alone, &task, 1), [Ok(testing::node_id(1))]);

        let mut index = index(3);
        index.set_network(network);
        let why =
            "no suitable node (encrypted networks need WireGuard, which is missing on 3 nodes)";
        assert_eq!(place(&mut index, &task, 1), [Err(why.to_owned())]);
        let mut able = testing::node(2);
        able.description.extensions.tunnel_key = Some(TunnelKey([2; 32]));
        index.set_node(&Arc::new(able));
        let all = place(&mut index, &task, 3);
        assert!(all.iter().all(|node| *node == Ok(testing::node_id(2))));
        index.remove_network(network.id);
        let free = place(&mut index, &task, 1);
        assert_ne!(free, [Ok(testing::node_id(2))], "it has three already");
    }

    #[test]
    fn reservations_host_ports_and_the_replica_limit_are_kept() {
        let mut task = testing::task(1, 1);
        task.spec.reservations.nano_cpus = 1_500_000_000;
        let placed = place(&mut index(2), &task, 3);
        assert!(placed[0].is_ok() && placed[1].is_ok(), "{placed:?}");
        assert_eq!(
            placed[2],
            Err("no suitable node (insufficient resources on 2 nodes): no node has enough CPUs left".to_owned())
        );

        let mut task = testing::task(1, 1);
        task.endpoint.ports = vec![PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target: 80,
            published: 8080,
            mode: PublishMode::Host,
        }];
        let placed = place(&mut index(1), &task, 2);
        assert_eq!(
            placed[1],
            Err("no suitable node (host-mode port already in use on 1 node): no node has port 8080/tcp free".to_owned())
        );

        let mut task = testing::task(1, 1);
        task.spec.placement.max_replicas_per_node = 1;
        let placed = place(&mut index(2), &task, 3);
        assert_eq!(
            placed[2],
            Err("no suitable node (max replicas per node limit exceed)".to_owned())
        );
    }

    #[test]
    fn a_resource_that_is_reserved_by_name_goes_to_one_task() {
        use shoal_types::spec::GenericResource;
        let gpu = |value: &str| GenericResource::Named {
            kind: "gpu".to_owned(),
            value: value.to_owned(),
        };
        let mut index = index(2);
        for (n, names) in [(1, ["a", "b"]), (2, ["c", "d"])] {
            let mut node = testing::node(n);
            node.description.resources.generic = names.map(gpu).to_vec();
            index.set_node(&Arc::new(node));
        }
        let any = GenericResource::Discrete {
            kind: "gpu".to_owned(),
            count: 1,
        };
        let second = index.get(testing::node_id(2)).unwrap();
        let claimed = second.claim_generic(&[any, gpu("c")]);
        assert_eq!(claimed, Some(vec![gpu("c"), gpu("d")]));

        let mut task = testing::task(1, 1);
        task.spec.reservations.generic = vec![gpu("d")];
        let why = "no suitable node (insufficient resources on 2 nodes): no node has gpu=d left";
        assert_eq!(
            place(&mut index, &task, 2),
            [Ok(testing::node_id(2)), Err(why.to_owned())]
        );
    }

    #[test]
    fn a_node_where_the_spec_keeps_failing_comes_last() {
        let mut index = index(2);
        for n in 0..5 {
            let mut failed = testing::task(1, 100 + n);
            failed.node = Some(testing::node_id(1));
            failed.status.state = shoal_types::TaskState::Failed;
            failed.status.at = Timestamp::from_unix(10, 0);
            index.set_task(&failed);
        }
        let task = testing::task(1, 1);
        let soon = Timestamp::from_unix(20, 0);
        let mut placer = Placer::new(&index, Request::of(&task), soon);
        for n in 0..3 {
            let mut task = task.clone();
            task.id = testing::task_id(500 + n);
            placer.place(&mut index, &mut task).unwrap();
            assert_eq!(task.node, Some(testing::node_id(2)));
        }
        let late = Timestamp::from_unix(10 + 300, 0);
        let mut placer = Placer::new(&index, Request::of(&task), late);
        let mut task = task.clone();
        placer.place(&mut index, &mut task).unwrap();
        assert_eq!(task.node, Some(testing::node_id(1)));
        let mut other_spec = testing::task(1, 2);
        other_spec.spec_version = Version(77);
        let failing = index.failing(other_spec.service, other_spec.spec_version, soon);
        assert!(failing.is_empty(), "an update starts with a clean sheet");
    }

    #[test]
    fn claims_are_idempotent_and_are_given_back() {
        let mut index = index(1);
        let mut task = testing::task(1, 1);
        task.spec.reservations.nano_cpus = 2_000_000_000;
        task.node = Some(testing::node_id(1));
        index.set_task(&task);
        index.set_task(&task);
        assert_eq!(index.nodes().next().unwrap().nano_cpus_used, 2_000_000_000);
        task.status.state = shoal_types::TaskState::Complete;
        index.set_task(&task);
        index.remove_task(task.id);
        assert_eq!(index.nodes().next().unwrap().nano_cpus_used, 0);
        assert_eq!(index.count_of(task.service, testing::node_id(1)), 0);
    }

    #[test]
    fn a_node_that_comes_back_still_has_the_tasks_whose_end_nobody_saw() {
        let mut index = index(2);
        let gone = testing::node_id(1);
        let node = index.get(gone).unwrap().node.clone();
        let mut task = testing::task(1, 1);
        task.node = Some(gone);
        index.set_task(&task);
        assert_eq!(index.count_of(task.service, gone), 1);
        index.remove_node(gone);
        task.desired = shoal_types::Desired::Shutdown;
        index.set_task(&task);
        task.desired = shoal_types::Desired::Running;
        index.set_task(&task);
        assert!(index.get(gone).is_none());
        assert!(index.nodes().all(|info| info.node.id != gone));
        index.set_node(&node);
        assert!(index.ready_after(None).any(|ready| ready == (1, gone)));
        index.remove_node(gone);
        index.remove_task(task.id);
        assert_eq!(index.count_of(task.service, gone), 0);
        index.set_node(&node);
        assert!(index.ready_after(None).any(|ready| ready == (0, gone)));
    }
}
