//! A task that can run nowhere else outlasts an outage of its node.

use shoal_types::{TaskId, spec::ServiceSpec};

use super::*;
use crate::{
    for_simulation::lasting_problems, orchestrate::end_after_reboot, problems::ProblemKind,
};

/// Creates the service, and cuts off node 1. Also returns the task on that node.
fn outage(mut world: World, spec: ServiceSpec) -> (World, TaskId) {
    world.create(spec);
    let task = world.state.tasks_on(node_id(1)).next().unwrap().id;
    world.set_state(1, NodeState::Down);
    (world, task)
}

fn is_wanted(world: &World, task: TaskId) -> bool {
    world
        .state
        .task(&task)
        .is_some_and(|task| task.desired.wants_run())
}

#[test]
fn a_task_that_nothing_can_replace_continues_when_its_node_returns() {
    let reasons: [fn(&mut ServiceSpec); 6] = [
        |db| *db = spec("db", 1, Follow, &["data"]),
        |db| {
            *db = spec("db", 1, Follow, &["data"]);
            db.extensions.compose = true;
        },
        |db| db.task.placement.constraints = on_node(1),
        |db| db.extensions.single_writer = true,
        |db| db.task.restart.condition = RestartCondition::None,
        |db| db.mode = ServiceMode::Global,
    ];
    for (case, bind) in reasons.into_iter().enumerate() {
        let mut db = spec("db", 1, Follow, &[]);
        bind(&mut db);
        let (mut world, task) = outage(World::current(), db);

        world.change_leader();
        world.wait(600);
        world.set_state(1, NodeState::Ready);
        assert!(is_wanted(&world, task), "case {case}");
        assert_eq!(
            world.state.tasks().count(),
            world.running("db").len(),
            "case {case}"
        );
    }
}

#[test]
fn a_kept_task_counts_as_unavailable() {
    let (world, kept) = outage(World::current(), spec("db", 1, Follow, &["data"]));
    for task in world.state.tasks() {
        assert_eq!(
            crate::shown_desired(&world.state, task).wants_run(),
            task.id != kept
        );
    }

    let problems = lasting_problems(&world.state, world.now);
    for kind in [ProblemKind::VolumeWaiting, ProblemKind::ReplicasMissing] {
        assert!(
            problems.iter().any(|problem| problem.kind == kind),
            "{problems:?}"
        );
    }
}

#[test]
fn a_kept_task_ends_when_it_may_not_continue() {
    let causes: [fn(&mut World); 7] = [
        |world| release(world).unwrap(),
        |world| {
            world.store(2, "data", Some(0));
            set_home(world, 2);
        },
        |world| world.set_availability(1, Availability::Drain),
        |world| world.update("db", |db| db.task.force_update += 1),
        |world| world.update("db", |db| db.mode = ServiceMode::Replicated { replicas: 0 }),
        |world| world.commit(vec![Change::RemoveNode { id: node_id(1) }]),
        |world| world.commit(end_after_reboot(&world.state, node_id(1))),
    ];
    for (case, cause) in causes.into_iter().enumerate() {
        let mut db = spec("db", 1, Follow, &["data"]);
        db.task.placement.constraints = on_node(1);
        let (mut world, task) = outage(World::current(), db);
        assert!(is_wanted(&world, task));

        cause(&mut world);
        world.settle();
        assert!(!is_wanted(&world, task), "case {case}");
    }
}

#[test]
fn a_task_is_not_kept_if_it_can_run_elsewhere() {
    let (world, task) = outage(World::current(), spec("db", 1, Any, &["data"]));
    assert!(!is_wanted(&world, task));
}
