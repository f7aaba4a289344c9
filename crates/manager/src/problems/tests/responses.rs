use shoal_raft_store::Change;
use shoal_types::{
    Id, TaskState, Unready,
    format::FeatureLevel,
    object::{Deployment, DeploymentState, Sensitive},
    spec::Route,
    wire::Responses,
};

use super::world::World;
use crate::routing::{Releases, end_orphaned_maintenance};

fn routed(replicas: u64) -> World {
    let route = Route::parse("", "http://shop.example:80").unwrap();
    let mut world = World::new(replicas, |spec| spec.extensions.routes.push(route));
    for node in world.state.clone().nodes() {
        let (id, mut description) = (node.id, Box::new(node.description.clone()));
        description.extensions.feature_level = FeatureLevel::FLOOR;
        world.apply(Change::SetNodeDescription { id, description });
    }
    for slot in 1..=replicas {
        world.task(slot, TaskState::Running, "");
    }
    world
}

/// Reports responses after some seconds, and returns whether the problem is listed then.
fn answer(world: &mut World, seconds: u64, requests: u64, errors: u64) -> bool {
    world.wait(seconds);
    let release = Releases::new(&world.state).of(world.service());
    let responses = Responses {
        requests,
        errors,
        ..Responses::default()
    };
    let entry = (requests > 0).then_some((world.service().id, (release, responses)));
    world
        .usage
        .traffic
        .insert(entry.into_iter().collect(), world.now);
    world.keys().contains(&"requests_failing/web".to_owned())
}

fn deploy(world: &mut World, number: u8, specs: &str) {
    let body = DeploymentState {
        number: number.into(),
        deployed_at: world.now,
        services: Sensitive(specs.to_owned()),
        ..DeploymentState::default()
    };
    let mut record = Deployment::new(
        Id::from_random([number; 17]),
        format!("shop.{number}"),
        body,
    );
    record.labels.clone_from(&world.service().spec.labels);
    world.apply(Change::create_named(record));
}

#[test]
fn slow_errors_add_up_and_the_problem_does_not_flap() {
    let mut world = routed(1);
    for (seconds, requests, errors, is_listed) in [
        (30, 2, 2, false),
        (30, 2, 2, false),
        (30, 2, 2, true),
        (30, 1, 0, true),
        (30, 100, 30, true),
        (30, 100, 10, false),
        (30, 100, 40, false),
        (30, 20, 20, true),
        (290, 0, 0, true),
        (3600, 0, 0, true),
        (10, 1, 1, true),
        (3600, 1, 0, false),
        (30, 20, 20, true),
        (7 * 24 * 3600, 0, 0, false),
    ] {
        assert_eq!(
            answer(&mut world, seconds, requests, errors),
            is_listed,
            "{errors}/{requests}"
        );
    }
}

#[test]
fn each_deployment_is_judged_by_its_own_responses() {
    let mut world = routed(1);
    deploy(&mut world, 1, "good");
    assert!(!answer(&mut world, 1, 5000, 0));

    deploy(&mut world, 2, "bad");
    assert!(answer(&mut world, 1, 20, 20));
    assert!(
        world
            .only()
            .ends_with("$ shoal deploy --rollback 1 --project-name shop")
    );

    deploy(&mut world, 3, "good");
    assert!(answer(&mut world, 5, 0, 0));
    assert!(!world.only().contains("rollback"));
    assert!(!answer(&mut world, 20, 0, 0));

    assert!(answer(&mut world, 10, 20, 20));
    assert!(!world.only().contains("rollback"));
}

#[test]
fn maintenance_needs_no_tasks_and_ends_with_its_stack() {
    let mut world = routed(0);
    world.wait(60);
    assert_eq!(world.keys().len(), 1);

    let start = world
        .state
        .edit_project("shop", |own| own.maintenance = Some(Box::default()));
    world.apply(start.unwrap());
    world.assert_healthy();
    assert!(end_orphaned_maintenance(&world.state).is_empty());

    let id = world.service().id;
    world.apply(Change::RemoveService { id });
    assert_eq!(end_orphaned_maintenance(&world.state).len(), 1);
}

#[test]
fn a_hung_task_is_reported_at_once_and_is_critical_if_no_other_is_ready() {
    for (ready, key) in [(0, "service_unready/web"), (1, "task_unready/web")] {
        let mut world = routed(ready);
        world.task(2, TaskState::Running, Unready::Hung.prefix());
        assert_eq!(world.keys(), [key]);
    }
}

#[test]
fn a_ready_task_that_does_not_answer_a_router_is_reported() {
    let mut world = routed(0);
    let task = world.task(1, TaskState::Running, "");
    let node = world.state.nodes().next().unwrap();
    let (id, mut description) = (node.id, Box::new(node.description.clone()));
    description.extensions.silent_tasks.insert(task);
    world.apply(Change::SetNodeDescription { id, description });
    world.assert_healthy();

    world.wait(30);
    assert_eq!(world.keys(), ["task_unreachable/web"]);
}
