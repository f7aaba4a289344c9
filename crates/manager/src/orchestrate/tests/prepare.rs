//! Stop-first updates in a cluster that prepares a successor before its predecessor stops.

use super::*;

/// Task 1 runs, and an update has created task 11 to replace it.
fn preparing(edit: impl FnOnce(&mut shoal_types::spec::ServiceSpec)) -> Scene {
    let mut scene = Scene::replicas(1);
    scene.edit(edit);
    scene.task(1, 1, 1, TaskState::Running);
    scene.pass_time(Duration::from_secs(1));
    scene.edit(|s| s.task.force_update = 1);
    assert_eq!(scene.step(10)[1..], [create(1, Desired::Ready)]);
    scene
}

#[test]
fn the_old_task_stops_when_the_new_one_is_ready_however_long_the_pull_takes() {
    let mut scene = preparing(|_| {});
    scene.status(11, TaskState::Preparing);
    scene.pass_time(Duration::from_hours(1));
    assert_eq!(scene.decide().actions, []);
    scene.status(11, TaskState::Ready);
    assert_eq!(scene.step(20), [set(1, Desired::Shutdown)]);
    scene.pass_time(Duration::from_secs(9));
    assert_eq!(scene.decide().actions, [], "the old task is still stopping");
    scene.status(1, TaskState::Shutdown);
    assert_eq!(scene.decide().actions, [set(11, Desired::Running)]);
}

#[test]
fn a_successor_waits_for_a_predecessor_whose_node_is_drained_during_the_update() {
    let mut scene = preparing(|_| {});
    scene.drain(1);
    assert_eq!(scene.step(20), [set(1, Desired::Shutdown)]);
    assert_eq!(scene.decide().actions, [], "the old task is still stopping");
    scene.status(1, TaskState::Shutdown);
    assert_eq!(scene.decide().actions, [set(11, Desired::Running)]);
}

#[test]
fn a_second_update_replaces_the_successor_and_keeps_the_running_task() {
    let mut scene = preparing(|_| {});
    scene.status(11, TaskState::Ready);
    scene.edit(|s| s.task.force_update = 2);
    let actions = scene.step(20);
    assert_eq!(
        actions[actions.len() - 2..],
        [set(11, Desired::Shutdown), create(1, Desired::Ready)]
    );
    assert!(!actions.contains(&set(1, Desired::Shutdown)));
    assert!(!actions.contains(&set(11, Desired::Running)));
}

#[test]
fn a_rejected_successor_never_stops_the_old_task_and_is_not_retried_in_a_loop() {
    use FailureAction::{Continue, Pause, Rollback};
    for action in [Pause, Continue, Rollback] {
        for condition in [RestartCondition::Any, RestartCondition::None] {
            let mut scene = preparing(|s| {
                s.update.failure_action = action;
                s.task.restart.condition = condition;
            });
            scene.status(11, TaskState::Rejected);
            for first in (20..100).step_by(10) {
                for (id, step) in (first..).zip(scene.step(first)) {
                    if matches!(step, Action::Create { .. }) {
                        scene.status(id, TaskState::Rejected);
                    }
                }
            }
            let old = scene.state.task(&testing::task_id(1)).unwrap();
            assert_eq!(old.desired, Desired::Running, "{action:?} {condition:?}");
            assert!(scene.state.task_count() <= 3, "{action:?} {condition:?}");
            assert_eq!(scene.decide().actions, [], "{action:?} {condition:?}");
        }
    }
}

#[test]
fn the_old_task_gives_way_to_a_successor_that_needs_its_address_but_not_to_one_without_a_node() {
    let full = |state| {
        let mut scene = preparing(|_| {});
        scene.apply(vec![Change::RemoveTask {
            id: testing::task_id(11),
        }]);
        scene.task_with(12, 1, 0, state, |task| {
            task.desired = Desired::Ready;
            task.status.err = "none left".to_owned();
        });
        scene.decide().actions
    };
    assert_eq!(full(TaskState::New), [set(1, Desired::Shutdown)]);
    assert_eq!(full(TaskState::Pending), []);
}

#[test]
fn a_prepared_successor_shares_its_predecessors_reservation() {
    let mut scene = preparing(|s| s.task.reservations.nano_cpus = 2_000_000_000);
    scene.task_with(12, 1, 1, TaskState::Ready, |t| t.desired = Desired::Ready);
    let node = scene.state.node(&testing::node_id(1)).unwrap();
    assert_eq!(enforce(&scene.state, node), []);
}

#[test]
fn the_old_task_keeps_running_while_its_successors_node_is_silent() {
    let mut scene = preparing(|_| {});
    scene.status(11, TaskState::Ready);
    let mut status = testing::node(3).status;
    status.state = NodeState::Unknown;
    let id = testing::node_id(3);
    scene.apply(vec![Change::SetNodeStatus { id, status }]);
    assert_eq!(scene.decide().actions, []);
}
