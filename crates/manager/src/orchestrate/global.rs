//! Chooses the nodes on which a global service needs a task.

use std::collections::BTreeSet;

use shoal_types::{
    Desired,
    object::{Node, TaskSlot},
    spec::Availability,
};

use super::{
    outage::may_return,
    slot::{SlotSelection, SlotTasks},
    view::ServiceView,
};
use crate::{
    schedule::{Constraint, has_devices, runs_image},
    volumes::nodes::is_usable,
};

/// Keeps one task on each node that meets the constraints. A paused node keeps its task, but gets
/// none if it has none yet.
pub(super) fn choose<'a>(view: &ServiceView<'_>, slots: &[SlotTasks<'a>]) -> SlotSelection<'a> {
    let eligible = eligible(view);
    let mut selection = SlotSelection::default();
    let mut filled = BTreeSet::new();
    for slot in slots {
        let TaskSlot::Node(id) = slot.at else {
            selection.surplus.push((*slot, Desired::Remove));
            continue;
        };
        if view.state.node(id).is_none() {
            selection.surplus.push((*slot, Desired::Remove));
        } else if eligible.binary_search_by_key(id, |node| node.id).is_err() {
            let is_kept =
                slot.wanted().count() == 1 && slot.wanted().all(|task| may_return(view, task));
            if !is_kept {
                selection.surplus.push((*slot, Desired::Shutdown));
            }
        } else if slot.wanted().next().is_some() || slot.finished(view).is_some() {
            filled.insert(*id);
            selection.kept.push(*slot);
        }
    }
    selection.missing = eligible
        .iter()
        .filter(|node| !filled.contains(&node.id))
        .filter(|node| node.spec.availability == Availability::Active)
        .map(|node| TaskSlot::Node(node.id))
        .collect();
    selection
}

/// Returns the nodes that may run the service, ordered by id, whether or not they accept new tasks.
pub(super) fn eligible<'a>(view: &ServiceView<'a>) -> Vec<&'a Node> {
    let spec = &view.service.spec;
    let Ok(constraints) = Constraint::parse_all(&spec.task.placement.constraints) else {
        return Vec::new();
    };
    let nodes = view.state.nodes().map(AsRef::as_ref);
    let mut nodes: Vec<&Node> = nodes
        .filter(|node| is_usable(node))
        .filter(|node| constraints.iter().all(|c| c.matches(node)))
        .collect();

    // Under Swarm's rules, a node of another platform gets a task that stays pending.
    let can_run = |node: &&Node| {
        has_devices(node, &spec.task)
            && (!spec.extensions.compose || runs_image(node, &spec.task.placement.platforms))
    };
    // If no node can run the service, its pending tasks show the reason.
    if nodes.iter().any(can_run) {
        nodes.retain(can_run);
    }
    nodes
}
