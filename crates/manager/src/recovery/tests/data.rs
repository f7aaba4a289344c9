use std::sync::Arc;

use shoal_raft_store::{Change, State, StoredObject};
use shoal_types::{
    Id, Timestamp, Version,
    object::{File, Point, PointSource, Secret, SnapshotId, VolumeCopy, kind},
    spec::{STACK_LABEL, ServiceMode},
    wire::backup::Backup,
};

use super::{apply, backup, lost_cluster};
use crate::{
    recovery::{
        RecoveredVolume,
        projects::Project,
        sources::{Choice, Listings, RecoverySource},
        survivors::{Rounds, Search},
        warnings,
    },
    testing::{node, node_id, service_id, service_spec},
};

const MILLISECOND: i64 = 1_000_000;

/// Node 2 was the home of `data`, with epoch 7. Node 5 was not in the lost cluster.
fn server(number: u32, copy: Option<VolumeCopy>) -> State {
    let mut node = node(number);
    node.description
        .extensions
        .volumes
        .extend(copy.map(|copy| ("data".to_owned(), copy)));
    State::restore(
        Version(1),
        [StoredObject::Node((None, Some(Arc::new(node))))],
    )
}

fn used(epoch: u64) -> VolumeCopy {
    VolumeCopy {
        epoch,
        has_task_data: true,
        ..VolumeCopy::default()
    }
}

fn replica(epoch: u64, sequence: u64) -> Rounds {
    [(
        (node_id(1), "data".to_owned()),
        vec![SnapshotId { epoch, sequence }],
    )]
    .into()
}

fn survives(state: &State, rounds: &Rounds, backup_epoch: u64) -> bool {
    let lost = &lost_cluster();
    let backup = Backup {
        files: 1,
        ..backup(1, backup_epoch, 20 * MILLISECOND)
    };
    let choice = Choice {
        lost,
        listings: &[("data".to_owned(), Ok(vec![backup]))].into(),
        at: None,
        search: Some(Search {
            lost,
            state,
            rounds,
        }),
    };
    matches!(choice.sources(&[])["data"], Ok(RecoverySource::Survivor(_)))
}

#[test]
fn a_surviving_home_is_kept_unless_a_backup_is_newer() {
    for (case, number, copy, backup_epoch, expected) in [
        ("the home", 2, used(7), 7, true),
        ("a renamed home", 5, used(7), 7, true),
        ("a later move", 1, used(8), 7, true),
        ("a former home", 2, used(7), 8, false),
        ("an earlier claim", 2, used(6), 6, false),
        ("a drill", 5, used(9), 7, false),
        (
            "a failed move",
            1,
            VolumeCopy {
                has_task_data: false,
                ..used(8)
            },
            7,
            false,
        ),
        (
            "an empty copy",
            2,
            VolumeCopy {
                is_empty: true,
                ..used(7)
            },
            7,
            false,
        ),
    ] {
        assert_eq!(
            survives(&server(number, Some(copy)), &Rounds::new(), backup_epoch),
            expected,
            "{case}"
        );
    }
}

#[test]
fn a_replica_is_promoted_unless_a_backup_is_newer() {
    let state = server(1, None);
    assert!(survives(&state, &replica(7, 21), 7));
    assert!(survives(&state, &replica(8, 19), 7));
    assert!(!survives(&state, &replica(7, 19), 7));
    assert!(!survives(&state, &replica(7, 21), 8));
}

#[test]
fn a_point_outranks_a_partial_backup_but_not_a_survivor() {
    let (lost, state) = (&lost_cluster(), &server(1, None));
    let (saved, partial) = (
        backup(1, 7, 10 * MILLISECOND),
        backup(1, 7, 20 * MILLISECOND),
    );
    let listings = &Listings::from([
        ("data".to_owned(), Ok(vec![saved.clone(), partial.clone()])),
        ("files".to_owned(), Ok(vec![saved.clone()])),
    ]);
    let source = PointSource::Backup {
        id: saved.id.clone(),
    };
    let point = Point {
        volumes: listings
            .keys()
            .map(|name| (name.clone(), source.clone()))
            .collect(),
        ..Point::default()
    };
    let mut choice = Choice {
        lost,
        listings,
        at: None,
        search: None,
    };

    let source = choice.sources(&[("app", &point)])["data"].clone().unwrap();
    assert_eq!(source, RecoverySource::Backup(saved));
    let planned = RecoveredVolume {
        name: "data".to_owned(),
        source: Ok((source, node_id(1))),
    };
    assert!(warnings::of_unused_data(&choice, state, &[planned])[0].contains("newer backup"));

    let days_later = backup(1, 7, 50 * 3_600_000 * MILLISECOND);
    let mut later = listings.clone();
    later
        .get_mut("data")
        .unwrap()
        .as_mut()
        .unwrap()
        .push(days_later.clone());
    let outdated = Choice {
        listings: &later,
        search: None,
        ..choice
    };
    assert_eq!(
        outdated.sources(&[("app", &point)])["data"],
        Ok(RecoverySource::Backup(days_later))
    );

    let rounds = &replica(7, 15);
    choice.search = Some(Search {
        lost,
        state,
        rounds,
    });
    assert_eq!(
        choice.sources(&[("app", &point)])["data"],
        Ok(RecoverySource::Backup(partial))
    );
}

#[test]
fn an_earlier_time_selects_the_deployment_of_the_point() {
    let deployed = |number: u8| {
        let mut spec = Box::new(service_spec(&format!("app_{number}"), ServiceMode::Global));
        spec.labels.insert(STACK_LABEL.to_owned(), "app".to_owned());
        let mut secret = Secret::new(
            Id::from_random([number; 17]),
            "app_key",
            File::new(vec![number]),
        );
        secret.labels.clone_from(&spec.labels);
        let id = service_id(number.into());
        vec![
            Change::create_named(secret),
            Change::CreateService { id, spec },
        ]
    };
    let (mut saved, mut lost) = (super::new_cluster(), lost_cluster());
    apply(&mut saved, deployed(11));
    apply(&mut lost, deployed(12));
    let project = Project {
        stack: "app".to_owned(),
        backup: backup(1, 0, 10),
        point: Point {
            at: Timestamp(10),
            ..Point::default()
        },
        saved,
    };

    assert!(project.prevails(&lost, &backup(1, 0, 20), true));
    assert!(project.prevails(&lost, &backup(1, 0, 5), false));
    assert!(!project.prevails(&lost, &backup(1, 0, 20), false));

    let state = project.applied_to(&lost);
    let exists = ["app_11", "app_12", "web"].map(|name| state.service_named(name).is_some());
    assert_eq!(exists, [true, false, true]);
    assert_eq!(
        state
            .get_by_name::<kind::Secret>("app_key")
            .unwrap()
            .body
            .data,
        [11]
    );
    assert_eq!(state.tasks().count(), 1);
}
