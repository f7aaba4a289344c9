//! Chooses the slots in which a replicated service needs a task.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use shoal_types::{Desired, NodeId, Slot, object::TaskSlot};

use super::{
    slot::{SlotSelection, SlotTasks},
    view::ServiceView,
};
use crate::volumes;

/// Keeps `replicas` filled slots, and fills the lowest free numbers when there are fewer.
pub(super) fn choose<'a>(
    view: &ServiceView<'_>,
    slots: &[SlotTasks<'a>],
    replicas: u64,
) -> SlotSelection<'a> {
    let (mut filled, empty): (Vec<_>, Vec<_>) = slots
        .iter()
        .copied()
        .partition(|slot| slot.wanted().next().is_some() || slot.finished(view).is_some());
    let wanted = usize::try_from(replicas).unwrap_or(usize::MAX);
    let removed = if filled.len() > wanted {
        // Slots are sorted. A service with claimed volumes loses its highest, as replicated databases expect.
        // So does a Compose service, whose replicas are known by their numbers.
        let extensions = &view.service.spec.extensions;
        let is_numbered = extensions.compose && extensions.autoscale.is_none();
        if !is_numbered && !volumes::claims_volumes(view.state, &view.service.spec) {
            sort_for_removal(view, &mut filled);
        }
        filled.split_off(wanted)
    } else {
        Vec::new()
    };
    filled.sort_by_key(|slot| slot.at);

    let taken: BTreeSet<&TaskSlot> = filled.iter().map(|slot| slot.at).collect();
    let vacated = vacated(view, &empty);
    let free = (1..)
        .map(|slot| TaskSlot::Slot(Slot(slot)))
        .filter(|slot| !taken.contains(slot) && !vacated.contains(slot));
    let missing: Vec<TaskSlot> = vacated
        .iter()
        .cloned()
        .chain(free)
        .take((wanted - filled.len()).min(view.max_new_tasks))
        .collect();
    // Keep the history of slots that are refilled, and delete that of other empty slots.
    let refilled: BTreeSet<&TaskSlot> = missing.iter().collect();
    let forgotten: Vec<SlotTasks<'_>> = empty
        .into_iter()
        .filter(|slot| !refilled.contains(slot.at))
        .collect();
    SlotSelection {
        surplus: removed
            .into_iter()
            .chain(forgotten)
            .map(|slot| (slot, Desired::Remove))
            .collect(),
        missing,
        kept: filled,
    }
}

/// Returns the empty slots that must be filled first, because their volume or their fence belongs to the slot's number.
/// Their last task was stopped, but not by scaling down.
fn vacated(view: &ServiceView<'_>, empty: &[SlotTasks<'_>]) -> BTreeSet<TaskSlot> {
    let spec = &view.service.spec;
    let stopped = empty.iter().filter(|slot| {
        slot.tasks
            .last()
            .is_some_and(|task| task.desired == Desired::Shutdown)
            && (spec.extensions.single_writer || volumes::claims_volumes(view.state, spec))
    });
    stopped.map(|slot| slot.at.clone()).collect()
}

/// Sorts the slots so that the last is removed first: slots without a node or with several tasks,
/// then slots on the nodes with the most replicas. Ties go to a slot that is not running, then to
/// the highest number. The remaining slots are balanced.
fn sort_for_removal(view: &ServiceView<'_>, slots: &mut Vec<SlotTasks<'_>>) {
    slots.sort_by_key(|slot| (Reverse(slot.is_running(view)), slot.at));
    let mut copies: BTreeMap<NodeId, u32> = BTreeMap::new();
    let mut ordered: Vec<(u32, SlotTasks<'_>)> = std::mem::take(slots)
        .into_iter()
        .map(|slot| {
            let wanted: Vec<_> = slot.wanted().collect();
            let node = match wanted.as_slice() {
                [only] => only.node,
                _several => None,
            };
            let copy = match node {
                Some(node) => {
                    let count = copies.entry(node).or_default();
                    *count += 1;
                    *count
                }
                None => u32::MAX,
            };
            (copy, slot)
        })
        .collect();
    ordered.sort_by_key(|(copy, _)| *copy);
    slots.extend(ordered.into_iter().map(|(_, slot)| slot));
}
