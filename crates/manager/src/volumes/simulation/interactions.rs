//! Failovers that meet damage, shutdowns and restored managers.

use std::time::Duration;

use shoal_raft_store::Change;
use shoal_types::{
    object::ReplicaState,
    wire::{LeaseAction, LeaseRequest, LeasedVolume},
};

use super::{
    disk::Live,
    scenarios::{FOREVER, cluster},
    world::World,
};
use crate::{
    testing::node_id,
    volumes::replicas::{lease::replicated_volumes, request::FailoverRequest},
};

#[test]
fn a_forced_failover_repairs_the_damaged_former_home() {
    let (mut world, home, replica) = cluster("manual");
    world.skipped = Duration::from_hours(8 * 24);
    world.run(20);
    world.host(home).disk.image("log").is_damaged = true;

    let request = FailoverRequest {
        name: "data".to_owned(),
        is_forced: true,
        ..FailoverRequest::default()
    };
    world.leader.replicator.request_failover(request).unwrap();
    world.run(40);

    assert_eq!(world.home(), replica);
    assert!(!world.host(home).disk.image("log").is_damaged);
}

/// Has all nodes report that they have seen the cluster's `epoch`.
fn report_epoch(world: &mut World, epoch: u64) {
    for id in (1..=4).map(node_id) {
        let mut description = Box::new(world.state.node(&id).unwrap().description.clone());
        description.extensions.cluster_epoch = epoch;
        assert!(world.commit(vec![Change::SetNodeDescription { id, description }]));
    }
}

#[test]
fn restored_managers_start_no_writer_until_all_nodes_report() {
    for (failover, reboots, keeps_writing) in [
        ("manual", false, true),
        ("manual", true, false),
        ("auto", false, false),
    ] {
        let (mut world, home, replica) = cluster(failover);
        world.host(replica).silent_until = FOREVER;
        world.force_new_cluster();
        if reboots {
            world.host(home).power_off(0);
        }

        world.run(40);
        assert!(replicated_volumes(&world.state, home)["data"].is_held);
        assert_eq!(world.last_write() == world.tick, keeps_writing);

        world.host(replica).silent_until = 0;
        world.run(20);
        assert!(world.is_healthy());

        // A node that joins later has not reported either.
        report_epoch(&mut world, 0);
        assert!(!replicated_volumes(&world.state, home)["data"].is_held);
    }
}

#[test]
fn each_shutdown_without_a_lease_gets_its_own_round() {
    let (mut world, home, replica) = cluster("manual");
    let is_flushed = |world: &mut World, lease| {
        let (name, epoch, now) = ("data".to_owned(), world.volume().body.epoch, world.now());
        let request = LeaseRequest {
            serial: 0,
            action: LeaseAction::Flush,
            volumes: vec![LeasedVolume { name, epoch, lease }],
        };
        let replicator = &mut world.leader.replicator;
        replicator.request_lease(home, &request, now.steady);
        !replicator
            .grant(&world.state, home, &request, now)
            .is_empty()
    };

    for shutdown in [1, 2] {
        assert!(!is_flushed(&mut world, shutdown));
        world.run(4);
        assert!(is_flushed(&mut world, shutdown));
    }

    world.host(replica).power_off(FOREVER);
    world.run(10);
    assert!(is_flushed(&mut world, 3));
    world.run(70);
    assert_eq!(world.record().replicas[&replica], ReplicaState::Behind);
}

#[test]
fn an_unknown_promotion_stops_the_recorded_home() {
    let (mut world, _, replica) = cluster("manual");
    let epoch = world.volume().body.epoch + 5000;
    world.host(replica).disk.image("data").live = Some(Live::new(epoch, 0));

    world.run(20);
    assert!(world.hosts.values().all(|host| host.tasks.is_empty()));
}

#[test]
fn restored_managers_keep_a_copy_whose_last_round_never_arrived() {
    let (mut world, home, replica) = cluster("manual");
    let epoch = world.volume().body.epoch;
    world
        .host(home)
        .disk
        .image("data")
        .live
        .as_mut()
        .unwrap()
        .mark_sent();
    world.host(replica).disk.image("data").live = Some(Live {
        has_task_data: true,
        ..Live::new(epoch + 5000, 0)
    });

    world.report_volumes(home);
    world.report_volumes(replica);
    world.plan();
    assert_eq!(world.home(), replica);
    assert!(!world.volume().body.supersedes(epoch));
}
