//! Tests that the dispatcher's shortcuts leave every node with its complete, current assignments.

use std::net::IpAddr;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IteratorRandom};
use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    NodeId, TaskState, TaskStatus, Timestamp, TunnelKey, Version,
    object::{NodeState, NodeStatus},
    spec::{NetworkAttachmentSpec, Route, ServiceMode},
    wire::{Assignments, ManagerMessage},
};

use super::{Confirmed, Link, SharedParts, affected::Affected, assignment_message, assignments};
use crate::{
    planner::Planner,
    testing::{self, node_id, service_id},
};

/// A planner, and nodes that receive only what the dispatcher finds to be affected.
struct World {
    state: State,
    planner: Planner,
    rng: StdRng,
    shared: SharedParts,
    affected: Affected,
    nodes: Vec<(NodeId, Link, Assignments)>,
}

impl World {
    fn new(seed: u64, nodes: u32) -> Self {
        let mut world = Self {
            state: State::default(),
            planner: Planner::default(),
            rng: StdRng::seed_from_u64(seed),
            shared: SharedParts::default(),
            affected: Affected::default(),
            nodes: Vec::new(),
        };
        world.commit(testing::cluster_changes());
        (1..=nodes).for_each(|number| world.join(number));
        world
    }

    /// Adds a node. Every second one runs the previous release.
    fn join(&mut self, number: u32) {
        let (mut node, byte) = (testing::node(number), u8::try_from(number).unwrap());
        node.description.data_addr = Some(IpAddr::from([10, 200, 0, byte]));
        node.description.extensions.tunnel_key = Some(TunnelKey([byte; 32]));
        let link = Link::new(node.id, false, number % 2 == 1);
        self.nodes.push((node.id, link, Assignments::default()));
        self.commit(vec![Change::CreateNode(Box::new(node))]);
    }

    /// Applies `changes`, unless the state rejects them.
    fn commit(&mut self, changes: Vec<Change>) {
        let (version, at) = (Version(self.state.version().0 + 1), self.state.clock());
        let applied = self.state.apply(version, &Command { at, changes });
        for change in applied.iter().flat_map(|(_, changed)| changed) {
            self.planner.observe(change);
            self.affected.note(&self.state, change);
        }
    }

    /// The service's number selects the host's network, an overlay, a route or Compose's rules.
    fn create(&mut self, number: u32, replicas: u64) {
        let mode = ServiceMode::Replicated { replicas };
        let mut spec = Box::new(testing::service_spec(&format!("s{number}"), mode));
        spec.task.host_network = number.is_multiple_of(4);
        if !spec.task.host_network {
            let (network, aliases) = (testing::network_id(3), Vec::new());
            spec.task.networks = vec![NetworkAttachmentSpec { network, aliases }];
        }
        if number % 4 == 2 {
            spec.extensions.routes = vec![Route::parse("", &format!("s{number}.test:80")).unwrap()];
        }
        spec.extensions.compose = number % 4 == 3;
        let id = service_id(number);
        self.commit(vec![Change::CreateService { id, spec }]);
    }

    fn plan(&mut self) {
        let plan = self
            .planner
            .decide(&self.state, Vec::new(), Timestamp::EPOCH, &mut self.rng);
        for command in plan.commands {
            self.commit(command.changes);
        }
    }

    fn report(&mut self, state: TaskState) {
        let placed = self.state.tasks().filter(|task| task.node.is_some());
        let reports = placed
            .choose(&mut self.rng)
            .map(|task| Change::SetTaskStatus {
                id: task.id,
                reporter: task.node,
                status: TaskStatus {
                    state,
                    ..TaskStatus::default()
                },
            });
        self.commit(reports.into_iter().collect());
    }

    fn set_node(&mut self, number: u32, state: NodeState) {
        let status = NodeStatus {
            state,
            ..testing::node(number).status
        };
        let id = node_id(number);
        self.commit(vec![Change::SetNodeStatus { id, status }]);
    }

    fn disturb(&mut self) {
        let number = self.rng.random_range(1..6);
        match self.rng.random_range(0..20) {
            0 | 1 => self.create(number, 3),
            2 => self.commit(vec![Change::RemoveService {
                id: service_id(number),
            }]),
            3 => self.set_node(number, NodeState::Down),
            4 => self.set_node(number, NodeState::Ready),
            5 => self.join(u32::try_from(self.nodes.len()).unwrap() + 1),
            6 => {
                let mut cluster = Box::new((**self.state.cluster().unwrap()).clone());
                cluster.extensions.encrypt_traffic ^= true;
                let version = cluster.meta.version;
                self.commit(vec![Change::UpdateCluster { version, cluster }]);
            }
            7 => self.report(TaskState::Failed),
            8..15 => self.report(TaskState::Running),
            _ => self.plan(),
        }
    }

    /// Runs a round, which skips the nodes that `is_busy` selects. Returns the number of computed
    /// sets, and the messages.
    fn round(&mut self, is_busy: impl Fn(usize) -> bool) -> (usize, Vec<ManagerMessage>) {
        let affected = std::mem::take(&mut self.affected);
        let networks = self.shared.advance(&self.state, &affected);
        let confirmed = || Confirmed {
            by_others: shoal_types::Generation(u64::MAX),
            by_routers: shoal_types::Generation(u64::MAX),
            ..Confirmed::default()
        };

        let (mut computed, mut messages) = (0, Vec::new());
        for (at, (_, link, set)) in self.nodes.iter_mut().enumerate() {
            if !link.note(&affected, &networks) || is_busy(at) {
                continue;
            }
            computed += 1;
            if let Some(update) =
                link.update(&mut self.shared, &self.state, Timestamp::EPOCH, confirmed)
            {
                let message = update.into_message();
                match &message {
                    ManagerMessage::Assignments(whole) => set.clone_from(whole),
                    ManagerMessage::Changes(changes) => *set = changes.apply(set).unwrap(),
                    other => panic!("{other:?} is no update"),
                }
                messages.push(message);
            }
        }
        (computed, messages)
    }
}

#[test]
fn every_node_has_the_set_that_a_complete_computation_gives() {
    for seed in 0..12 {
        let mut world = World::new(seed, 3);
        for step in 0..120 {
            world.disturb();
            let is_busy = |at: usize| (at + step / 3).is_multiple_of(4);
            world.round(is_busy);

            let current = world
                .nodes
                .iter()
                .enumerate()
                .filter(|(at, _)| !is_busy(*at));
            for (_, (node, _, set)) in current {
                let missed = assignment_message(Some(set), &assignments(&world.state, *node));
                assert_eq!(missed, None, "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn the_report_of_a_task_computes_only_the_set_of_its_node() {
    let mut world = World::new(1, 20);
    world.create(4, 20);
    world.plan();
    assert_eq!(world.round(|_| false).0, 20);

    world.report(TaskState::Running);
    assert_eq!(world.round(|_| false), (1, Vec::new()));
}

#[test]
fn only_the_previous_release_gets_all_peers_when_one_node_fails() {
    let mut world = World::new(1, 20);
    world.round(|_| false);
    world.set_node(20, NodeState::Down);

    let sizes = world.round(|_| false).1.into_iter().map(|message| {
        let ManagerMessage::Changes(changes) = message else {
            panic!("{message:?} is a whole set");
        };
        let changed = changes.extensions.map(|own| own.peer_changes.set.len());
        (changed, changes.peers.map(|all| all.len()))
    });
    assert_eq!(
        sizes.take(2).collect::<Vec<_>>(),
        [(Some(1), None), (None, Some(19))]
    );
}
