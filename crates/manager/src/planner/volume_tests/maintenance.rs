//! Drains, reboots and restored managers.

use shoal_raft_store::Change;
use shoal_types::{
    object::NodeState,
    spec::{
        Availability, ServiceMode, UpdateOrder,
        VolumePolicy::{self, Follow},
    },
    wire::Farewell,
};

use super::{
    set_home,
    world::{World, spec},
};
use crate::{liveness, testing::node_id};

/// Returns clusters whose service `db` runs on node 1, without and with a group.
fn databases(policy: VolumePolicy) -> [World; 2] {
    [false, true].map(|compose| {
        let (mut world, mut db) = (World::current(), spec("db", 1, policy, &["data"]));
        db.extensions.compose = compose;
        world.create(db);
        assert_eq!(world.running("db"), [1]);
        world
    })
}

fn shut_down(world: &mut World, node: u32) {
    let id = node_id(node);
    let mut status = world.state.node(&id).unwrap().status.clone();
    (status.state, status.since) = (NodeState::Down, world.now);
    status.message = liveness::message(status.state, Some(Farewell::Shutdown)).into();
    world.commit(vec![Change::SetNodeStatus { id, status }]);
    world.settle();
}

#[test]
fn a_drain_stops_start_first_replicas_for_the_move() {
    for mut world in databases(Follow) {
        let mut web = spec("web", 2, Follow, &["data"]);
        web.update.order = UpdateOrder::StartFirst;
        world.create(web);

        world.set_availability(1, Availability::Drain);
        world.finish_moves();
        assert_eq!([world.running("db"), world.running("web")].concat(), [2; 3]);
    }
}

#[test]
fn a_move_replaces_the_empty_copy_of_a_global_reader() {
    for mut world in databases(Follow) {
        let mut backup = spec("backup", 1, Follow, &["data"]);
        backup.mode = ServiceMode::Global;
        backup.task.container.mounts[0].read_only = true;
        world.create(backup);
        for node in [2, 3] {
            world.edit_copy(node, "data", |copy| copy.is_empty = true);
        }

        world.set_availability(1, Availability::Drain);
        world.transfer();
        assert_eq!(world.running("backup"), [3]);
        world.finish_moves();
        assert_eq!(
            (world.running("db"), world.running("backup")),
            (vec![2], vec![2, 3])
        );
    }
}

#[test]
fn a_task_waits_without_a_limit_for_a_home_that_was_shut_down() {
    for mut world in databases(Follow) {
        shut_down(&mut world, 1);
        world.wait(3600);
        assert!(world.reason("db").contains("node-1, which is down"));
        world.set_state(1, NodeState::Ready);
        assert_eq!(world.running("db"), [1]);
    }
}

#[test]
fn restored_managers_wait_for_the_target_of_an_unknown_move() {
    for mut world in databases(Follow) {
        let epoch = world.volume("data").epoch;
        world.edit_copy(1, "data", |copy| copy.was_sent = true);
        world.settle();
        assert!(world.reason("db").contains("has moved"));

        // A later move to node 2 failed after that node had installed its copy.
        world.store(2, "data", Some(epoch + 2));
        world.settle();
        assert!(world.reason("db").contains("failed move"));

        world.store(3, "data", Some(epoch + 1));
        world.edit_copy(3, "data", |copy| copy.has_task_data = true);
        world.settle();
        assert_eq!(world.running("db"), [3]);
        assert!(world.volume("data").supersedes(epoch));
    }
}

#[test]
fn a_user_can_select_the_copy_that_an_unknown_move_left() {
    for mut world in databases(Follow) {
        world.edit_copy(1, "data", |copy| copy.was_sent = true);
        world.settle();
        set_home(&mut world, 1);
        assert_eq!(world.running("db"), [1]);
    }
}

fn mark_restored(world: &mut World) {
    let mut cluster = Box::new((**world.state.cluster().unwrap()).clone());
    cluster.epoch += 1;
    let version = cluster.meta.version;
    world.commit(vec![Change::UpdateCluster { version, cluster }]);
}

#[test]
fn restored_managers_finish_a_move_that_ended_after_their_backup() {
    for mut world in databases(Follow) {
        super::request_move(&mut world, "data", 3).unwrap();
        let epoch = world.volume("data").last_epoch;
        mark_restored(&mut world);
        world.edit_copy(1, "data", |copy| copy.was_sent = true);
        world.settle();
        assert!(world.running("db").is_empty());

        world.edit_copy(3, "data", |copy| {
            (copy.epoch, copy.has_task_data) = (epoch, true);
        });
        world.settle();
        assert_eq!(world.running("db"), [3]);
    }
}

#[test]
fn managers_restored_to_the_last_pass_of_a_move_wait_for_its_target() {
    for has_arrived in [true, false] {
        for mut world in databases(Follow) {
            super::request_move(&mut world, "data", 3).unwrap();
            world.transfer();
            let epoch = world.volume("data").last_epoch;
            world.edit_copy(1, "data", |copy| copy.was_sent = true);

            mark_restored(&mut world);
            world.fail_transfers();
            assert!(world.running("db").is_empty());

            if has_arrived {
                world.edit_copy(3, "data", |copy| {
                    (copy.epoch, copy.has_task_data) = (epoch, true);
                });
            }
            world.describe(3, |node| node.extensions.cluster_epoch = 1);
            world.settle();
            assert_eq!(world.running("db"), [if has_arrived { 3 } else { 1 }]);
        }
    }
}

#[test]
fn restored_managers_do_not_choose_between_two_used_copies() {
    for mut world in databases(Follow) {
        mark_restored(&mut world);
        world.store(3, "data", Some(world.volume("data").epoch + 5000));
        world.settle();
        assert!(world.reason("db").contains("newer copy on node-3"));

        set_home(&mut world, 1);
        assert_eq!(world.running("db"), [1]);
    }
}

#[test]
fn a_newer_replica_reveals_a_failover_to_restored_managers() {
    for mut world in databases(Follow) {
        mark_restored(&mut world);
        let replica = shoal_types::wire::ReplicaCopy {
            epoch: world.volume("data").epoch + 5000,
            diverged: Vec::new(),
            damaged: None,
        };
        world.describe(3, |node| {
            node.extensions.replicas.insert("data".to_owned(), replica);
        });
        world.settle();
        assert!(world.reason("db").contains("newer replica on node-3"));

        set_home(&mut world, 1);
        assert_eq!(world.running("db"), [1]);
    }
}
