//! Services with a single writer.

use shoal_raft_store::Change;
use shoal_types::{
    Desired, Slot,
    object::{NodeState, TaskSlot},
    spec::{ServiceMode, ServiceSpec, VolumePolicy::Any},
};

use super::world::{World, spec};
use crate::testing::node_id;

#[test]
fn a_single_writer_is_replaced_only_after_its_node_reports_or_is_removed() {
    let mut world = World::new();
    let mut writer = spec("db", 1, Any, &["nfs"]);
    writer.extensions.single_writer = true;
    world.create(writer);
    world.set_state(1, NodeState::Down);
    world.wait(48 * 3600);
    assert!(
        world
            .reason("db")
            .contains("may still be running on node-1")
    );
    world.set_state(1, NodeState::Ready);
    let node = world.running("db")[0];
    world.set_state(node, NodeState::Down);
    assert_eq!(world.running("db"), [0; 0]);
    world.commit(vec![Change::RemoveNode { id: node_id(node) }]);
    world.settle();
    assert_eq!(world.running("db").len(), 1);
}

#[test]
fn a_task_that_loses_its_node_is_replaced_in_the_same_slot() {
    let mut world = World::new();
    let mut db = spec("db", 3, Any, &["data-{{.Task.Slot}}"]);
    db.task.placement.constraints = vec!["node.labels.old!=yes".to_owned()];
    db.extensions.single_writer = true;
    world.create(db);
    let service = world.state.service_named("db").unwrap().clone();
    let slots = |world: &World| -> Vec<TaskSlot> {
        let tasks = world.state.tasks_of(service.id);
        let wanted = tasks.filter(|task| task.desired.wants_run());
        wanted.map(|task| task.slot.clone()).collect()
    };
    // Scaling down may keep any slot.
    let third = TaskSlot::Slot(Slot(3));
    let desired = Desired::Remove;
    let others = world.state.tasks().filter(|task| task.slot != third);
    let changes = others.map(|task| Change::SetTaskDesired {
        id: task.id,
        desired,
    });
    let changes: Vec<Change> = changes.collect();
    world.commit(changes);
    world.update("db", |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 1 };
    });
    let before = world.running("db");
    let node = world.state.node(&node_id(before[0])).unwrap();
    let (id, version, mut spec) = (node.id, node.meta.version, node.spec.clone());
    spec.labels.insert("old".to_owned(), "yes".to_owned());
    world.commit(vec![Change::UpdateNodeSpec { id, version, spec }]);
    world.settle();
    assert_eq!(slots(&world), [third]);
    let after = world.running("db");
    assert!(after.len() == 1 && after != before);
}

#[test]
fn a_single_writer_waits_for_a_removed_service_of_the_same_name() {
    for names in [&["nfs"][..], &[]] {
        let mut world = World::new();
        let mut writer = spec("db", 1, Any, names);
        writer.extensions.single_writer = true;
        let label = ServiceSpec::WRITERS_LABEL.to_owned();
        writer.labels.insert(label, "one".to_owned());
        world.create(writer.clone());
        world.set_state(1, NodeState::Down);
        let id = world.state.service_named("db").unwrap().id;
        world.commit(vec![Change::RemoveService { id }]);
        world.wait(48 * 3600);
        world.create(writer);
        assert!(world.reason("db").contains("still be running on node-1"));
        world.set_state(1, NodeState::Ready);
        assert_eq!(world.running("db").len(), 1);
    }
}
