//! Protection, conversions and restores.

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_types::{
    Id, TaskState,
    object::{NodeState, OperationPhase, OperationSource},
    spec::{
        Availability, MountKind, Protect, ServiceSpec,
        VolumePolicy::{Any, Follow},
    },
};

use super::{
    release, request_move,
    world::{World, number, spec},
};
use crate::volumes::{
    self, Restore, VolumeError,
    lifecycle::{self, Action},
    operations::Job,
};

fn database() -> World {
    let mut world = World::current();
    world.create(spec("db", 1, Follow, &["data"]));
    assert_eq!(world.running("db"), [1]);
    world
}

fn set_protection(spec: &mut ServiceSpec, is_protected: bool) {
    for mount in &mut spec.task.container.mounts {
        if let MountKind::Volume { labels, .. } = &mut mount.kind {
            labels.clear();
            labels.extend(is_protected.then(|| (Protect::LABEL.to_owned(), "true".to_owned())));
        }
    }
}

fn set_keep(spec: &mut ServiceSpec, keep: &str) {
    if let MountKind::Volume { labels, .. } = &mut spec.task.container.mounts[0].kind {
        labels.insert("shoal.protect.keep".to_owned(), keep.to_owned());
    }
}

fn protection(world: &World) -> Option<Protect> {
    world
        .state
        .volume("data")?
        .extensions
        .protect
        .as_deref()
        .copied()
}

pub(super) fn restore(world: &mut World, name: &str) -> Result<(), VolumeError> {
    let request = Restore {
        name: name.to_owned(),
        source: OperationSource::Backup {
            volume: name.to_owned(),
            snapshot: "0123abcd".to_owned(),
        },
        data_at: None,
        node: None,
    };
    let id = Id::from_random([name.as_bytes()[0]; 17]);
    let change = volumes::start_restore(&world.state, &request, id, world.now)?;
    world.commit(vec![change]);
    world.settle();
    Ok(())
}

/// Ends the current phase of every operation, as its node would.
pub(super) fn answer(world: &mut World, result: Result<(), &str>) {
    for job in Job::all(&world.state) {
        let operation = &job.operation;
        if operation.phase == OperationPhase::Installing && result.is_ok() {
            let is_unused = world
                .state
                .tasks_on(operation.node)
                .all(|t| t.status.state.is_terminal());
            assert!(is_unused, "{} is replaced while it is in use", job.name);
            world.edit_copy(number(operation.node), &job.name, |copy| {
                (copy.epoch, copy.is_image) = (operation.epoch, operation.is_image);
            });
        }

        let change = job.ended(&world.state, result.map_err(str::to_owned), world.now);
        world.commit(vec![change.unwrap()]);
    }
    world.settle();
}

fn finish(world: &mut World) {
    answer(world, Ok(()));
    answer(world, Ok(()));
}

#[test]
fn a_restore_stops_the_task_only_after_staging() {
    let mut world = database();
    let epoch = world.volume("data").epoch;
    restore(&mut world, "data").unwrap();
    assert_eq!(world.running("db"), [1]);

    answer(&mut world, Ok(()));
    assert_eq!(world.reason("db"), "its volume data is being restored");

    answer(&mut world, Ok(()));
    assert_eq!(world.running("db"), [1]);
    assert_eq!(world.volume("data").epoch, epoch + 1);
}

#[test]
fn a_restore_excludes_other_requests_for_the_volume() {
    let mut world = database();
    restore(&mut world, "data").unwrap();

    for result in [
        restore(&mut world, "data"),
        request_move(&mut world, "data", 2),
        release(&mut world),
    ] {
        assert!(
            matches!(result, Err(VolumeError::Busy { .. })),
            "{result:?}"
        );
    }
}

#[test]
fn a_restore_never_supersedes_a_lost_homes_copy() {
    let mut world = database();
    let epoch = world.volume("data").epoch;
    world.set_state(1, NodeState::Down);
    restore(&mut world, "data").unwrap();
    finish(&mut world);

    world.set_state(1, NodeState::Ready);
    assert_eq!(world.running("db"), [2]);
    assert!(!world.volume("data").supersedes(epoch));
}

#[test]
fn the_volumes_of_one_task_are_restored_together() {
    let mut world = World::current();
    world.create(spec("db", 1, Follow, &["data", "log"]));
    world.set_state(1, NodeState::Down);
    restore(&mut world, "data").unwrap();
    restore(&mut world, "log").unwrap();

    finish(&mut world);
    assert_eq!(world.running("db"), [2]);
}

#[test]
fn a_failed_first_restore_holds_tasks_until_a_release() {
    let mut world = World::current();
    restore(&mut world, "data").unwrap();
    world.create(spec("db", 1, Follow, &["data"]));
    answer(&mut world, Err("wrong key"));
    world.wait(3600);
    assert!(world.reason("db").contains("has not been restored"));

    release(&mut world).unwrap();
    assert_eq!(world.running("db").len(), 1);
}

#[test]
fn a_missing_volume_has_no_snapshot_during_its_restore() {
    let mut world = World::current();
    restore(&mut world, "data").unwrap();
    let volume = world.state.volume("data").unwrap();
    assert!(!lifecycle::permits(&world.state, volume, Action::Snapshot));
}

#[test]
fn replicas_share_the_home_of_a_protected_volume() {
    let mut world = World::current();
    let mut web = spec("web", 3, Any, &["data"]);
    set_protection(&mut web, true);
    world.create(web);
    assert_eq!(world.running("web"), [1, 1, 1]);
    assert_eq!(protection(&world), Some(Protect::default()));

    world.set_state(1, NodeState::Down);
    assert!(world.running("web").is_empty());
}

#[test]
fn adding_protection_converts_the_volume_with_one_restart() {
    let mut world = database();
    world.update("db", |spec| set_protection(spec, true));
    assert_eq!(world.running("db"), [1]);
    finish(&mut world);
    assert_eq!(world.running("db"), [1]);
    assert_eq!(world.state.tasks().count(), 2);
    assert!(
        world
            .state
            .volume_copies("data")
            .all(|(_, copy)| copy.is_image)
    );

    world.update("db", |spec| set_protection(spec, false));
    assert_eq!(protection(&world), Some(Protect::default()));

    world.edit_copy(1, "data", |copy| copy.is_image = false);
    world.settle();
    assert_eq!(protection(&world), Some(Protect::directory()));
}

#[test]
fn a_failed_conversion_fails_the_update() {
    let mut world = database();
    world.update("db", |spec| set_protection(spec, true));
    answer(&mut world, Err("disk full"));
    assert!(world.state.tasks().any(|task| {
        task.status.state == TaskState::Rejected && task.status.err.ends_with("disk full")
    }));

    world.update("db", |spec| set_protection(spec, false));
    assert_eq!(world.running("db"), [1]);
    assert_eq!(protection(&world), None);
}

#[test]
fn a_new_attempt_ignores_the_failed_conversion() {
    let mut world = database();
    world.update("db", |spec| set_protection(spec, true));
    answer(&mut world, Err("no loop device"));
    let is_ignored = |world: &World| {
        let (state, service) = (&world.state, world.state.service_named("db").unwrap());
        state
            .tasks()
            .any(|task| crate::is_earlier_failure(state, service, task))
    };
    assert!(!is_ignored(&world));

    world.wait(2);
    world.update("db", |spec| set_keep(spec, "all"));
    assert!(is_ignored(&world));
    assert_eq!(Job::all(&world.state).len(), 1);
}

#[test]
fn an_abandoned_conversion_keeps_a_longer_retention() {
    let mut world = database();
    world.update("db", |spec| set_keep(spec, "all"));
    answer(&mut world, Err("disk full"));

    world.update("db", |spec| set_protection(spec, false));
    assert_eq!(world.running("db"), [1]);
    assert!(protection(&world).is_some_and(|protect| protect.keep.all && !protect.is_image()));
}

#[test]
fn only_an_administrators_new_spec_weakens_protection() {
    let mut world = World::current();
    for (name, keep) in [("db", "9 daily"), ("web", "2 daily")] {
        let mut spec = spec(name, 1, Follow, &["data"]);
        set_keep(&mut spec, keep);
        world.create(spec);
        finish(&mut world);
    }
    let days = |world: &World| protection(world).unwrap().keep.daily;
    assert_eq!(days(&world), 9);

    world.update("db", |spec| set_protection(spec, false));
    world.change_leader();
    assert_eq!(days(&world), 9);

    for (is_token, keep, expected) in [
        (true, "3 daily", 9),
        (false, "3 daily", 9),
        (false, "4 daily", 4),
    ] {
        world.update("web", |spec| {
            set_keep(spec, keep);
            spec.extensions.keeps_protection = is_token;
        });
        assert_eq!(days(&world), expected);
    }
}

#[test]
fn a_directory_keeps_its_options_until_it_is_converted() {
    let mut world = database();
    world.update("db", |spec| {
        if let MountKind::Volume { labels, .. } = &mut spec.task.container.mounts[0].kind {
            labels.insert("shoal.protect.engine".to_owned(), "directory".to_owned());
            labels.insert("shoal.protect.backup".to_owned(), "hourly".to_owned());
        }
    });
    let before = protection(&world).unwrap();

    world.update("db", |spec| set_protection(spec, true));
    answer(&mut world, Err("disk full"));
    world.update("db", |spec| set_protection(spec, false));
    assert_eq!(protection(&world), Some(before));

    world.update("db", |spec| set_protection(spec, true));
    finish(&mut world);
    assert_eq!(protection(&world), Some(Protect::default()));
}

#[test]
fn restores_converge_after_random_faults() {
    for seed in 0..100 {
        let (mut world, mut rng) = (database(), StdRng::seed_from_u64(seed));
        for _ in 0..30 {
            let node = rng.random_range(1..=3);
            match rng.random_range(0..12) {
                0 | 1 => drop(restore(&mut world, "data")),
                2..=4 => answer(&mut world, Ok(())),
                5 => answer(&mut world, Err("disk full")),
                6 => world.set_state(node, NodeState::Down),
                7 | 8 => world.set_state(node, NodeState::Ready),
                9 => world.set_availability(node, Availability::Drain),
                10 => world.finish_moves(),
                _ => world.change_leader(),
            }
        }

        for node in 1..=3 {
            world.set_state(node, NodeState::Ready);
            world.set_availability(node, Availability::Active);
        }
        finish(&mut world);
        world.finish_moves();
        world.wait(600);

        let (home, epoch) = (world.home("data"), world.volume("data").epoch);
        assert_eq!(world.running("db"), [home], "seed {seed}");
        assert_eq!(world.stored(home, "data"), Some(epoch), "seed {seed}");
    }
}
