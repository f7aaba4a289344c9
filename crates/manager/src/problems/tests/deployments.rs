use shoal_raft_store::Change;
use shoal_types::{
    TaskState,
    object::{Lease, LeaseId, LeaseState},
};

use super::world::World;

#[test]
fn an_expired_lease_is_a_problem_only_if_its_holder_has_written() {
    let mut world = World::new(0, |_| {});
    let id = LeaseId::from_random([1; 17]);
    let body = LeaseState {
        renewed_at: Some(world.now),
        ..LeaseState::default()
    };
    world.apply(Change::create_named(Lease::new(id, "shop", body)));
    world.wait(30);
    world.assert_healthy();

    world.apply(Change::UseLease { id, creates: None });
    world.wait(19);
    assert!(world.keys().is_empty());
    world.wait(1);
    assert_eq!(world.keys(), ["deployment_unfinished/shop"]);
    assert_eq!(world.problems()[0].stack, "shop");
}

#[test]
fn a_slow_command_that_runs_again_is_listed_until_its_file_sets_restart() {
    use shoal_types::{TaskState, TaskStatus, spec::ServiceSpec};

    let label = (ServiceSpec::RESTART_LABEL.to_owned(), "auto".to_owned());
    let mut world = World::new(1, |spec| spec.labels.extend([label]));
    world.crash(1, TaskStatus::LATE_EXIT);
    world.task(1, TaskState::Running, "");
    assert_eq!(world.keys(), ["task_repeated/web"]);

    world.update(|spec| spec.labels.clear());
    world.assert_healthy();
}

#[test]
fn a_completed_service_without_restart_is_listed_if_it_may_be_a_worker() {
    use shoal_raft_store::Change;
    use shoal_types::{TaskStatus, spec::ServiceSpec};

    for (earlier_seconds, message, is_listed) in [
        (120, "finished", false),
        (1, TaskStatus::SLOW_EXIT, true),
        (3600, "finished", true),
    ] {
        let label = (ServiceSpec::RESTART_LABEL.to_owned(), "auto".to_owned());
        let mut world = World::new(1, |spec| spec.labels.extend([label]));
        let earlier = world.task(1, TaskState::Running, "");
        world.wait(earlier_seconds);
        world.end(earlier, TaskState::Failed, "the node restarted");

        let id = world.task(1, TaskState::Running, "");
        let status = TaskStatus {
            state: TaskState::Complete,
            message: message.into(),
            ..TaskStatus::default()
        };
        world.apply(Change::SetTaskStatus {
            id,
            reporter: None,
            status,
        });
        assert_eq!(
            world.keys(),
            is_listed.then_some("task_ended/web").as_slice()
        );
    }
}

#[test]
fn a_lost_page_is_not_listed_during_maintenance() {
    use shoal_types::{
        Id,
        behavior::{Facts, Loss, LossKind},
        format::FeatureLevel,
        object::{Deployment, DeploymentState},
        spec::STACK_LABEL,
    };

    let mut world = World::new(1, |_| {});
    world.task(1, TaskState::Running, "");
    for node in world.state.clone().nodes() {
        let (id, mut description) = (node.id, Box::new(node.description.clone()));
        description.extensions.feature_level = FeatureLevel::CURRENT;
        world.apply(Change::SetNodeDescription { id, description });
    }
    let id = Id::from_random([2; 17]);
    let mut record = Deployment::new(id, "shop.1", DeploymentState::default());
    record.labels.insert(STACK_LABEL.into(), "shop".into());
    record.extensions.facts = Some(Box::new(Facts {
        losses: vec![Loss {
            service: "web".to_owned(),
            kind: LossKind::Page,
            subject: "/".to_owned(),
            message: "answers 500".to_owned(),
        }],
        ..Facts::default()
    }));
    world.apply(Change::create_named(record));
    assert_eq!(world.keys(), ["check_failed/web"]);

    let change = world
        .state
        .edit_project("shop", |own| own.maintenance = Some(Box::default()));
    world.apply(change.unwrap());
    assert!(world.keys().is_empty());
}
