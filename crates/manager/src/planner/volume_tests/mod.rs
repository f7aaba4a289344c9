//! Claims, policies and moves, from a user's change to the tasks that run.

mod anonymous;
mod balance;
mod coverage;
mod discovery;
mod groups;
mod hostnames;
mod maintenance;
mod needs;
mod operations;
mod outages;
mod retirement;
mod servers;
mod spread;
mod world;
mod writers;

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_raft_store::{Change, Command, Rejection};
use shoal_types::{
    Id, TaskState, Version,
    object::{MovePhase, NodeState},
    spec::{
        Availability, RestartCondition, Role, ServiceMode, UpdateOrder,
        VolumePolicy::{self, Any, Follow, Stay},
    },
};

use self::world::{World, spec, unset};
use crate::{
    images::ImagePlan,
    testing::{self, node_id},
    volumes::{self, VolumeError},
};

/// Returns a cluster whose service `db` runs on node 1 with the volume `data`.
fn database(policy: VolumePolicy) -> World {
    let mut world = World::new();
    world.create(spec("db", 1, policy, &["data"]));
    assert_eq!(world.running("db"), [1]);
    world
}

fn request_move(world: &mut World, name: &str, to: u32) -> Result<(), VolumeError> {
    let id = Id::from_random([7; 17]);
    let changes = volumes::move_volume(&world.state, name, node_id(to), id, world.now)?;
    world.commit(changes);
    world.settle();
    Ok(())
}

fn set_home(world: &mut World, node: u32) {
    let id = Id::from_random([8; 17]);
    let changes = volumes::set_volume_home(&world.state, "data", node_id(node), id, world.now);
    world.commit(changes.unwrap());
    world.settle();
}

fn release(world: &mut World) -> Result<(), VolumeError> {
    let changes = volumes::release_volume(&world.state, "data")?;
    world.commit(changes);
    world.settle();
    Ok(())
}

fn on_node(n: u32) -> Vec<String> {
    vec![format!("node.hostname==node-{n}")]
}

#[test]
fn updates_and_other_services_go_to_the_home() {
    let mut world = database(Follow);
    let mut backup = spec("backup", 1, Follow, &["data"]);
    backup.task.container.mounts[0].read_only = true;
    world.create(backup);
    for force_update in 1..4 {
        world.update("db", |spec| spec.task.force_update = force_update);
        assert_eq!([world.running("db"), world.running("backup")], [[1], [1]]);
    }
    assert_eq!(world.volume("data").epoch, world.volume("data").first_epoch);
}

#[test]
fn only_exclusive_local_volumes_are_claimed() {
    let mut world = World::new();
    world.create(spec("any", 1, Any, &["a"]));
    world.create(spec("several", 3, Follow, &["b"]));
    world.create(spec("templated", 1, Follow, &["c-{{.Node.ID}}", ""]));
    let mut global = spec("global", 1, Follow, &["d-{{.Task.Slot}}"]);
    global.mode = ServiceMode::Global;
    world.create(global);
    assert_eq!(world.state.volumes().count(), 0);
    world.create(spec("cases", 1, Follow, &["e", "E"]));
    assert_eq!(world.state.volumes().count(), 2);
}

#[test]
fn a_drain_copies_while_the_task_runs_and_then_moves_it() {
    let mut world = World::new();
    world.create(spec("db", 1, Follow, &["data", "wal"]));
    world.set_availability(1, Availability::Drain);
    assert_eq!(world.running("db"), [1]);
    assert_eq!(world.transfers()[0].volumes.len(), 2);
    world.transfer();
    assert!(world.transfers()[0].is_final());
    assert_eq!(world.reason("db"), "its volume data is moving to node-2");
    assert_eq!(world.home("data"), 1);
    world.change_leader();
    world.transfer();
    assert_eq!(world.running("db"), [2]);
    assert_eq!([world.home("data"), world.home("wal")], [2, 2]);
}

#[test]
fn a_volume_moves_even_if_its_home_has_reported_neither_it_nor_a_running_task() {
    let mut world = World::new();
    world.create_unreported(spec("db", 1, Follow, &["data"]));
    assert!(!world.volume("data").has_data);
    world.set_availability(1, Availability::Drain);
    assert_eq!(world.reason("db"), "its volume data is moving to node-2");
    assert_eq!(world.home("data"), 1);
    world.finish_moves();
    assert_eq!(world.running("db"), [2]);
}

#[test]
fn the_target_needs_the_images_of_running_tasks_and_keeps_them_until_they_arrive() {
    let mut world = database(Follow);
    let mut idle = spec("idle", 1, Follow, &["data"]);
    "idle".clone_into(&mut idle.task.container.image);
    world.create(idle);
    world.update("idle", |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 0 };
    });
    let keeps = |world: &World, node| {
        let mut worker = testing::node(node);
        worker.spec.role = Role::Worker;
        let images = ImagePlan::new(&world.state).roles(&world.state, &worker, &[]);
        images.contains_key("shoal/hello")
    };
    assert!(!keeps(&world, 3));
    request_move(&mut world, "data", 3).unwrap();
    let required = volumes::required_images(&world.state, world.transfers()[0].moving);
    let required: Vec<String> = required.into_iter().map(|fetch| fetch.image).collect();
    assert_eq!(required, ["shoal/hello"]);
    world.transfer();
    assert_eq!((keeps(&world, 2), keeps(&world, 3)), (false, true));
}

#[test]
fn activating_the_node_again_cancels_the_move() {
    let mut world = database(Follow);
    world.set_availability(1, Availability::Drain);
    let outdated = world.transfers().remove(0);
    world.set_availability(1, Availability::Active);
    assert_eq!(
        (world.running("db"), world.state.task_count()),
        (vec![1], 1)
    );
    let (at, changes) = (world.now, vec![outdated.succeeded()]);
    let applied = world.state.apply(Version(1000), &Command { at, changes });
    assert!(matches!(applied, Err(Rejection::VolumeChanged { .. })));
}

#[test]
fn follow_and_stay_wait_for_a_lost_home_until_the_volume_is_released() {
    for policy in [Follow, Stay] {
        let mut world = database(policy);
        assert!(matches!(
            release(&mut world),
            Err(VolumeError::InUse { .. })
        ));
        world.set_state(1, NodeState::Down);
        world.wait(48 * 3600);
        assert_eq!(
            world.reason("db"),
            "its volume data is on node-1, which is down. To start without the data: shoal volume release data"
        );
        world.set_state(1, NodeState::Ready);
        assert_eq!(world.running("db"), [1]);
        world.set_state(1, NodeState::Down);
        release(&mut world).unwrap();
        assert_eq!(world.running("db"), [2]);
    }
}

#[test]
fn a_service_without_a_policy_waits_for_a_lost_home() {
    for is_compose in [false, true] {
        let (mut world, mut db) = (World::current(), unset("db", &["data"]));
        db.extensions.compose = is_compose;
        world.create(db);
        world.set_state(1, NodeState::Down);
        world.wait(3600);
        assert!(world.reason("db").contains("shoal volume release data"));
    }
}

#[test]
fn a_task_waits_for_the_node_of_a_volume_with_a_quota() {
    let (mut world, mut db) = (World::current(), world::unset("db", &["data"]));
    if let shoal_types::spec::MountKind::Volume { driver_options, .. } =
        &mut db.task.container.mounts[0].kind
    {
        driver_options.insert("size".into(), "1G".into());
    }
    world.edit_copy(2, "data", |copy| copy.has_options = true);
    world.create(db);
    assert_eq!(world.running("db"), [2]);
    let home = world.state.node(&node_id(2)).unwrap();
    assert_eq!(
        crate::volumes::pinned::stranded(&world.state, home),
        ["data"]
    );

    world.set_state(2, NodeState::Down);
    world.wait(48 * 3600);
    assert!(world.reason("db").contains("cannot move from node-2"));
    world.set_state(2, NodeState::Ready);
    assert_eq!(world.running("db"), [2]);
}

#[test]
fn the_copy_of_a_released_volume_is_never_overwritten() {
    let mut world = database(Follow);
    world.set_state(1, NodeState::Down);
    release(&mut world).unwrap();
    assert_eq!(world.running("db"), [2]);
    world.set_state(1, NodeState::Ready);
    let refused = request_move(&mut world, "data", 1);
    assert!(matches!(refused, Err(VolumeError::Conflict { .. })));
    request_move(&mut world, "data", 3).unwrap();
    world.finish_moves();
    assert_eq!(volumes::discards(&world.state, world.now), []);
    let later = world.now.after(Duration::from_hours(8 * 24));
    let discards = volumes::discards(&world.state, later);
    assert_eq!((discards.len(), discards[0].node), (1, node_id(2)));
    set_home(&mut world, 1);
    assert_eq!(world.running("db"), [1]);
    assert_eq!(volumes::discards(&world.state, later), []);
}

#[test]
fn stay_waits_on_a_drain_but_moves_by_request() {
    let mut world = database(Stay);
    world.set_availability(1, Availability::Drain);
    assert!(world.reason("db").contains("its policy is stay"));
    request_move(&mut world, "data", 3).unwrap();
    world.finish_moves();
    assert_eq!(world.running("db"), [3]);
}

#[test]
fn a_requested_move_restarts_a_task_whatever_its_restart_policy() {
    let mut world = database(Follow);
    world.update("db", |spec| {
        spec.task.restart.condition = RestartCondition::None;
    });
    request_move(&mut world, "data", 2).unwrap();
    world.finish_moves();
    assert_eq!(world.running("db"), [2]);
}

#[test]
fn after_three_failed_moves_a_task_waits_and_the_move_is_tried_again() {
    let mut world = database(Follow);
    world.set_availability(1, Availability::Drain);
    for _ in 0..2 {
        world.fail_transfers();
        assert_eq!((world.home("data"), world.transfers().len()), (1, 0));
        world.wait(10);
    }
    world.fail_transfers();
    assert!(world.reason("db").contains("it cannot move: disk full"));

    world.wait(20);
    world.finish_moves();
    assert_eq!(world.running("db"), [world.home("data")]);
    assert!(
        world
            .volume("data")
            .supersedes(world.stored(1, "data").unwrap())
    );
}

#[test]
fn a_drain_keeps_the_task_running_after_an_earlier_failure_and_the_loss_of_a_target() {
    let mut world = database(Follow);
    request_move(&mut world, "data", 2).unwrap();
    world.fail_transfers();
    world.set_availability(1, Availability::Drain);
    assert_eq!(world.running("db"), [1]);
    assert_eq!(world.transfers()[0].moving.to, node_id(3));
    world.set_availability(3, Availability::Drain);
    assert_eq!(world.running("db"), [1]);
    world.finish_moves();
    assert_eq!(world.running("db"), [2]);
}

#[test]
fn losing_the_target_in_the_final_pass_restarts_the_task_on_the_source() {
    let mut world = database(Follow);
    request_move(&mut world, "data", 2).unwrap();
    world.transfer();
    world.set_state(2, NodeState::Down);
    assert_eq!(world.running("db"), [1]);
    let failure = world.volume("data").failure.as_ref().unwrap();
    assert_eq!(failure.message, "node node-2 is down");
}

#[test]
fn a_new_constraint_moves_the_volume() {
    let mut world = database(Follow);
    world.update("db", |spec| spec.task.placement.constraints = on_node(3));
    assert_eq!(world.running("db"), [1]);
    world.finish_moves();
    assert_eq!(world.running("db"), [3]);
    assert!(
        world
            .volume("data")
            .supersedes(world.stored(1, "data").unwrap())
    );
}

#[test]
fn a_shared_volume_moves_when_the_constraints_of_all_its_users_have_changed() {
    let mut world = World::new();
    for name in ["app", "sidecar"] {
        let mut user = unset(name, &["data"]);
        user.task.placement.constraints = on_node(1);
        world.create(user);
    }
    world.update("app", |spec| spec.task.placement.constraints = on_node(2));
    assert_eq!(world.running("app"), [1]);
    world.update("sidecar", |spec| {
        spec.task.placement.constraints = on_node(2);
    });
    world.finish_moves();
    assert_eq!([world.running("app"), world.running("sidecar")], [[2], [2]]);
    assert!(
        world
            .volume("data")
            .supersedes(world.stored(1, "data").unwrap())
    );
}

#[test]
fn services_on_different_nodes_may_use_one_name_as_in_swarm() {
    let mut world = World::new();
    for n in 1..=3 {
        let mut member = unset(&format!("etcd{n}"), &["data"]);
        member.task.placement.constraints = on_node(n);
        world.create(member);
    }
    for n in 1..=3 {
        assert_eq!(world.running(&format!("etcd{n}")), [n]);
    }
    assert_eq!(world.transfers(), []);

    world.set_state(1, NodeState::Down);
    world.update("etcd2", |spec| spec.task.force_update += 1);
    assert_eq!((world.running("etcd2"), world.home("data")), (vec![2], 1));
}

#[test]
fn slots_keep_their_volumes_and_a_node_takes_one_move_at_a_time() {
    let mut world = World::new();
    world.create(spec("db", 5, Follow, &["data-{{.Task.Slot}}"]));
    let before = world.running("db");
    world.update("db", |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 2 };
    });
    assert_eq!(world.running("db"), before[..2]);
    world.update("db", |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 5 };
    });
    assert_eq!(world.running("db"), before);
    world.set_availability(1, Availability::Drain);
    let moves = world
        .state
        .volumes()
        .filter_map(|volume| volume.body.moving);
    let mut phases: Vec<MovePhase> = moves.map(|moving| moving.phase).collect();
    phases.sort();
    assert_eq!(phases, [MovePhase::Queued, MovePhase::Copying]);
    world.finish_moves();
    let homes: Vec<u32> = (1..=5).map(|n| world.home(&format!("data-{n}"))).collect();
    assert_eq!(world.running("db"), homes);
    assert!(!homes.contains(&1));
}

#[test]
fn a_service_is_listed_only_while_it_mounts_the_volume() {
    let mut world = database(Follow);
    world.create(spec("backup", 1, Follow, &["data"]));
    let listed =
        |world: &World| crate::volume_services(&world.state, world.state.volume("data").unwrap());
    assert_eq!(listed(&world), ["backup", "db"]);
    world.update("db", |spec| spec.task.container.mounts.clear());
    assert_eq!(listed(&world), ["backup"]);
}

#[test]
fn the_record_outlives_the_service_until_the_volume_is_removed() {
    let mut world = database(Follow);
    let id = world.state.service_named("db").unwrap().id;
    world.commit(vec![Change::RemoveService { id }]);
    world.wait(1);
    assert_eq!(world.home("data"), 1);
    world.store(1, "data", None);
    world.settle();
    assert!(world.state.volume("data").is_none());
}

#[test]
fn with_follow_no_sequence_of_faults_loses_the_data_or_runs_two_tasks() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = database(Follow);
        world.update("db", |spec| spec.update.order = UpdateOrder::StartFirst);
        let claimed = world.volume("data").first_epoch;
        for _ in 0..40 {
            let node = rng.random_range(1..=3);
            match rng.random_range(0..12) {
                0 => world.set_availability(node, Availability::Drain),
                1 => world.set_availability(node, Availability::Active),
                2 => world.set_state(node, NodeState::Down),
                3 | 4 => world.set_state(node, NodeState::Ready),
                5 => world.update("db", |spec| spec.task.force_update += 1),
                6 => drop(request_move(&mut world, "data", node)),
                7 => world.fail_transfers(),
                8 => world.change_leader(),
                9 => world.wait(100),
                _ => _ = world.transfer(),
            }
            let volume = world.volume("data");
            assert_eq!(volume.first_epoch, claimed, "seed {seed}");
            assert_eq!(world.stored(world.home("data"), "data"), Some(volume.epoch));
            let tasks = world.state.tasks();
            let running: Vec<_> = tasks
                .filter(|t| t.status.state == TaskState::Running)
                .collect();
            assert!(running.len() <= 1, "seed {seed}");
            assert!(running.iter().all(|t| t.node == volume.home), "seed {seed}");
        }
        for node in 1..=3 {
            world.set_state(node, NodeState::Ready);
            world.set_availability(node, Availability::Active);
        }
        world.finish_moves();
        assert_eq!(world.running("db"), [world.home("data")], "seed {seed}");
    }
}
