//! Single faults with known results.

use std::time::Duration;

use shoal_raft_store::{Change, VolumeChange};
use shoal_types::{
    NodeId,
    object::ReplicaState,
    spec::{Availability, MountKind},
    wire::LeaseAction,
};

use super::{
    disk::Live,
    project::{FILES, spec, unprotected_spec},
    world::World,
};
use crate::volumes::{
    lifecycle::Action,
    protection::notes::protection_notes,
    replicas::{
        request::{FailoverError, FailoverPlan, FailoverRequest},
        unit::{failover_obstacle, has_successor},
    },
};

const NAMES: &[&str] = &["data", "log"];
pub(super) const FOREVER: u32 = u32::MAX;

/// Returns a healthy cluster with its home and its replica.
pub(super) fn cluster(failover: &str) -> (World, NodeId, NodeId) {
    let world = World::new(1, NAMES, spec(NAMES, 2, failover));
    assert!(world.is_healthy(), "{:?}", world.volume());
    let (home, replica) = (
        world.home(),
        *world.record().replicas.keys().next().unwrap(),
    );
    (world, home, replica)
}

fn fail_over(world: &mut World, from: NodeId) -> Result<FailoverPlan, FailoverError> {
    world.leader.replicator.request_failover(FailoverRequest {
        name: "data".to_owned(),
        from: Some(from),
        ..FailoverRequest::default()
    })?;
    world.run(10);
    world.answer.take().unwrap()
}

#[test]
fn an_isolated_home_is_replaced_after_its_lease() {
    let (mut world, home, replica) = cluster("auto");
    world.host(home).silent_until = world.tick + 60;

    world.run(28);
    assert_eq!(world.home(), home);
    world.run(14);
    assert_eq!((world.home(), world.last_write()), (replica, world.tick));

    world.run(40);
    assert!(world.is_healthy());
    let disk = &mut world.host(home).disk;
    assert_eq!(
        (disk.full_copies, disk.image("data").diverged.len()),
        (0, 1)
    );
}

#[test]
fn a_new_leader_waits_for_a_whole_lease() {
    let (mut world, home, replica) = cluster("auto");
    world.host(home).power_off(FOREVER);
    world.run(25);
    world.change_leader(0);

    world.run(29);
    assert_eq!(world.home(), home);
    world.run(5);
    assert_eq!(world.home(), replica);
}

#[test]
fn only_a_user_promotes_a_lagging_replica() {
    let (mut world, home, replica) = cluster("auto");
    world.host(replica).full_until = FOREVER;
    world.run(30);
    world.host(home).power_off(FOREVER);
    world.run(100);
    assert_eq!(world.home(), home);

    assert_eq!(fail_over(&mut world, home).unwrap().volumes, NAMES);
    assert_eq!((world.home(), world.last_write()), (replica, world.tick));
    assert_eq!(fail_over(&mut world, home), Err(FailoverError::Changed));
}

#[test]
fn a_stopped_daemon_keeps_its_tasks_reachable() {
    let (mut world, home, _) = cluster("auto");
    world.host(home).stopping = Some(LeaseAction::Suspend);

    world.run(48);
    assert_eq!((world.home(), world.last_write()), (home, world.tick));
    assert!(!world.record().is_armed);
    world.run(20);
    assert!(world.record().is_armed);
}

#[test]
fn a_shutdown_sends_all_writes_to_the_replica() {
    let (mut world, home, replica) = cluster("auto");
    world.host(home).stopping = Some(LeaseAction::Flush);

    world.run(45);
    assert!(world.host(home).is_flushed);
    assert_eq!((world.home(), world.last_write()), (replica, world.tick));
}

#[test]
fn a_drain_swaps_the_home_with_its_replica() {
    let (mut world, id, replica) = cluster("manual");
    world.set_availability(id, Availability::Drain);

    world.run(60);
    assert_eq!(
        (world.home(), world.host(replica).disk.full_copies),
        (replica, 2)
    );
    assert!(world.is_healthy() && !world.record().replicas.contains_key(&id));
    assert_eq!(world.host(id).disk.image("data").diverged.len(), 0);
}

#[test]
fn a_move_to_a_full_disk_keeps_the_home() {
    let (mut world, home, replica) = cluster("manual");
    world.host(replica).full_until = FOREVER;
    assert!(world.request("data", Action::Move, replica));

    world.run(30);
    assert_eq!(
        world.volume().body.failure.as_ref().unwrap().message,
        "disk full"
    );
    assert_eq!((world.home(), world.last_write()), (home, world.tick));
}

#[test]
fn a_lost_replica_is_replaced_after_ten_minutes() {
    let (mut world, _, replica) = cluster("manual");
    world.host(replica).silent_until = world.tick + 650;

    world.run(590);
    assert_eq!(
        world.record().replicas,
        [(replica, ReplicaState::Behind)].into()
    );
    world.run(80);
    assert!(world.is_healthy());
    assert!(world.host(replica).disk.image("data").snapshots.is_empty());
}

#[test]
fn the_weekly_comparison_repairs_a_damaged_replica() {
    let (mut world, _, replica) = cluster("auto");
    world.host(replica).disk.image("log").is_damaged = true;
    world.run(30);
    assert!(world.host(replica).disk.image("log").is_damaged);

    world.skipped = Duration::from_hours(7 * 24);
    world.run(30);
    assert!(world.is_healthy());
    let disk = &mut world.host(replica).disk;
    assert_eq!((disk.full_copies, disk.image("log").is_damaged), (4, false));
}

#[test]
fn a_task_with_net_admin_never_fails_over_automatically() {
    let (mut world, home, _) = cluster("auto");
    let mut service = spec(NAMES, 2, "auto");
    service
        .task
        .container
        .cap_add
        .push("CAP_NET_ADMIN".to_owned());
    world.deploy(service);
    world.run(10);
    let obstacle = failover_obstacle(&world.state, world.volume());
    assert_eq!(obstacle.unwrap(), "service db has the capability NET_ADMIN");

    world.host(home).silent_until = FOREVER;
    world.run(100);
    assert_eq!((world.home(), world.last_write()), (home, world.tick));
}

#[test]
fn one_copy_removes_the_replicas_and_their_snapshots() {
    let (mut world, ..) = cluster("auto");
    world.deploy(spec(NAMES, 1, "manual"));

    world.run(40);
    assert_eq!(world.volume().extensions.replication, None);
    let mut images = world
        .hosts
        .values()
        .flat_map(|host| host.disk.images.values());
    assert!(images.all(|image| image.snapshots.is_empty()));
    assert_eq!(world.last_write(), world.tick);
}

#[test]
fn replicas_outlive_a_loss_but_not_a_removal() {
    let (mut world, home, replica) = cluster("manual");
    let mut service = spec(NAMES, 2, "manual");
    service.mode = shoal_types::spec::ServiceMode::Replicated { replicas: 0 };
    service.task.container.mounts.clear();
    world.deploy(service);
    world.run(10);

    world.host(home).disk.images.clear();
    world.host(home).disk.image("log").was_removed = true;
    world.run(30);
    assert!(world.state.volume("log").is_none());
    assert!(world.host(replica).disk.image("log").snapshots.is_empty());
    assert!(!world.host(replica).disk.image("data").snapshots.is_empty());
}

#[test]
fn a_writable_nfs_mount_rules_out_automatic_failover() {
    let mut service = spec(NAMES, 2, "auto");
    if let MountKind::Volume {
        labels,
        driver_options,
        ..
    } = &mut service.task.container.mounts[1].kind
    {
        labels.clear();
        driver_options.insert("type".to_owned(), "nfs".to_owned());
    }

    let world = World::new(1, &["data"], service);
    assert_eq!(world.record().lease, None);
    assert!(
        failover_obstacle(&world.state, world.volume())
            .unwrap()
            .contains("mount options")
    );
}

#[test]
fn a_chosen_home_waits_for_the_former_lease() {
    let mut world = World::new(1, &["data"], spec(&["data"], 2, "auto"));
    let (former, home) = (
        world.home(),
        *world.record().replicas.keys().next().unwrap(),
    );
    world.host(former).silent_until = FOREVER;
    world.run(8);

    // A restore has installed other data on the replica's node.
    let (id, previous) = (world.volume().id, world.volume().body.epoch);
    let epoch = previous + 1;
    world.host(home).disk.image("data").live = Some(Live::new(epoch, 0));
    world.ledger("data").allowed_loss = u32::MAX;
    let name = "data".to_owned();
    let claim = VolumeChange::Claim {
        id,
        name,
        previous: Some(previous),
        epoch,
        home,
        user: None,
    };
    assert!(world.commit(vec![Change::Volume(claim)]));

    world.run(25);
    assert!(world.host(home).tasks.is_empty());
    world.run(15);
    assert_eq!(world.last_write(), world.tick);
}

#[test]
fn a_home_lost_just_after_an_election_is_replaced() {
    for delay in 0..8 {
        let (mut world, home, replica) = cluster("auto");
        world.change_leader(0);
        world.run(delay);
        world.host(home).power_off(FOREVER);

        world.run(40);
        assert_eq!(world.home(), replica, "after {delay} seconds");
    }
}

#[test]
fn losing_the_leader_with_the_replica_interrupts_no_write() {
    let (mut world, _, replica) = cluster("auto");
    world.host(replica).power_off(FOREVER);
    world.change_leader(5);

    for _ in 0..40 {
        world.run(1);
        assert_eq!(world.last_write(), world.tick);
    }
}

#[test]
fn a_replica_on_a_paused_node_is_no_successor() {
    let (mut world, _, id) = cluster("auto");
    assert!(has_successor(&world.state, world.volume()));

    world.set_availability(id, Availability::Pause);
    assert!(!has_successor(&world.state, world.volume()));
}

#[test]
fn the_plan_knows_the_unprotected_volumes_of_a_group() {
    let (mut world, ..) = cluster("auto");
    world.edit_service("db", |spec| spec.extensions.compose = true);
    let mut web = unprotected_spec("web", FILES);
    web.extensions.compose = true;
    web.extensions.group_with.extend(["db".to_owned()]);
    world.deploy(web);

    let names = ["db", "web"].map(str::to_owned);
    let groups = crate::DryRun::new(&world.state).groups(&names);
    let plan = protection_notes(&world.state, &names, &groups).join("\n");
    assert!(
        plan.contains("no automatic failover: its tasks also use the volume files"),
        "{plan}"
    );
    world.run(10);
    world.assert_promise_is_kept();
}

/// The world itself checks in each step that only one home can write.
#[test]
fn the_longest_election_timeout_neither_breaks_a_fence_nor_closes_one() {
    // The election and the agents' new sessions follow the timeout.
    let longest = u32::try_from(
        shoal_raft_store::RaftTuning::default()
            .election_limit
            .as_secs(),
    )
    .unwrap()
        + 3;

    for start in (0..36).step_by(3) {
        let (mut world, home, replica) = cluster("auto");
        world.run(start);
        world.change_leader(longest);
        for _ in 0..30 {
            world.run(1);
            assert_eq!((world.home(), world.last_write()), (home, world.tick));
        }

        world.host(home).silent_until = FOREVER;
        world.run(start);
        world.change_leader(longest);
        world.run(60);
        assert_eq!(
            (world.home(), world.last_write()),
            (replica, world.tick),
            "{start}"
        );
    }
}
