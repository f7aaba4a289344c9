//! Tests of wrong clocks, time zones, and the reset of the cluster's time.

use std::time::Duration;

use shoal_raft_store::Change;
use shoal_types::{
    TaskId, TaskState,
    object::Task,
    spec::{Schedule, Zone},
};

use super::world::World;
use crate::{problems::manager_ahead, testing};

const OFFSET: Duration = Duration::from_hours(9);

fn reset(world: &mut World) {
    world.now = world.now.before(OFFSET);
    world.apply(Change::ResetClock(world.now));
}

fn schedule(world: &mut World, rule: &str) {
    world.update(|spec| {
        spec.labels
            .insert("shoal.schedule.zone".to_owned(), "Asia/Tokyo".to_owned());
        spec.extensions.schedule = Some(Schedule {
            zone: Zone::from_rule(rule).unwrap(),
            ..Schedule::new("@daily".parse().unwrap())
        });
    });
}

fn compose_task(world: &mut World, number: u32) -> TaskId {
    let mut task = Task {
        spec_version: world.service().spec_version,
        node: Some(testing::node_id(1)),
        slot: testing::task(1, 1).slot,
        ..testing::task(1, number)
    };
    task.status.state = TaskState::Assigned;
    task.extensions.keeps_anonymous = true;

    let id = task.id;
    world.wait(1);
    world.apply(Change::CreateTask(Box::new(task)));
    id
}

#[test]
fn a_cluster_time_that_is_ahead_is_listed() {
    let mut world = World::new(0, |_| {});
    world.tracker.time.ahead = Duration::from_secs(20);
    world.assert_healthy();

    world.tracker.time.ahead = OFFSET;
    let problem = world.only();
    assert!(problem.starts_with("cluster_time_ahead/swarm: its time is 9 hours ahead"));
    assert!(problem.ends_with("$ shoal swarm reset-clock"));
}

#[test]
fn frequent_elections_are_listed_until_they_stop() {
    let mut world = World::new(0, |_| {});
    world.tracker.time.elections = 4;
    let expected = "frequent_elections/swarm: the leader fell silent 4 times in 10 minutes";
    assert!(world.only().starts_with(expected));

    world.tracker.time.elections = 3;
    world.assert_healthy();
}

#[test]
fn a_manager_whose_clock_is_ahead_prevents_a_reset() {
    let mut world = World::new(0, |_| {});
    world.report(|_| {});
    assert_eq!(manager_ahead(&world.state, &world.usage), None);
    world.report(|usage| usage.at = usage.at.after(OFFSET));
    assert_eq!(manager_ahead(&world.state, &world.usage).unwrap(), "node-1");
}

#[test]
fn a_reset_moves_schedules_back_and_keeps_earlier_times_and_versions() {
    let mut world = World::new(0, |_| {});
    world.wait(OFFSET.as_secs() + 60);
    schedule(&mut world, "JST-9");
    let before = world.service().clone();

    reset(&mut world);
    let (service, clock) = (world.service(), world.state.clock());
    assert!(clock.since(world.now) < Duration::from_millis(1));
    assert!((world.now..clock).contains(&service.extensions.runs.handled_until));
    assert_eq!(service.meta.created_at, before.meta.created_at);
    assert_eq!(service.meta.version, before.meta.version);
}

#[test]
fn resets_keep_the_order_of_tasks_and_the_names_of_anonymous_volumes() {
    let mut world = World::new(1, |_| {});
    let (mut ids, mut names) = (Vec::new(), Vec::new());
    for number in 1..=5 {
        let id = compose_task(&mut world, number);
        ids.push(id);
        names.push(world.state.task(&id).unwrap().anonymous_volume().unwrap());
        if number % 2 == 0 {
            reset(&mut world);
        }
    }

    let tasks = || ids.iter().map(|id| world.state.task(id).unwrap());
    assert!(tasks().is_sorted_by(|a, b| a.meta.created_at < b.meta.created_at));
    assert!(names.is_sorted_by(|a, b| a < b), "{names:?}");
    assert!(tasks().filter_map(|task| task.anonymous_volume()).eq(names));
}

#[test]
fn a_stored_rule_is_listed_once_it_differs_from_its_time_zone() {
    for (rule, expected) in [
        ("JST-9", vec![]),
        ("<+05>-5", vec!["time_zone_changed/web"]),
    ] {
        let mut world = World::new(0, |_| {});
        schedule(&mut world, rule);
        assert_eq!(world.keys(), expected);
    }
}
