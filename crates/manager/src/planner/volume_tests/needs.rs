//! The copies that cannot be removed, by themselves or with their node.

use super::*;
use crate::volumes::needs::{removal_obstacle, stranded};

fn is_needed(world: &World, node: u32, name: &str) -> bool {
    let node = world.state.node(&node_id(node)).unwrap();
    removal_obstacle(&world.state, node, name).is_some()
}

fn scale(world: &mut World, replicas: u64) {
    world.update("db", |db| db.mode = ServiceMode::Replicated { replicas });
}

#[test]
fn a_stopped_service_needs_the_current_copy_until_a_release() {
    let mut world = database(Follow);
    request_move(&mut world, "data", 2).unwrap();
    world.finish_moves();
    scale(&mut world, 0);
    assert_eq!(
        [1, 2].map(|node| is_needed(&world, node, "data")),
        [false, true]
    );

    release(&mut world).unwrap();
    assert!(!is_needed(&world, 2, "data"));
}

#[test]
fn a_template_names_the_volumes_of_the_slots_that_the_service_has() {
    let mut world = World::current();
    world.set_availability(2, Availability::Pause);
    world.set_availability(3, Availability::Pause);
    world.create(spec("db", 2, Follow, &["db-{{.Task.Slot}}"]));
    let needed = |world: &World| ["db-1", "db-2", "db-old"].map(|name| is_needed(world, 1, name));

    scale(&mut world, 1);
    assert_eq!(needed(&world), [true, false, false]);
    scale(&mut world, 0);
    assert_eq!(needed(&world), [true, true, false]);
}

#[test]
fn a_node_strands_only_current_data_that_no_other_node_has() {
    let on = |world: &World, node| {
        stranded(&world.state, world.state.node(&node_id(node)).unwrap()).join(" ")
    };
    let mut world = database(Follow);
    let mut agent = spec("agent", 1, Follow, &["cache"]);
    agent.mode = ServiceMode::Global;
    world.create(agent);
    world.edit_copy(1, "cache", |copy| copy.has_task_data = true);
    assert_eq!(on(&world, 1), "data");

    request_move(&mut world, "data", 2).unwrap();
    world.finish_moves();
    assert_eq!([on(&world, 1), on(&world, 2)], ["", "data"]);

    // The machine has joined again.
    world.store(3, "data", world.stored(2, "data"));
    assert_eq!(on(&world, 2), "");
}
