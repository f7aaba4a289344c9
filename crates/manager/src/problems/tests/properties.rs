//! Properties of the list in any history of tasks and nodes.

use std::time::Duration;

use proptest::prelude::*;
use shoal_types::{TaskId, TaskState, object::NodeState, spec::Route};

use super::world::{OOM, World};
use crate::problems::{Problem, tracker::Tracker};

#[derive(Debug, Clone, Copy)]
enum Event {
    /// The slot's task fails, and its successor reaches this state.
    Fail(usize, bool, TaskState),
    Node(u32, NodeState),
    Wait(u64),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let successor = prop_oneof![Just(TaskState::Pending), Just(TaskState::Running)];
    let node_state = prop_oneof![Just(NodeState::Down), Just(NodeState::Ready)];
    let event = prop_oneof![
        (0..2_usize, any::<bool>(), successor)
            .prop_map(|(slot, oom, next)| Event::Fail(slot, oom, next)),
        (2..=3_u32, node_state).prop_map(|(node, state)| Event::Node(node, state)),
        (1..200_u64).prop_map(Event::Wait),
    ];
    prop::collection::vec(event, 0..25)
}

/// Returns the cluster after `events`, and the current task of each slot.
fn play(events: &[Event]) -> (World, [TaskId; 2]) {
    let route = Route::parse("", "http://shop.example:80").unwrap();
    let mut world = World::new(2, |spec| spec.extensions.routes = vec![route]);
    let mut tasks = [1, 2].map(|slot| world.task(slot, TaskState::Running, ""));
    for event in events {
        match *event {
            Event::Fail(slot, is_oom, next) => {
                world.end(
                    tasks[slot],
                    TaskState::Failed,
                    if is_oom { OOM } else { "a\nb" },
                );
                tasks[slot] = world.task(slot as u64 + 1, next, "");
                world.wait(1);
            }
            Event::Node(node, state) => world.set_node(node, state),
            Event::Wait(seconds) => world.wait(seconds),
        }
    }
    (world, tasks)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn the_list_is_ordered_and_every_problem_is_explained(events in events()) {
        let (mut world, _) = play(&events);
        let list = world.problems();
        prop_assert!(list.is_sorted_by(|a, b| (a.kind, &a.object) < (b.kind, &b.object)));
        prop_assert!(list.is_sorted_by_key(|problem| !problem.kind.is_critical()));
        for problem in &list {
            prop_assert!(problem.since <= world.now && problem.command.starts_with("shoal "));
            prop_assert!(!problem.message.is_empty() && !problem.message.contains('\n'));
        }
        prop_assert_eq!(world.problems(), list);
    }

    #[test]
    fn nothing_changes_before_the_requested_pass(events in events()) {
        let (mut world, _) = play(&events);
        let (before, wake_at) = world.tracker.update(&world.state, &world.usage, world.now);
        prop_assert!(wake_at.is_none_or(|at| at > world.now));
        let year = world.now.after(Duration::from_hours(365 * 24));
        world.now = wake_at.unwrap_or(year).before(Duration::from_nanos(1));
        prop_assert_eq!(world.problems(), before.list);
    }

    #[test]
    fn a_cluster_that_has_recovered_has_no_problems_and_no_timers(events in events()) {
        let (mut world, tasks) = play(&events);
        for (slot, task) in (1..).zip(tasks) {
            world.end(task, TaskState::Shutdown, "");
            world.task(slot, TaskState::Running, "");
        }
        world.set_node(2, NodeState::Ready);
        world.set_node(3, NodeState::Ready);
        world.wait(600);
        let (problems, wake_at) = world.tracker.update(&world.state, &world.usage, world.now);
        prop_assert_eq!((problems.list, wake_at), (Vec::new(), None));
    }

    /// Otherwise an election would send an alert that a lasting problem is resolved.
    #[test]
    fn a_new_leader_has_found_the_same_problems_when_its_list_is_complete(events in events()) {
        let (mut world, _) = play(&events);
        let mut successor = Tracker::new(&world.state);
        let keys = |list: &[Problem]| list.iter().map(Problem::key).collect::<Vec<_>>();
        for seconds in [44, 1, 30, 45, 0] {
            let (found, _) = successor.update(&world.state, &world.usage, world.now);
            prop_assert!(found.is_complete || seconds > 0);
            if found.is_complete {
                prop_assert_eq!(keys(&found.list), keys(&world.problems()));
            }
            world.wait(seconds);
        }
    }
}
