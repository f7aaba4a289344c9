//! The retirement of node 1, which is the only manager.

use shoal_raft_store::Change;
use shoal_types::{
    Timestamp,
    image::CopyStatus,
    object::{FaultKind, Homes, HomesState, ManagerStatus, NodeFault, NodeState},
    spec::{
        Availability, Role, ServiceMode,
        VolumePolicy::{Follow, Stay},
    },
};

use super::{
    on_node,
    world::{World, spec},
};
use crate::{
    retirement::{self, Action, Inventory, Plan, Successor, record},
    testing::node_id,
};

fn cluster() -> World {
    let mut world = World::current();
    for id in [2, 3].map(node_id) {
        let node = world.state.node(&id).unwrap();
        let (version, mut spec) = (node.meta.version, node.spec.clone());
        spec.role = Role::Worker;
        world.commit(vec![Change::UpdateNodeSpec { id, version, spec }]);
    }

    world.create(spec("db", 1, Follow, &["data", "wal"]));
    assert_eq!(world.running("db"), [1]);
    world
}

fn plan(world: &World, inventory: Option<&Inventory>) -> Plan {
    let node = world.state.node(&node_id(1)).unwrap();
    retirement::plan(
        &world.state,
        node,
        None,
        inventory,
        Timestamp::EPOCH,
        world.now,
    )
    .unwrap()
}

/// Performs steps until the next one is `last`.
fn advance(world: &mut World, last: &Action) {
    for round in 0..30 {
        let mut plan = plan(world, None);
        assert!(plan.losses.is_empty(), "{plan:?}");
        match plan.steps.remove(0).0 {
            action if action == *last => return,
            Action::AwaitMove | Action::Await => {
                // As a node does, the source gives an unclaimed volume its epoch.
                if let Some(volume) = world.state.volume("unused") {
                    world.store(1, "unused", Some(volume.body.first_epoch));
                }
                world.finish_moves();
            }
            Action::AwaitManagers => {
                let manager = Some(ManagerStatus {
                    raft: shoal_types::RaftId(3),
                    addr: String::new(),
                });
                world.commit(vec![Change::SetNodeManager {
                    id: node_id(3),
                    manager,
                }]);
            }
            action => {
                let node = world.state.node(&node_id(1)).unwrap();
                let changes = action.changes(&world.state, node, false, [round; 17], world.now);
                world.commit(changes.unwrap());
            }
        }
        world.change_leader();
        world.settle();
    }
    panic!("{:?}", plan(world, None));
}

#[test]
fn used_stopped_and_unused_volumes_move_and_one_worker_is_promoted() {
    let mut world = cluster();
    for name in ["unused", "old"] {
        world.store(1, name, Some(0));
    }
    world.create(spec("stopped", 1, Stay, &["old"]));
    world.update("stopped", |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 0 }
    });

    advance(&mut world, &Action::Remove);
    assert!(
        !["data", "wal", "old", "unused"]
            .map(|name| world.home(name))
            .contains(&1)
    );
    assert_eq!(world.running("db"), [world.home("data")]);
    assert_eq!(
        world.state.nodes().filter(|node| node.is_manager()).count(),
        1
    );

    assert!(record::removals(&world.state).is_empty());
    world.set_state(1, NodeState::Down);
    assert_eq!(record::removals(&world.state).len(), 1);

    let node = world.state.node(&node_id(1)).unwrap();
    let mut active = node.spec.clone();
    active.availability = Availability::Active;
    let cancellation = record::cancellation(&world.state, node, &active);
    world.commit(Vec::from_iter(cancellation));
    assert!(record::removals(&world.state).is_empty());
}

#[test]
fn a_failed_move_leaves_the_database_running() {
    let mut world = cluster();
    advance(&mut world, &Action::AwaitMove);
    world.transfer();
    world.fail_transfers();
    world.settle();

    assert!(
        plan(&world, None)
            .losses
            .first()
            .unwrap()
            .contains("failed to move")
    );
    assert_eq!(world.running("db"), [1]);
}

#[test]
fn the_plan_names_what_cannot_move() {
    type Obstacle = fn(&mut World);
    let obstacles: [(&str, Obstacle); 8] = [
        (
            "volume data, wal cannot move: node node-1 is sick",
            |world| {
                let (kind, message) = (FaultKind::Unwritable, String::new());
                world.describe(1, |own| {
                    own.extensions.faults = vec![NodeFault { kind, message }];
                });
            },
        ),
        ("host path /old has earlier files", |world| {
            world.describe(1, |own| {
                own.extensions.host_paths = [("shop".into(), "/old".into())].into();
            });
            let body = HomesState {
                paths: [("/old".into(), [node_id(2)].into())].into(),
                ..HomesState::default()
            };
            let id = shoal_types::Id::from_random([9; 17]);
            world.commit(vec![Change::create_named(Homes::new(id, "shop", body))]);
        }),
        ("container shell", |_| {}),
        ("volume 0123", |_| {}),
        ("service db suits no other", |world| {
            world.update("db", |spec| spec.task.placement.constraints = on_node(1));
        }),
        ("volume data has a copy there", |world| {
            world.set_state(1, NodeState::Down);
            for name in ["data", "wal"] {
                world.commit(crate::volumes::release_volume(&world.state, name).unwrap());
            }
            world.settle();
        }),
        ("host path /srv", |world| {
            world.describe(1, |own| {
                own.extensions
                    .host_paths
                    .insert(("shop".into(), "/srv".into()));
            });
        }),
        ("service big fits on no other", |world| {
            let mut big = spec("big", 3, Follow, &[]);
            big.task.reservations.memory_bytes = 600 << 20;
            world.create(big);
        }),
    ];
    let inventory = Inventory {
        containers: vec!["shell".to_owned()],
        volumes: ["0123".to_owned()].into(),
        tags: vec!["base:1".to_owned()],
    };
    let notes = plan(&cluster(), Some(&inventory)).notes;
    assert!(notes.iter().any(|note| note.ends_with(": base:1")));

    for (expected, obstacle) in obstacles {
        let mut world = cluster();
        obstacle(&mut world);
        let losses = plan(&world, Some(&inventory)).losses;
        assert!(
            losses.iter().any(|loss| loss.starts_with(expected)),
            "{expected}: {losses:?}"
        );
    }
}

#[test]
fn the_last_copy_of_an_image_delays_the_release() {
    let (mut world, id) = (cluster(), format!("sha256:{:064}", 1));
    let report = |world: &mut World, node| {
        world.describe(node, |own| {
            own.extensions
                .images
                .insert(id.clone(), CopyStatus::Present);
        });
    };
    let mut idle = spec("idle", 0, Follow, &[]);
    idle.task.container.image = format!("idle@{id}");
    idle.task.extensions.image_origin = Some(node_id(1));
    world.create(idle);
    report(&mut world, 1);

    advance(&mut world, &Action::Await);
    report(&mut world, 2);
    report(&mut world, 3);
    advance(&mut world, &Action::Release);
}

#[test]
fn a_stateless_replica_runs_until_its_successor_does() {
    let mut world = cluster();
    advance(&mut world, &Action::Set(Availability::Drain));
    world.set_availability(2, Availability::Pause);
    world.set_availability(3, Availability::Pause);
    world.create(spec("web", 2, Follow, &[]));

    world.set_availability(1, Availability::Drain);
    assert_eq!(world.running("web"), [1, 1]);
    world.set_availability(2, Availability::Active);
    assert_eq!(world.running("web"), [2, 2]);
}

#[test]
fn a_removed_constraint_is_no_obstacle() {
    let mut world = cluster();
    let mut web = spec("web", 1, Follow, &[]);
    web.task.placement.constraints = on_node(1);
    world.create(web);
    world.update("web", |spec| spec.task.placement.constraints.clear());

    assert_eq!(plan(&world, None).losses.first(), None);
}

#[test]
fn a_retirement_can_be_abandoned_before_the_drain() {
    let mut world = cluster();
    advance(&mut world, &Action::Set(Availability::Drain));
    let node = world.state.node(&node_id(1)).unwrap();
    assert!(!record::is_leaving(&world.state, node));

    let mut labelled = node.spec.clone();
    labelled.labels.insert("zone".into(), "a".into());
    assert!(record::cancellation(&world.state, node, &labelled).is_none());

    let cancellation = record::cancellation(&world.state, node, &node.spec);
    world.commit(Vec::from_iter(cancellation));
    assert!(retirement::retirements(&world.state).is_empty());
}

fn replacement(world: &World, successor: Successor<'_>) -> Plan {
    let node = world.state.node(&node_id(1)).unwrap();
    retirement::plan(
        &world.state,
        node,
        Some(successor),
        None,
        Timestamp::EPOCH,
        world.now,
    )
    .unwrap()
}

#[test]
fn a_successor_takes_over_the_services_that_name_the_node() {
    let mut world = cluster();
    let mut pinned = spec("pinned", 1, Follow, &["files"]);
    pinned.task.placement.constraints = vec![format!("node.id=={}", node_id(1))];
    world.create(pinned);
    assert_eq!(world.running("pinned"), [1]);
    assert!(!plan(&world, None).losses.is_empty());

    for successor in [Successor::Planned("new"), Successor::Node(node_id(2))] {
        let plan = replacement(&world, successor);
        assert!(plan.losses.is_empty(), "{plan:?}");
        let Action::Inherit(new) = plan.steps[0].0 else {
            panic!("{plan:?}")
        };
        for (action, _) in &plan.steps {
            if let Action::Move { to, .. } | Action::Promote(to) = action {
                assert_eq!(*to, new, "{plan:?}");
            }
        }
    }
}

#[test]
fn the_plan_says_if_a_successor_leaves_an_even_number_of_managers() {
    let world = World::current();
    let has_note = |successor| {
        let notes = replacement(&world, successor).notes;
        notes.iter().any(|own| own.contains("2 managers remain"))
    };
    assert!(has_note(Successor::Node(node_id(2))));
    assert!(!has_note(Successor::Planned("new")));
}

#[test]
fn a_dead_manager_is_demoted_before_its_volumes_are_saved() {
    let mut world = cluster();
    let node = world.state.node(&node_id(1)).unwrap();
    let (id, mut status) = (node.id, node.status.clone());
    status.state = NodeState::Down;
    world.commit(vec![Change::SetNodeStatus { id, status }]);

    let plan = replacement(&world, Successor::Node(node_id(3)));
    assert_eq!(plan.steps[plan.preparations - 1].0, Action::Demote);
    assert_eq!(Vec::from_iter(&plan.stranded), ["data", "wal"]);
    assert!(plan.losses.is_empty(), "{plan:?}");
}
