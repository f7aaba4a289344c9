//! Finds the tasks of one slot, without reading the other tasks of a large service.

use std::sync::Arc;

use shoal_types::{
    ServiceId, TaskId,
    object::{Task, TaskSlot},
};

use super::State;

/// Stands for a service and a slot. Two slots may share a key, which keeps the index small.
pub(super) type Key = (u32, u32);

pub(super) fn key(service: ServiceId, slot: &TaskSlot) -> Key {
    let number = match slot {
        TaskSlot::Slot(slot) => u32::try_from(slot.0).unwrap_or(u32::MAX),
        TaskSlot::Node(node) => digest(node.as_str()),
    };
    (digest(service.as_str()), number)
}

fn digest(id: &str) -> u32 {
    let step = |sum: u32, byte| sum.wrapping_mul(37).wrapping_add(u32::from(byte));
    id.bytes().fold(0, step)
}

impl State {
    /// Returns the tasks in one slot of a service, by id.
    pub fn tasks_in_slot<'a>(
        &'a self,
        service: ServiceId,
        slot: &TaskSlot,
    ) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let (key, slot) = (key(service, slot), slot.clone());
        self.slot_tasks
            .range((key, TaskId::MIN)..=(key, TaskId::MAX))
            .filter_map(move |((_, id), ())| self.tasks.get(&(service, *id)))
            .filter(move |task| task.slot == slot)
    }
}
