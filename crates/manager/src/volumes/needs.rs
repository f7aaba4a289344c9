//! Decides which copies of volumes must not be removed, by themselves or with their node.
//!
//! A container protects a volume only while it exists. A stopped service has none.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    Slot,
    anonymous::prefix_in,
    object::{Node, NodeState, Service, TaskSlot, VolumeCopy, project::Hold},
    spec::MountKind,
    template,
};

use super::{
    copies::split,
    mounts::{self, next_task},
    nodes::copy_on,
    placement::anonymous,
};
use crate::projects::holds;

/// Returns why the copy of the volume `name` on `node` must stay. It continues "volume is in use".
pub fn removal_obstacle(state: &State, node: &Node, name: &str) -> Option<String> {
    let volume = state.volume(name);
    let is_current = match volume {
        None => true,
        Some(volume) => {
            let target = volume.body.moving.map(|moving| moving.to);
            [volume.body.home, target].contains(&Some(node.id))
        }
    };

    let mut users = state.possible_volume_services(name);
    let user = users.find(|service| {
        uses(state, service, node, name) && (is_current || has_own_copy(state, service, node, name))
    });
    if let Some(service) = user {
        let release = match volume {
            Some(_) if is_current => format!(", or give up the data: shoal volume release {name}"),
            _ => String::new(),
        };
        let user = &service.spec.name;
        return Some(format!(
            "by service {user}: remove the service first{release}"
        ));
    }

    let stack = volume
        .filter(|_| is_current)?
        .extensions
        .undone_in
        .as_ref()?;
    Some(format!(
        "as the only copy of what {stack} wrote before its rename was undone: \
         run shoal project -p {stack} rm --volumes"
    ))
}

/// Returns the [`removal_obstacle`] of each volume that `node` reports.
pub(crate) fn obstacles_on(state: &State, node: &Node) -> BTreeMap<String, String> {
    let names = node.description.extensions.volumes.keys();
    names
        .filter_map(|name| Some((name.clone(), removal_obstacle(state, node, name)?)))
        .collect()
}

/// Returns whether the service needs this copy although the volume has another home.
fn has_own_copy(state: &State, service: &Service, node: &Node, name: &str) -> bool {
    let Some(volume) = state.volume(name).filter(|own| own.body.home.is_some()) else {
        return false;
    };
    let is_separate = copy_on(node, name)
        .is_some_and(|copy| !copy.is_empty && !volume.body.supersedes(copy.epoch));
    is_separate
        && ((copy_on(node, name).is_some_and(|copy| copy.epoch == 0)
            && mounts::is_per_node(state, &service.spec))
            || split::holders(state, name).contains(&node.id))
}

/// Returns whether a task of the service would mount the volume on `node`, now or after a start.
pub(super) fn uses(state: &State, service: &Service, node: &Node, name: &str) -> bool {
    let spec = &service.spec;
    // The Docker host still has the data, and a failed copy must be removable.
    if matches!(holds::of(state, service), Some(Hold::Migrating(_))) {
        return false;
    }
    if prefix_in(name).is_some() && is_inherited(state, service, name) {
        return true;
    }

    let mut sources = spec
        .task
        .container
        .mounts
        .iter()
        .filter_map(|mount| match &mount.kind {
            // The next task mounts the same device again, so a removal only changes the options.
            MountKind::Volume { driver_options, .. } if driver_options.contains_key("device") => {
                None
            }
            MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } => Some(name),
            _ => None,
        });
    sources.any(|source| expands_to(state, service, node, source, name))
}

fn expands_to(state: &State, service: &Service, node: &Node, source: &str, name: &str) -> bool {
    if !source.contains("{{") {
        return source == name;
    }

    // If the template has the slot, the name has its number.
    let numbers = name.split(|c: char| !c.is_ascii_digit());
    let slots = numbers
        .filter_map(|digits| digits.parse().ok())
        .chain([1])
        .map(Slot);
    slots
        .filter(|slot| has_slot(state, service, *slot))
        .any(|slot| {
            let mut task = next_task(service, slot);
            task.node = Some(node.id);
            template::expanded(source, &task, &node.description) == name
        })
}

/// Returns whether `name` has the anonymous volumes that the next task of a slot inherits.
fn is_inherited(state: &State, service: &Service, name: &str) -> bool {
    let rest = name.strip_prefix(&service.anonymous_prefix());
    let Some((slot, generation)) = rest.and_then(|rest| rest.split_once('.')) else {
        return false;
    };

    let prefix = name.strip_suffix(generation).unwrap_or(name);
    slot.parse()
        .ok()
        .is_none_or(|slot| has_slot(state, service, Slot(slot)))
        && anonymous::copies(state, prefix).all(|(other, ..)| other.as_str() <= name)
}

/// A slot that was scaled away has left its volumes behind. A stopped service keeps all of them.
fn has_slot(state: &State, service: &Service, slot: Slot) -> bool {
    let mut tasks = state.tasks_in_slot(service.id, &TaskSlot::Slot(slot));
    service
        .replicas()
        .is_none_or(|replicas| replicas == 0 || slot.0 <= replicas)
        || tasks.any(|task| task.desired.wants_run())
}

/// Returns the volumes whose current data the cluster would lose with `node`.
pub(crate) fn stranded<'a>(state: &State, node: &'a Node) -> Vec<&'a str> {
    let is_stranded = |name: &str, copy: &VolumeCopy| {
        let mut users = state
            .possible_volume_services(name)
            .filter(|own| uses(state, own, node, name));
        let is_current = match state.volume(name) {
            // The anonymous volumes of several replicas are caches, which no task waits for.
            _ if prefix_in(name).is_some() => {
                users.any(|own| matches!(own.replicas(), Some(0 | 1)))
                    && state
                        .volume(name)
                        .is_none_or(|own| own.body.home == Some(node.id))
            }
            Some(volume) if volume.body.home == Some(node.id) => true,
            Some(volume) => {
                volume.body.home.is_some() && split::holders(state, name).contains(&node.id)
            }
            None => copy.has_task_data && users.any(|own| !mounts::is_per_node(state, &own.spec)),
        };
        is_current && !has_rejoined(state, node, name, copy)
    };

    let copies = node.description.extensions.volumes.iter();
    copies
        .filter(|(name, copy)| !copy.has_options && !copy.is_empty && is_stranded(name, copy))
        .map(|(name, _)| name.as_str())
        .collect()
}

/// Returns whether the machine of `old` has joined again under a new ID, and still has the copy.
fn has_rejoined(state: &State, old: &Node, name: &str, copy: &VolumeCopy) -> bool {
    state.volume_copies(name).any(|(new, other)| {
        // The host name alone proves nothing, because machines from one image often share it.
        let is_same_machine = old.description.hostname == new.description.hostname
            && old.status.addr == new.status.addr
            && old.lan_addr() == new.lan_addr();
        new.id != old.id
            && new.status.state == NodeState::Ready
            && other.epoch == copy.epoch
            && !other.is_empty
            && (copy.epoch != 0 || is_same_machine)
    })
}
