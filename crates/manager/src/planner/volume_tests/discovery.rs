//! Volumes that exist before they are claimed.

use shoal_types::{
    object::{FirstUse, NodeState},
    spec::{Availability, RestartCondition, VolumePolicy::Follow},
};

use super::{
    request_move, set_home,
    world::{World, spec, unset},
};

#[test]
fn an_existing_volume_is_found_and_several_need_a_choice() {
    let mut world = World::new();
    world.store(3, "other", Some(0));
    world.create(spec("web", 1, Follow, &["other"]));
    assert_eq!(world.running("web"), [3]);
    world.store(2, "data", Some(0));
    world.store(3, "data", Some(0));
    world.create(spec("db", 1, Follow, &["data"]));
    assert!(world.reason("db").contains("exists on 2 nodes"));
    set_home(&mut world, 3);
    assert_eq!(world.running("db"), [3]);
}

/// Runs a service on `node` without a claim.
fn run_unclaimed(world: &mut World, name: &str, node: u32) {
    let others = || (1..=3).filter(|other| *other != node);
    for other in others() {
        world.set_availability(other, Availability::Pause);
    }
    world.create(unset(name, &["data"]));
    world.store(node, "data", Some(0));
    for other in others() {
        world.set_availability(other, Availability::Active);
    }
    assert_eq!(world.running(name), [node]);
}

/// Lets the services claim their volumes.
fn upgrade(world: &mut World) {
    world.set_default_policy(None);
}

#[test]
fn a_running_task_gets_a_home_without_a_restart() {
    let mut world = World::without_claims();
    run_unclaimed(&mut world, "db", 2);
    // Release 0.2.0 stores only the label.
    world.update("db", |spec| {
        spec.extensions.volume_policy = None;
        spec.labels.insert("shoal.volumes".into(), "follow".into());
    });
    upgrade(&mut world);
    assert_eq!((world.home("data"), world.state.task_count()), (2, 1));

    world.set_state(2, NodeState::Down);
    assert!(world.reason("db").contains("node-2, which is down"));
}

#[test]
fn a_task_without_a_claim_runs_while_a_drain_copies_its_volume() {
    let mut world = World::without_claims();
    run_unclaimed(&mut world, "db", 2);
    upgrade(&mut world);

    world.set_availability(2, Availability::Drain);
    assert_eq!(world.running("db"), [2]);
    world.finish_moves();
    assert_eq!((world.running("db"), world.home("data")), (vec![1], 1));
}

#[test]
fn a_new_service_claims_the_copy_that_another_service_uses() {
    let mut world = World::without_claims();
    world.store(1, "data", Some(0));
    run_unclaimed(&mut world, "db", 2);
    upgrade(&mut world);
    world.create(spec("backup", 1, Follow, &["data"]));
    world.update("db", |spec| spec.task.force_update += 1);
    assert_eq!([world.running("db"), world.running("backup")], [[2], [2]]);
}

#[test]
fn services_that_use_different_unclaimed_copies_keep_them() {
    let mut world = World::without_claims();
    run_unclaimed(&mut world, "a", 2);
    run_unclaimed(&mut world, "b", 3);
    upgrade(&mut world);
    for name in ["a", "b"] {
        world.update(name, |spec| spec.task.force_update += 1);
    }
    assert_eq!([world.running("a"), world.running("b")], [[2], [3]]);
    world.create(spec("db", 1, Follow, &["data"]));
    assert!(world.reason("db").contains("exists on 2 nodes"));
}

#[test]
fn a_found_volume_that_vanishes_before_its_first_task_is_not_created_again() {
    for holders in [3..=3, 2..=3] {
        let mut world = World::new();
        for node in holders {
            world.store(node, "data", Some(0));
        }
        world.set_availability(3, Availability::Pause);
        let mut db = unset("db", &["data"]);
        db.task.restart.condition = RestartCondition::None;
        world.create(db);
        set_home(&mut world, 3);
        world.store(3, "data", None);
        world.settle();
        world.set_availability(3, Availability::Active);
        assert_eq!((world.home("data"), world.stored(3, "data")), (3, None));
        assert!(world.running("db").is_empty());
    }
}

#[test]
fn empty_copies_and_those_that_the_constraints_exclude_need_no_choice() {
    for (filled, pin, expected) in [(0..=0, None, 1), (3..=3, None, 3), (1..=3, Some(2), 2)] {
        let mut world = World::current();
        for node in 1..=3 {
            world.edit_copy(node, "data", |copy| copy.is_empty = !filled.contains(&node));
        }
        let mut db = unset("db", &["data"]);
        db.task.placement.constraints = pin.map(super::on_node).unwrap_or_default();
        world.create(db);
        assert_eq!(world.running("db"), [expected]);
    }
}

#[test]
fn a_move_does_not_create_a_found_volume() {
    let mut world = World::new();
    world.store(3, "data", Some(0));
    request_move(&mut world, "data", 1).unwrap();
    assert_eq!(world.transfers()[0].volumes[0].first_use, FirstUse::Adopt);
}
