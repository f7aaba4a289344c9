//! The problems of protected volumes and of backups.

use std::time::Duration;

use shoal_raft_store::Change;
use shoal_types::{
    Id, Slot, TaskState,
    object::{
        BackupConfig, BackupFailure, BackupRecord, BackupSettings, BackupState, FailoverRecord,
        FaultKind, NodeFault, NodeState, ReplicaState, Replication, Volume, VolumeCopy,
        VolumeState,
    },
    spec::{Mount, MountKind, Protect},
    wire::VolumeUsage,
};

use super::world::World;
use crate::{
    ReplicaProgress,
    testing::{self, node_id},
};

/// Returns a cluster whose volume `data` has its home on node 1, and a current replica on node 2.
fn protected(edit: impl FnOnce(&mut Replication)) -> World {
    let mut world = World::new(0, |spec| {
        spec.task.container.mounts.push(Mount {
            kind: MountKind::Volume {
                name: "data".to_owned(),
                no_copy: false,
                labels: [(Protect::LABEL.to_owned(), "true".to_owned())].into(),
                driver_options: [].into(),
                subpath: String::new(),
            },
            target: "/data".into(),
            read_only: false,
        });
    });
    describe_home(&mut world, true, &[]);

    let mut replication = Replication {
        epoch: 5,
        replicas: [(node_id(2), ReplicaState::Eligible)].into(),
        ..Replication::default()
    };
    edit(&mut replication);

    let users = [("web".to_owned(), Slot(1))].into();
    let body = VolumeState::new(Some(node_id(1)), 5, users, world.now);
    let mut volume = Volume::new(Id::from_random([7; 17]), "data", body);
    volume.body.has_data = true;
    volume.extensions.protect = Some(Box::default());
    volume.extensions.replication = Some(Box::new(replication));
    world.apply(Change::create_named(volume));
    set_lag(&mut world, Some(8));
    world
}

fn describe_home(world: &mut World, is_image: bool, missing: &[&str]) {
    let (id, mut description) = (node_id(1), Box::new(testing::node(1).description));
    let copy = VolumeCopy {
        epoch: 5,
        is_image,
        ..VolumeCopy::default()
    };
    description.extensions.volumes = [("data".to_owned(), copy)].into();
    description.extensions.missing_programs = missing.iter().map(|&name| name.into()).collect();
    world.apply(Change::SetNodeDescription { id, description });
}

fn enable_backups(world: &mut World) {
    let settings = BackupSettings {
        target: Default::default(),
        key: Default::default(),
        keep: Default::default(),
        is_enabled: true,
    };
    let config = BackupConfig::new(Id::from_random([9; 17]), "backups", settings);
    world.apply(Change::create_named(config));
}

fn set_lag(world: &mut World, seconds: Option<u64>) {
    let progress = ReplicaProgress {
        node: node_id(2),
        lag: seconds.map(Duration::from_secs),
        sent_bytes: 0,
        error: None,
    };
    world.usage.replicas = [("data".to_owned(), vec![progress])].into();
}

#[test]
fn a_long_or_unknown_lag_is_a_problem() {
    let mut world = protected(|_| {});
    world.wait(60);
    world.assert_healthy();

    set_lag(&mut world, None);
    world.assert_healthy();
    world.wait(30);
    assert_eq!(world.keys(), ["replica_lagging/data"]);

    set_lag(&mut world, Some(61));
    assert!(world.only().contains("on node-2 is 61 seconds behind"));
    assert_eq!(world.problems()[0].stack, "shop");
}

#[test]
fn a_current_replica_reports_a_lasting_error() {
    let mut world = protected(|_| {});
    let progress = &mut world.usage.replicas.get_mut("data").unwrap()[0];
    progress.error = Some("failed to fetch image db".to_owned());

    world.wait(30);

    assert!(world.only().contains("failed to fetch image db"));
}

#[test]
fn missing_replicas_and_unconverted_directories_are_problems() {
    let mut world = protected(|replication| replication.replicas.clear());
    world.wait(30);
    assert!(world.only().contains("has 1 of 2 copies"));

    let mut world = protected(|_| {});
    world.task(1, TaskState::Running, "");
    describe_home(&mut world, false, &[]);
    world.wait(30);
    assert!(world.only().contains("it is still a directory"));
}

#[test]
fn a_lost_home_names_the_failover_and_its_loss() {
    let mut world = protected(|_| {});
    world.set_node(1, NodeState::Down);
    world.task(1, TaskState::Pending, "");
    world.wait(5);

    let problem = world.problems().remove(1);
    let advice = "\"shoal volume failover data\" continues with the replica on node-2, \
                  and loses any writes of the last 8 seconds. For all of its volumes and a new \
                  server: shoal node replace node-1 USER@HOST";
    assert!(problem.message.ends_with(advice), "{problem:?}");
    assert_eq!(problem.command, "shoal volume ls --cluster");
}

#[test]
fn a_home_that_cannot_write_names_the_failover() {
    let (mut world, id) = (protected(|_| {}), node_id(1));
    let mut description = Box::new(world.state.node(&id).unwrap().description.clone());
    let (kind, message) = (FaultKind::Stalled, String::new());
    description.extensions.faults = vec![NodeFault { kind, message }];
    world.apply(Change::SetNodeDescription { id, description });

    assert_eq!(world.keys(), ["node_sick/node-1", "volume_damaged/data"]);
    let message = world.problems().remove(1).message;
    assert!(message.contains("shoal volume failover --force data"));
}

#[test]
fn a_failover_is_listed_while_writes_are_abandoned() {
    for (role, count) in [(ReplicaState::Diverged, 1), (ReplicaState::Retired, 0)] {
        let mut world = protected(|replication| {
            replication.replicas.insert(node_id(3), role);
            replication.last_failover = Some(FailoverRecord {
                from: node_id(3),
                to: node_id(1),
                at: replication.verified_at,
                data_at: replication.verified_at,
                is_automatic: true,
            });
        });
        if role == ReplicaState::Diverged {
            let mut description = Box::new(testing::node(3).description);
            let copy = VolumeCopy {
                epoch: 4,
                ..VolumeCopy::default()
            };
            description.extensions.volumes = [("data".to_owned(), copy)].into();
            let id = node_id(3);
            world.apply(Change::SetNodeDescription { id, description });
        }

        world.wait(30);
        assert_eq!(world.keys(), vec!["volume_failed_over/data"; count]);
    }
}

#[test]
fn full_and_damaged_images_are_problems() {
    let mut world = protected(|_| {});
    let usage = VolumeUsage {
        growth_error: Some("the disk is full".to_owned()),
        damage: Some("it is read-only".to_owned()),
        ..VolumeUsage::default()
    };

    world.usage.set_volume("data", Some(usage));

    assert_eq!(
        world.keys(),
        ["volume_damaged/data", "volume_space_low/data"]
    );
    assert!(
        world.problems()[0]
            .message
            .contains("failover --force data")
    );
}

#[test]
fn backup_problems_appear_only_with_a_target() {
    let mut world = protected(|_| {});
    describe_home(&mut world, true, &["restic"]);
    let failed = BackupState {
        failure: Some(BackupFailure {
            at: world.now,
            attempts: 1,
            message: "connection refused".to_owned(),
        }),
        damage: Some("a pack is truncated".to_owned()),
        ..BackupState::default()
    };
    let record = BackupRecord::new(Id::from_random([8; 17]), "data", failed);
    world.apply(Change::create_named(record));
    world.assert_healthy();

    enable_backups(&mut world);

    let expected = [
        "backup_damaged/data",
        "backup_missing/data",
        "program_missing/node-1",
    ];
    assert_eq!(world.keys(), expected);
    assert!(world.problems()[1].message.ends_with("connection refused"));
}

#[test]
fn a_long_pause_is_reported_until_a_copy_ends_with_a_short_one() {
    let mut world = protected(|_| {});
    let body = VolumeState {
        has_data: true,
        ..VolumeState::new(
            Some(node_id(1)),
            5,
            [("web".to_owned(), Slot(1))].into(),
            world.now,
        )
    };
    world.apply(Change::create_named(Volume::new(
        Id::from_random([6; 17]),
        "plain",
        body,
    )));
    enable_backups(&mut world);

    for (seconds, is_over, is_reported) in [
        (9, true, false),
        (12, false, true),
        (1, false, true),
        (1, true, false),
    ] {
        world
            .usage
            .note_pause(&["plain".to_owned()], Duration::from_secs(seconds), is_over);
        let is_found = world
            .keys()
            .iter()
            .any(|key| key == "backup_pause_long/plain");
        assert_eq!(is_found, is_reported, "{seconds}s");
    }
}

#[test]
fn data_is_listed_until_backups_are_configured_or_declined() {
    let is_listed = |world: &mut World| world.keys().iter().any(|key| key == "backups_unset/swarm");
    let mut empty = World::new(0, |_| {});
    empty.decline_backups(false);
    assert!(!is_listed(&mut empty));

    let mut world = protected(|_| {});
    assert!(!is_listed(&mut world));
    world.decline_backups(false);
    assert!(is_listed(&mut world));
    enable_backups(&mut world);
    assert!(!is_listed(&mut world));
}
