//! The replacement of tasks that are no longer ready.

use shoal_types::Unready::{self, Failing, Hung, Paused};

use super::*;

fn scene(tasks: &[Option<Unready>], condition: RestartCondition) -> Scene {
    let mut scene = Scene::replicas(tasks.len() as u64);
    for (id, unready) in (1..).zip(tasks) {
        scene.task_with(id, id.into(), id, TaskState::Running, |task| {
            task.status.err = unready.map_or("", Unready::prefix).into();
            task.spec.restart.condition = condition;
        });
    }
    report_silent(&mut scene, &[1, 2, 3]);
    scene
}

fn report_silent(scene: &mut Scene, tasks: &[u32]) {
    let (id, mut description) = (testing::node_id(1), Box::new(testing::node(1).description));
    description.extensions.silent_tasks = tasks.iter().copied().map(testing::task_id).collect();
    scene.apply(vec![Change::SetNodeDescription { id, description }]);
}

#[test]
fn an_overloaded_task_stays_while_routers_get_its_responses() {
    let mut scene = scene(&[Some(Hung)], RestartCondition::Any);
    report_silent(&mut scene, &[]);
    scene.pass_time(Duration::from_hours(1));
    assert_eq!(scene.decide().actions, []);
}

#[test]
fn an_unready_task_is_replaced_after_five_minutes_if_that_may_help() {
    for (tasks, condition, is_replaced) in [
        (&[Some(Hung)][..], RestartCondition::Any, true),
        (&[Some(Hung)], RestartCondition::None, false),
        (&[Some(Failing), None], RestartCondition::Any, true),
        (
            &[Some(Failing), Some(Failing)],
            RestartCondition::Any,
            false,
        ),
        (&[Some(Paused), None], RestartCondition::Any, false),
    ] {
        let mut scene = scene(tasks, condition);
        scene.pass_time(Duration::from_mins(4));
        assert_eq!(scene.decide().actions, []);
        assert_eq!(scene.decide().wake_at, Some(at(300)));

        scene.pass_time(Duration::from_mins(1));
        let stops = scene.decide().actions.contains(&set(1, Desired::Shutdown));
        assert_eq!(stops, is_replaced, "{tasks:?}");
    }
}

#[test]
fn hung_tasks_stay_until_the_successor_of_the_first_is_ready() {
    let mut scene = scene(&[Some(Hung); 3], RestartCondition::Any);
    scene.pass_time(Duration::from_mins(5));
    assert_eq!(scene.step(10).len(), 2);
    scene.status(1, TaskState::Shutdown);

    scene.pass_time(Duration::from_hours(1));
    assert_eq!(scene.step(20), [set(11, Desired::Running)]);
    scene.status(11, TaskState::Starting);
    assert_eq!(scene.decide().actions, []);

    scene.status(11, TaskState::Running);
    assert_eq!(scene.decide().actions[0], set(2, Desired::Shutdown));
}
