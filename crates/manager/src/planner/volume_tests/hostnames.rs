//! A single replica with data keeps its host name.

use shoal_types::{
    TaskId,
    object::project::{Hold, LeftData},
    spec::{STACK_LABEL, ServiceSpec},
};

use super::*;

fn queue(stack: &str) -> ServiceSpec {
    let mut queue = unset(&format!("{stack}_my_queue"), &[&format!("{stack}_data")]);
    queue.labels.insert(STACK_LABEL.into(), stack.into());
    queue
}

/// Returns the running task of the first slot, and the name that the leader gave it.
fn first(world: &World, service: &str) -> (TaskId, String) {
    let tasks = world
        .state
        .tasks_of(world.state.service_named(service).unwrap().id);
    let running = tasks.filter(|task| task.status.state == TaskState::Running);
    let task = running.min_by_key(|task| &task.slot).unwrap();
    (task.id, task.extensions.hostname.clone())
}

fn scale(world: &mut World, replicas: u64) {
    world.update("shop_my_queue", |spec| {
        spec.mode = ServiceMode::Replicated { replicas }
    });
}

fn assert_lasts(world: &mut World, name: &str) {
    let steps: [fn(&mut World); 4] = [
        |world| world.update("shop_my_queue", |spec| spec.task.force_update += 1),
        |world| {
            scale(world, 2);
            world.update("shop_my_queue", |spec| spec.task.force_update += 1);
        },
        |world| {
            scale(world, 0);
            scale(world, 1);
        },
        |world| {
            let id = world.state.service_named("shop_my_queue").unwrap().id;
            world.commit(vec![Change::RemoveService { id }]);
            world.settle();
            world.create(queue("shop"));
        },
    ];
    for (number, step) in steps.into_iter().enumerate() {
        step(world);
        assert_eq!(first(world, "shop_my_queue").1, name, "step {number}");
    }
}

#[test]
fn a_new_service_is_named_after_itself() {
    let mut world = World::current();
    world.create(queue("shop"));
    assert_lasts(&mut world, "my-queue");
}

#[test]
fn an_upgrade_restarts_no_task_and_keeps_its_name_even_through_a_rename() {
    let mut world = World::new();
    world.create(queue("shop"));
    let before = first(&world, "shop_my_queue");
    // Earlier releases stored no name in a task.
    let mut task = Box::new((**world.state.task(&before.0).unwrap()).clone());
    task.extensions.hostname.clear();
    world.commit(vec![
        Change::RemoveTask { id: task.id },
        Change::CreateTask(task),
    ]);

    world.wait(30);
    assert_eq!(first(&world, "shop_my_queue"), (before.0, String::new()));

    let name = before.0.container().short().to_owned();
    assert_lasts(&mut world, &name);

    let (to, data) = ("store".to_owned(), LeftData::Earlier);
    let old = world.state.service_named("shop_my_queue").unwrap().id;
    world.commit(crate::testing::hold(
        &world.state,
        old,
        &Hold::Renamed { to, data },
    ));
    world.store(1, "store_data", Some(0));
    let id = Id::from_random([9; 17]);
    let claim = volumes::set_volume_home(&world.state, "store_data", node_id(1), id, world.now);
    world.commit(claim.unwrap());
    world.create(queue("store"));
    assert_eq!(first(&world, "store_my_queue").1, name);
}

#[test]
fn other_services_keep_the_names_of_swarm() {
    let edits: [fn(&mut ServiceSpec); 4] = [
        |spec| spec.task.container.mounts.clear(),
        |spec| spec.task.container.mounts[0].read_only = true,
        |spec| spec.task.container.hostname = "own".into(),
        |spec| spec.mode = ServiceMode::Replicated { replicas: 2 },
    ];
    for edit in edits {
        let (mut world, mut spec) = (World::current(), queue("shop"));
        edit(&mut spec);
        world.create(spec);
        assert_eq!(first(&world, "shop_my_queue").1, "");
    }
}
