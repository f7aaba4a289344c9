//! Chooses the slots in which a replicated service needs a task.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use shoal_types::{Desired, NodeId, Slot, object::TaskPlace};

use super::{
    place::{Choice, Place},
    view::ServiceView,
};

/// Keeps `replicas` filled slots, and fills the lowest free numbers when there are fewer.
pub(super) fn choose<'a>(
    view: &ServiceView<'_>,
    places: &[Place<'a>],
    replicas: u64,
) -> Choice<'a> {
    let (mut filled, empty): (Vec<_>, Vec<_>) = places
        .iter()
        .copied()
        .partition(|place| place.wanted().next().is_some() || place.finished(view).is_some());
    let wanted = usize::try_from(replicas).unwrap_or(usize::MAX);
    let removed = if filled.len() > wanted {
        sort_for_removal(view, &mut filled);
        filled.split_off(wanted)
    } else {
        Vec::new()
    };
    filled.sort_by_key(|place| place.at);

    let taken: BTreeSet<&TaskPlace> = filled.iter().map(|place| place.at).collect();
    let missing: Vec<TaskPlace> = (1..)
        .map(|slot| TaskPlace::Slot(Slot(slot)))
        .filter(|place| !taken.contains(place))
        .take((wanted - filled.len()).min(view.room))
        .collect();
    // Keep the history of slots that are refilled, and delete that of other empty slots.
    let refilled: BTreeSet<&TaskPlace> = missing.iter().collect();
    let forgotten: Vec<Place<'_>> = empty
        .into_iter()
        .filter(|place| !refilled.contains(place.at))
        .collect();
    Choice {
        surplus: removed
            .into_iter()
            .chain(forgotten)
            .map(|place| (place, Desired::Remove))
            .collect(),
        missing,
        kept: filled,
    }
}

/// Sorts the slots so that the last is removed first: slots without a node or with several tasks,
/// then slots on the nodes with the most replicas. Ties go to a slot that is not running, then to
/// the highest number. The remaining slots are balanced.
fn sort_for_removal(view: &ServiceView<'_>, places: &mut Vec<Place<'_>>) {
    places.sort_by_key(|place| (Reverse(place.is_running(view)), place.at));
    let mut copies: BTreeMap<NodeId, u32> = BTreeMap::new();
    let mut ordered: Vec<(u32, Place<'_>)> = std::mem::take(places)
        .into_iter()
        .map(|place| {
            let wanted: Vec<_> = place.wanted().collect();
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
            (copy, place)
        })
        .collect();
    ordered.sort_by_key(|(copy, _)| *copy);
    places.extend(ordered.into_iter().map(|(_, place)| place));
}
