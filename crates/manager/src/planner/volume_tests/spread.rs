//! Replicas stay spread, unless their data binds them to a node.

use shoal_types::{
    object::{FaultKind, NodeFault, Task},
    spec::ServiceSpec,
};

use super::*;
use crate::{
    problems::{ProblemKind, Tracker},
    usage::ClusterUsage,
};

fn web(replicas: u64) -> ServiceSpec {
    let mut web = spec("web", replicas, Follow, &[]);
    web.extensions.compose = true;
    web.update.order = UpdateOrder::StartFirst;
    web
}

/// Returns the number of running replicas on each node.
fn counts(world: &World) -> [usize; 3] {
    let running = world.running("web");
    [1, 2, 3].map(|node| running.iter().filter(|other| **other == node).count())
}

/// Puts node 1 into one zone and the other nodes into a second, and spreads `spec` over them.
fn prefer_zones(world: &mut World, spec: &mut ServiceSpec) {
    for (node, zone) in [(1, "a"), (2, "b"), (3, "b")] {
        world.describe(node, |d| {
            d.engine_labels = [("zone".to_owned(), zone.to_owned())].into();
        });
    }
    spec.task.placement.spread = vec!["engine.labels.zone".to_owned()];
}

#[test]
fn updates_keep_one_replica_on_each_node() {
    for order in [UpdateOrder::StartFirst, UpdateOrder::StopFirst] {
        for (parallelism, limit, has_zones) in [
            (1, 0, false),
            (2, 0, false),
            (0, 0, false),
            (1, 2, false),
            (1, 0, true),
            (2, 3, true),
        ] {
            let (mut world, mut web) = (World::current(), web(3));
            (web.update.order, web.update.parallelism) = (order, parallelism);
            web.task.placement.max_replicas_per_node = limit;
            if has_zones {
                prefer_zones(&mut world, &mut web);
            }
            world.create(web);

            let mut others = spec("others", 4, Any, &[]);
            others.task.placement.constraints = on_node(3);
            world.create(others);

            for _ in 0..3 {
                world.update("web", |spec| spec.task.force_update += 1);
                assert_eq!(
                    counts(&world),
                    [1, 1, 1],
                    "{order:?} {parallelism} {limit} {has_zones}"
                );
            }
        }
    }
}

/// Creates the service while only node 1 is up, and lets the other nodes return.
fn gathered(mut world: World, spec: ServiceSpec) -> World {
    for node in [2, 3] {
        world.set_state(node, NodeState::Down);
    }
    world.create(spec);
    for node in [2, 3] {
        world.set_state(node, NodeState::Ready);
    }
    world
}

fn rest(world: &mut World, seconds: u64) {
    for _ in 0..seconds / 10 {
        world.wait(10);
    }
}

/// Returns the task with which the leader starts a move after `seconds`.
fn move_after(world: &mut World, seconds: u64) -> Option<Task> {
    world.pass_time(seconds);
    world.plan();
    let new = world
        .state
        .tasks()
        .find(|task| task.status.state == TaskState::Assigned)?;
    Some(Task::clone(new))
}

fn make_sick(world: &mut World, node: u32) {
    let fault = NodeFault {
        kind: FaultKind::Unwritable,
        message: String::new(),
    };
    world.describe(node, |d| d.extensions.faults = vec![fault]);
    world.settle();
}

#[test]
fn replicas_spread_again_one_at_a_time_and_under_any_leader() {
    let mut world = gathered(World::current(), web(3));
    for (seconds, expected) in [(10, [3, 0, 0]), (11, [3, 1, 0]), (6, [2, 1, 1])] {
        world.wait(seconds);
        assert_eq!(counts(&world), expected);
    }

    world.change_leader();
    rest(&mut world, 600);
    assert_eq!(
        (counts(&world), world.state.tasks().count()),
        ([1, 1, 1], 5)
    );
}

#[test]
fn moves_follow_preferences_and_current_constraints() {
    let (mut world, mut zoned) = (World::current(), web(8));
    prefer_zones(&mut world, &mut zoned);
    let mut world = gathered(world, zoned);
    rest(&mut world, 200);
    assert_eq!(counts(&world), [4, 2, 2]);

    let mut world = gathered(World::current(), web(4));
    world.update("web", |web| {
        web.task.placement.constraints = vec!["node.hostname!=node-2".to_owned()];
    });
    rest(&mut world, 200);
    assert_eq!(counts(&world), [2, 0, 2]);
}

#[test]
fn a_failed_move_keeps_the_original_and_is_retried_later_on_another_node() {
    let mut world = gathered(World::current(), web(2));
    let before: Vec<_> = world.state.tasks().cloned().collect();

    for (delay, node) in [(20, 2), (300, 3), (600, 2)] {
        assert_eq!(move_after(&mut world, delay - 5), None);
        let task = move_after(&mut world, 6).unwrap();
        assert_eq!(task.node, Some(node_id(node)));

        world.settle();
        world.report(&task, TaskState::Failed);
        world.settle();
        assert!(world.state.tasks().eq(&before));
    }
}

#[test]
fn a_move_is_cancelled_if_it_hangs_or_its_reasons_change() {
    let causes: [fn(&mut World); 5] = [
        |world| drop(move_after(world, 601)),
        |world| make_sick(world, 2),
        |world| world.set_state(2, NodeState::Down),
        |world| world.set_state(3, NodeState::Disconnected),
        |world| world.update("web", |web| web.task.force_update += 1),
    ];
    for (case, cause) in causes.into_iter().enumerate() {
        let mut world = gathered(World::current(), web(2));
        let task = move_after(&mut world, 21).unwrap();

        cause(&mut world);
        rest(&mut world, 20);
        assert!(
            world
                .state
                .task(&task.id)
                .is_none_or(|task| !task.desired.wants_run()),
            "case {case}"
        );
        assert_eq!(world.running("web").len(), 2, "case {case}");
    }
}

#[test]
fn a_flapping_node_must_stay_up_for_longer() {
    let mut world = gathered(World::current(), web(2));
    world.set_state(3, NodeState::Down);
    for seconds in [35, 75, 155] {
        world.set_state(2, NodeState::Down);
        world.set_state(2, NodeState::Ready);
        assert_eq!(move_after(&mut world, seconds), None);
    }
    assert!(move_after(&mut world, 6).is_some());
}

#[test]
fn only_stateless_services_of_projects_move() {
    let reasons: [fn(&mut ServiceSpec); 7] = [
        |web| web.extensions.compose = false,
        |web| {
            web.labels
                .extend([(ServiceSpec::REBALANCE_LABEL.to_owned(), "false".to_owned())]);
        },
        |web| web.update.order = UpdateOrder::StopFirst,
        |web| web.extensions.single_writer = true,
        |web| web.task = spec("web", 2, Follow, &["data"]).task,
        |web| web.task.host_network = true,
        |web| web.task.restart.condition = RestartCondition::OnFailure,
    ];
    for (case, bind) in reasons.into_iter().enumerate() {
        let mut web = web(2);
        bind(&mut web);
        assert_eq!(
            move_after(&mut gathered(World::current(), web), 100),
            None,
            "case {case}"
        );
    }
}

#[test]
fn replicas_leave_a_node_that_stays_sick_unless_all_are() {
    let mut world = World::current();
    world.create(web(1));
    make_sick(&mut world, 1);
    rest(&mut world, 50);
    assert_eq!(counts(&world), [1, 0, 0]);
    rest(&mut world, 30);
    assert_eq!(counts(&world), [0, 1, 0]);

    make_sick(&mut world, 2);
    make_sick(&mut world, 3);
    assert_eq!(move_after(&mut world, 600), None);
}

#[test]
fn only_a_lasting_and_avoidable_concentration_is_a_problem() {
    for (constraints, expected) in [(Vec::new(), [false, false, true]), (on_node(1), [false; 3])] {
        let mut web = web(2);
        web.task.placement.constraints = constraints;
        let world = gathered(World::current(), web);

        let mut tracker = Tracker::new(&world.state);
        let reported = [0, 9, 11].map(|minutes| {
            let now = world.now.after(Duration::from_mins(minutes));
            let problems = tracker
                .update(&world.state, &ClusterUsage::default(), now)
                .0
                .list;
            problems
                .iter()
                .any(|problem| problem.kind == ProblemKind::ReplicasConcentrated)
        });
        assert_eq!(reported, expected);
    }
}
