//! Anonymous volumes follow the tasks of their slot.

use shoal_types::{
    TaskState,
    object::NodeState,
    spec::{Availability, ServiceMode, UpdateOrder, VolumePolicy},
};

use super::world::{World, number, spec};

/// Creates the Compose service `app`, whose image declares a volume.
fn create(world: &mut World, replicas: u64, policy: VolumePolicy, named: &[&str]) -> Vec<String> {
    let mut spec = spec("app", replicas, policy, named);
    spec.extensions.compose = true;
    spec.update.order = UpdateOrder::StartFirst;
    world.create(spec);

    let names = volumes(world);
    for (node, name) in world.running("app").into_iter().zip(&names) {
        world.store(node, name, Some(0));
    }
    world.settle();
    names
}

/// Returns the volumes of the running tasks, by slot.
fn volumes(world: &World) -> Vec<String> {
    let tasks = world.state.tasks().filter(|task| task.desired.wants_run());
    let running = tasks.filter(|task| task.status.state == TaskState::Running);
    let mut names: Vec<_> = running.filter_map(|task| task.anonymous_volume()).collect();
    names.sort();
    names
}

fn update(world: &mut World) {
    world.update("app", |spec| spec.task.force_update += 1);
    world.finish_moves();
}

#[test]
fn an_update_keeps_each_replica_with_its_volume() {
    let mut world = World::current();
    let names = create(&mut world, 2, VolumePolicy::Follow, &[]);
    let nodes = world.running("app");
    assert_ne!(nodes[0], nodes[1]);

    update(&mut world);
    assert_eq!((world.running("app"), volumes(&world)), (nodes, names));
}

#[test]
fn an_update_spreads_replicas_together_with_their_volumes() {
    let mut world = World::current();
    world.set_availability(3, Availability::Pause);
    let names = create(&mut world, 3, VolumePolicy::Follow, &[]);
    world.set_availability(3, Availability::Active);

    update(&mut world);
    let mut nodes = world.running("app");
    nodes.sort_unstable();
    assert_eq!((nodes, volumes(&world)), (vec![1, 2, 3], names));
}

#[test]
fn a_drain_moves_the_volume_with_or_without_a_named_one() {
    for named in [&[][..], &["data"]] {
        let mut world = World::current();
        let names = create(&mut world, 1, VolumePolicy::Follow, named);
        let from = world.running("app")[0];

        world.set_availability(from, Availability::Drain);
        world.finish_moves();
        assert_ne!(world.home(&names[0]), from);
        assert_eq!(world.running("app"), [world.home(&names[0])]);
        assert_eq!(volumes(&world), names);
    }
}

#[test]
fn a_replica_leaves_a_lost_node_and_never_returns_to_the_old_data() {
    let mut world = World::current();
    let old = create(&mut world, 3, VolumePolicy::Follow, &[]);
    let lost = world.running("app")[0];

    world.set_state(lost, NodeState::Down);
    let new = volumes(&world);
    assert!(new[0] > old[0] && new[1..] == old[1..], "{new:?}");

    world.store(world.running("app")[0], &new[0], Some(0));
    world.set_state(lost, NodeState::Ready);
    update(&mut world);
    assert_eq!(volumes(&world), new);
}

#[test]
fn a_single_replica_with_the_policy_follow_waits_for_its_node() {
    let mut world = World::current();
    let names = create(&mut world, 1, VolumePolicy::Follow, &[]);
    let home = world.running("app")[0];

    world.set_state(home, NodeState::Down);
    assert!(world.reason("app").contains("shoal volume release"));
    world.set_state(home, NodeState::Ready);
    assert_eq!(volumes(&world), names);
}

#[test]
fn a_single_replica_waits_for_a_removed_node_until_its_volume_is_released() {
    let mut world = World::current();
    let names = create(&mut world, 1, VolumePolicy::default(), &[]);
    let home = world.running("app")[0];

    world.set_state(home, NodeState::Down);
    let id = crate::testing::node_id(home);
    world.commit(vec![shoal_raft_store::Change::RemoveNode { id }]);
    world.wait(600);
    assert!(world.reason("app").contains("was removed"));

    world.commit(crate::volumes::release_volume(&world.state, &names[0]).unwrap());
    world.settle();
    assert_eq!(world.running("app").len(), 1);
}

#[test]
fn the_first_compose_task_goes_to_the_volumes_of_its_predecessor() {
    let mut world = World::current();
    let mut old = spec("app", 1, VolumePolicy::Follow, &[]);
    old.update.order = UpdateOrder::StartFirst;
    world.create(old);
    let task = world.state.tasks().next().unwrap().clone();
    let node = number(task.node.unwrap());
    world.describe(node, |node| {
        node.extensions.task_volumes = [task.service].into();
    });

    world.update("app", |spec| spec.extensions.compose = true);
    update(&mut world);
    assert_eq!(world.running("app"), [node]);
}

#[test]
fn a_task_waits_if_its_node_is_lost_after_only_the_named_volume_has_moved() {
    let mut world = World::current();
    let names = create(&mut world, 1, VolumePolicy::Follow, &["data"]);
    let from = world.running("app")[0];
    world.set_availability(from, Availability::Drain);
    while world.home("data") == from {
        assert!(world.transfer());
    }

    world.set_state(from, NodeState::Down);
    assert!(world.reason("app").contains(&names[0]));
}

#[test]
fn a_restored_manager_does_not_use_a_copy_that_was_sent_away() {
    let mut world = World::current();
    let names = create(&mut world, 1, VolumePolicy::Follow, &[]);
    let from = world.running("app")[0];
    // A node gives its copy the epoch before it sends it.
    let epoch = world.volume(&names[0]).epoch;
    world.edit_copy(from, &names[0], |copy| {
        (copy.epoch, copy.was_sent) = (epoch, true);
    });

    world.set_availability(from, Availability::Drain);
    assert!(world.reason("app").contains("has not reported it yet"));
}

#[test]
fn project_files_allow_start_first_and_still_follow_their_task() {
    let mut world = World::current();
    let names = create(&mut world, 1, VolumePolicy::Follow, &[]);
    let home = world.running("app")[0];
    let order = |world: &World| {
        crate::orchestrate::update_order(&world.state, world.state.service_named("app").unwrap())
    };
    assert_eq!(order(&world), UpdateOrder::StopFirst);

    world.edit_copy(home, &names[0], |copy| copy.allows_overlap = true);
    assert_eq!(order(&world), UpdateOrder::StartFirst);

    world.set_availability(home, Availability::Drain);
    world.finish_moves();
    assert_ne!(world.running("app"), [home]);
    assert_eq!(volumes(&world), names);
}

#[test]
fn a_drain_moves_the_volume_of_a_stopped_service() {
    for named in [&[][..], &["data"]] {
        let mut world = World::current();
        let names = create(&mut world, 1, VolumePolicy::Follow, named);
        let from = world.running("app")[0];
        world.update("app", |spec| {
            spec.mode = ServiceMode::Replicated { replicas: 0 }
        });
        assert_eq!(
            crate::volume_services(&world.state, world.state.volume(&names[0]).unwrap()),
            ["app"]
        );

        world.set_availability(from, Availability::Drain);
        world.finish_moves();
        world.set_state(from, NodeState::Down);
        world.update("app", |spec| {
            spec.mode = ServiceMode::Replicated { replicas: 1 }
        });
        world.finish_moves();
        assert_eq!(volumes(&world), names);
    }
}

#[test]
fn a_single_replica_waits_for_its_anonymous_data_after_its_named_volume_was_given_up() {
    for is_removed in [false, true] {
        let mut world = World::current();
        let names = create(&mut world, 1, VolumePolicy::Follow, &["data"]);
        let home = world.running("app")[0];
        world.set_state(home, NodeState::Down);
        if is_removed {
            let id = crate::testing::node_id(home);
            world.commit(vec![shoal_raft_store::Change::RemoveNode { id }]);
        }

        world.commit(crate::volumes::release_volume(&world.state, "data").unwrap());
        world.wait(600);
        assert!(world.reason("app").contains(&names[0]), "{is_removed}");

        world.commit(crate::volumes::release_volume(&world.state, &names[0]).unwrap());
        world.settle();
        assert_eq!(world.running("app").len(), 1);
    }
}

#[test]
fn a_single_replica_does_not_wait_for_its_caches() {
    for named in [&[][..], &["data"]] {
        let mut world = World::current();
        let names = create(&mut world, 1, VolumePolicy::Follow, named);
        let home = world.running("app")[0];
        world.edit_copy(home, &names[0], |copy| copy.has_only_caches = true);
        world.set_state(home, NodeState::Down);

        // The task waits for its named volume until after the node's report is gone.
        for name in named {
            let id = crate::testing::node_id(home);
            world.commit(vec![shoal_raft_store::Change::RemoveNode { id }]);
            world.commit(crate::volumes::release_volume(&world.state, name).unwrap());
            world.wait(600);
        }
        assert!(matches!(world.running("app")[..], [node] if node != home));
    }
}
