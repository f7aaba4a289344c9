//! Tasks of a node that is drained.

use super::*;

#[test]
fn the_successor_of_a_task_on_a_drained_node_waits_for_its_end_but_for_no_delay() {
    let mut scene = Scene::replicas(1);
    scene.task(1, 1, 1, TaskState::Running);
    scene.drain(1);
    let created = scene.step(3);
    assert!(
        matches!(created[1], Action::Create { not_before, .. } if not_before == scene.now),
        "{created:?}"
    );
    let stop = Duration::from_secs(70);
    assert_eq!(
        scene.decide(),
        ServicePlan {
            actions: vec![],
            wake_at: Some(scene.now.after(stop)),
            unfinished: false,
        },
        "the old task may still be running"
    );
    scene.status(1, TaskState::Shutdown);
    assert_eq!(scene.decide().actions, [set(4, Desired::Running)]);
}

#[test]
fn a_task_on_a_drained_node_serves_until_its_successor_runs_if_the_service_starts_first() {
    let mut scene = Scene::replicas(1);
    scene.edit(|s| s.update.order = UpdateOrder::StartFirst);
    scene.task(1, 1, 1, TaskState::Running);
    scene.drain(1);
    let created = scene.step(4);
    assert!(
        matches!(
            created[..],
            [Action::Create {
                desired: Desired::Running,
                ..
            }]
        ),
        "{created:?}"
    );
    for state in [TaskState::Preparing, TaskState::Starting] {
        scene.status(4, state);
        assert_eq!(scene.decide(), ServicePlan::default(), "{state:?}");
    }
    // A successor that fails is followed by another, and the old one serves on.
    scene.status(4, TaskState::Failed);
    let created = scene.step(6);
    assert!(
        matches!(created[..], [Action::SetDesired { task, .. }, Action::Create { .. }]
            if task == testing::task_id(4)),
        "{created:?}"
    );
    scene.pass_time(Duration::from_secs(5));
    assert_eq!(scene.step(9), [set(7, Desired::Running)]);
    scene.status(7, TaskState::Running);
    assert_eq!(scene.decide().actions, [set(1, Desired::Shutdown)]);
}

#[test]
fn a_task_on_a_drained_node_is_not_waited_for_where_nothing_may_follow_it() {
    let mut scene = Scene::replicas(1);
    scene.edit(|s| {
        s.update.order = UpdateOrder::StartFirst;
        s.task.restart.condition = RestartCondition::None;
    });
    scene.task(1, 1, 1, TaskState::Running);
    scene.drain(1);
    assert_eq!(scene.decide().actions, [set(1, Desired::Shutdown)]);
}

#[test]
fn an_update_in_the_middle_of_a_drain_never_makes_a_third_running_task() {
    let mut scene = Scene::replicas(1);
    scene.edit(|s| s.update.order = UpdateOrder::StartFirst);
    scene.task(1, 1, 1, TaskState::Running);
    scene.drain(1);
    scene.step(4);
    scene.edit(|s| s.task.force_update += 1);
    let created = scene.step(6);
    let retired = created.contains(&set(4, Desired::Shutdown));
    assert!(
        retired && created.contains(&create(1, Desired::Ready)),
        "{created:?}"
    );
    assert!(!created.contains(&set(1, Desired::Shutdown)), "{created:?}");
    // Back to the spec of the one that leaves: what the update made is replaced, not joined.
    scene.edit(|s| s.task.force_update -= 1);
    let created = scene.step(20);
    let is_create = |a: &&Action| matches!(a, Action::Create { .. });
    let stopped = |a: &&Action| {
        matches!(
            a,
            Action::SetDesired {
                desired: Desired::Shutdown,
                ..
            }
        )
    };
    let counts = (
        created.iter().filter(is_create).count(),
        created.iter().filter(stopped).count(),
    );
    assert_eq!(counts, (1, 1), "{created:?}");
}

#[test]
fn a_drain_waits_for_a_migration_while_its_deployment_runs() {
    use shoal_types::object::{Lease, LeaseState};

    let mut scene = Scene::replicas(1);
    scene.edit(|s| {
        s.extensions.compose = true;
        s.labels
            .insert("com.docker.stack.namespace".to_owned(), "shop".to_owned());
        s.task.restart.condition = RestartCondition::None;
    });
    let renewed_at = Some(scene.now.after(Duration::from_mins(5)));
    let lease = Lease::new(
        shoal_types::Id::from_random(Default::default()),
        "shop",
        LeaseState {
            renewed_at,
            ..LeaseState::default()
        },
    );
    scene.apply(vec![Change::create_named(lease)]);
    scene.task(1, 1, 1, TaskState::Running);
    scene.drain(1);

    scene.pass_time(Duration::from_mins(5));
    let plan = scene.decide();
    assert_eq!(
        (plan.actions, plan.wake_at),
        (vec![], Some(scene.now.after(LeaseState::EXPIRY)))
    );

    scene.pass_time(LeaseState::EXPIRY);
    assert_eq!(scene.decide().actions[0], set(1, Desired::Shutdown));
}
