//! What becomes of tasks that fail.

use super::*;

#[test]
fn a_failed_task_is_replaced_in_its_own_slot_after_the_delay() {
    let mut scene = Scene::replicas(1);
    scene.task(1, 1, 1, TaskState::Failed);
    let due = scene.now.after(Duration::from_secs(5));
    let replacement = Action::Create {
        slot: TaskSlot::Slot(Slot(1)),
        desired: Desired::Ready,
        not_before: due,
    };
    assert_eq!(scene.step(2), [set(1, Desired::Shutdown), replacement]);
    assert_eq!(
        scene.decide(),
        ServicePlan {
            actions: vec![],
            wake_at: Some(due),
            unfinished: false,
        }
    );
    scene.pass_time(Duration::from_secs(5));
    assert_eq!(scene.decide().actions, [set(3, Desired::Running)]);
}

#[test]
fn what_cannot_be_prepared_is_tried_again_once_for_each_delay() {
    let mut scene = Scene::replicas(1);
    scene.task(1, 1, 1, TaskState::Rejected);
    scene.step(2);
    let due = scene.now.after(Duration::from_secs(5));
    scene.status(3, TaskState::Rejected);
    let waits = ServicePlan {
        actions: vec![],
        wake_at: Some(due),
        unfinished: false,
    };
    assert_eq!(scene.decide(), waits);
    scene.pass_time(Duration::from_secs(5));
    let replacement = Action::Create {
        slot: TaskSlot::Slot(Slot(1)),
        desired: Desired::Ready,
        not_before: due.after(Duration::from_secs(5)),
    };
    assert_eq!(scene.step(4), [set(3, Desired::Shutdown), replacement]);

    // A new version need not wait for the end of the old one's delay.
    scene.status(5, TaskState::Rejected);
    scene.edit(|s| s.task.container.image = "busybox:2".to_owned());
    assert_ne!(scene.decide().actions, []);
}

#[test]
fn a_new_version_that_cannot_be_prepared_beside_the_old_one_waits_for_its_delay_too() {
    for action in [FailureAction::Pause, FailureAction::Continue] {
        let mut scene = Scene::replicas(1);
        scene.edit(|s| {
            s.update.order = UpdateOrder::StartFirst;
            s.update.failure_action = action;
        });
        scene.task(1, 1, 1, TaskState::Running);
        scene.edit(|s| s.task.container.image = "busybox:2".to_owned());
        // Whatever is made is rejected at once, while no time passes.
        let mut created = 0;
        for first in (10..100).step_by(10) {
            let actions = scene.step(first);
            let is_new = |action: &Action| matches!(action, Action::Create { .. });
            if let Some(at) = actions.iter().position(is_new) {
                created += 1;
                scene.status(first + u32::try_from(at).unwrap(), TaskState::Rejected);
            }
        }
        assert_eq!(created, 2, "{action:?}");
        scene.pass_time(Duration::from_secs(5));
        let actions = scene.decide().actions;
        assert!(
            actions
                .iter()
                .any(|action| matches!(action, Action::Create { .. })),
            "{actions:?}"
        );
    }
}

#[test]
fn tasks_of_a_node_that_is_down_are_replaced_at_once_and_no_end_is_waited_for() {
    let mut scene = Scene::replicas(1);
    scene.task(1, 1, 1, TaskState::Running);
    let mut status = testing::node(1).status;
    status.state = NodeState::Down;
    let id = testing::node_id(1);
    scene.apply(vec![Change::SetNodeStatus { id, status }]);
    scene.step(4);
    let actions = [scene.step(10), scene.step(20)].concat();
    assert_eq!(
        actions,
        [set(1, Desired::Shutdown), set(4, Desired::Running)]
    );
}

#[test]
fn restart_conditions_and_the_number_of_attempts_are_kept() {
    let ended = |condition, state| {
        let mut scene = Scene::replicas(1);
        scene.edit(|s| s.task.restart.condition = condition);
        scene.task(1, 1, 1, state);
        let replaced = scene
            .step(5)
            .iter()
            .any(|a| matches!(a, Action::Create { .. }));
        assert!(
            scene.decide().actions.is_empty(),
            "the place is settled either way"
        );
        replaced
    };
    assert!(ended(RestartCondition::Any, TaskState::Complete));
    assert!(!ended(RestartCondition::OnFailure, TaskState::Complete));
    assert!(ended(RestartCondition::OnFailure, TaskState::Failed));
    assert!(!ended(RestartCondition::None, TaskState::Failed));
}

#[test]
fn attempts_are_counted_until_one_has_run_for_the_window() {
    let second = Duration::from_secs(1);
    // Tasks that run for `ran` and fail, with two attempts allowed; how many there are then, and whether one still runs.
    let failing = |window: Duration, ran: Duration| {
        let mut scene = Scene::replicas(1);
        scene.edit(|s| {
            s.task.restart.max_attempts = 2;
            s.task.restart.delay = second;
            s.task.restart.window = window;
        });
        scene.task(1, 1, 1, TaskState::Running);
        let live = |scene: &Scene| -> Vec<TaskId> {
            let tasks = scene.state.tasks_of(service_id());
            tasks
                .filter(|t| t.desired.wants_run())
                .map(|t| t.id)
                .collect()
        };
        for round in 0..6 {
            for id in live(&scene) {
                let mut status = scene.state.task(&id).unwrap().status.clone();
                status.state = TaskState::Failed;
                scene.ran.insert(id, ran);
                scene.apply(vec![Change::SetTaskStatus {
                    id,
                    reporter: None,
                    status,
                }]);
            }
            scene.step(100 + round * 10);
            scene.pass_time(second);
        }
        let created = scene.state.tasks_of(service_id()).count();
        (created, !live(&scene).is_empty())
    };
    let first_and_two_attempts = (3, false);
    assert_eq!(failing(Duration::ZERO, 9 * second), first_and_two_attempts);
    assert_eq!(failing(second, Duration::ZERO), first_and_two_attempts);
    assert!(failing(second, second).1);
}

#[test]
fn the_delay_doubles_up_to_its_maximum_while_tasks_fail_early() {
    use TaskState::{Complete, Failed};
    let mut scene = Scene::replicas(1);
    scene.edit(|s| s.extensions.restart_max_delay = Some(Duration::from_secs(30)));
    scene.task(10, 1, 1, TaskState::Running);
    let mut id = 10;
    // How a task ends, after how many seconds, and the delay that follows.
    for (end, seconds, delay) in [
        (Failed, 1, 5),
        (Failed, 1, 10),
        (Failed, 59, 20),
        (Failed, 1, 30),
        (Failed, 1, 30),
        (Failed, 60, 5),
        (Failed, 1, 10),
        (Complete, 1, 5),
    ] {
        scene.pass_time(Duration::from_secs(seconds));
        scene.status(id, end);
        let due = scene.now.after(Duration::from_secs(delay));
        let successor = Action::Create {
            slot: TaskSlot::Slot(Slot(1)),
            desired: Desired::Ready,
            not_before: due,
        };
        assert_eq!(scene.step(id + 10)[1], successor, "{end} after {seconds} s");
        id += 11;
        scene.now = due;
    }
}

#[test]
fn a_compose_task_that_exits_with_0_fails_an_update_only_if_it_replaces_a_running_task() {
    for (old, expected) in [
        (TaskState::Complete, UpdateState::Completed),
        (TaskState::Running, UpdateState::Paused),
    ] {
        let mut scene = Scene::replicas(1);
        scene.edit(|spec| {
            spec.extensions.compose = true;
            spec.task.restart.condition = RestartCondition::OnFailure;
            spec.update.order = UpdateOrder::StartFirst;
        });
        scene.task(1, 1, 1, old);
        scene.step(2);
        scene.pass_time(Duration::from_secs(1));

        scene.edit(|spec| spec.task.force_update = 1);
        scene.step(10);
        scene.status(11, TaskState::Complete);
        scene.step(20);
        scene.step(30);

        let update = scene.service().update.as_ref().unwrap();
        assert_eq!(update.state, expected, "{old}");
    }
}
