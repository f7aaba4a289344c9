//! Finds split volumes: names under which tasks use different data on several nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, NodeId, TaskState,
    object::{NodeState, Service, Task, TaskSlot},
    spec::MountKind,
    template,
};

use crate::volumes::{mounts, nodes::copy_on};

/// The last task of a slot that has mounted a volume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Use<'a> {
    pub(crate) task: &'a Task,
    pub(crate) node: NodeId,
    pub(crate) writes: bool,
}

/// Returns the uses of all volumes, by name. It omits the services that expect a volume on each
/// node, and the tasks that are being replaced because their volume has another home.
pub(crate) fn uses(state: &State) -> BTreeMap<String, Vec<Use<'_>>> {
    uses_where(state, state.services(), |_| true)
}

/// Like [`uses`], for one volume.
pub(crate) fn uses_of<'a>(state: &'a State, volume: &str) -> Vec<Use<'a>> {
    let may_expand_to = |name: &str| name == volume || is_template_of(name, volume);
    uses_where(state, state.possible_volume_services(volume), may_expand_to)
        .remove(volume)
        .unwrap_or_default()
}

/// Returns whether `template` has a placeholder, and may expand to `volume`.
pub(crate) fn is_template_of(template: &str, volume: &str) -> bool {
    template
        .split_once("{{")
        .is_some_and(|(prefix, _)| volume.starts_with(prefix))
}

/// Returns the uses by the services that mount a volume whose unexpanded name is selected.
fn uses_where<'a>(
    state: &'a State,
    services: impl Iterator<Item = &'a Arc<Service>>,
    is_selected: impl Fn(&str) -> bool,
) -> BTreeMap<String, Vec<Use<'a>>> {
    let mut uses: BTreeMap<String, Vec<Use<'_>>> = BTreeMap::new();
    let services = services.filter(|service| {
        let mut mounted = service.spec.task.container.mounts.iter();
        mounted
            .any(|mount| matches!(&mount.kind, MountKind::Volume { name, .. } if is_selected(name)))
            && mounts::follows_homes(state, &service.spec)
    });

    for service in services {
        let mut tasks: Vec<_> = state
            .tasks_of(service.id)
            .filter(|task| has_started(task))
            .collect();
        tasks.sort_by_key(|task| task.meta.created_at);
        let last: BTreeMap<_, _> = tasks
            .into_iter()
            .map(|task| (task.slot.clone(), task))
            .collect();

        for task in last
            .into_values()
            .filter(|task| task.desired != Desired::Remove)
        {
            let Some(host) = task.node.and_then(|node| state.node(&node)) else {
                continue;
            };
            for name in mounts::names(task).filter(|name| !is_outdated(state, task, name)) {
                if copy_on(host, &name).is_some_and(|copy| copy.has_options) {
                    continue;
                }
                let node = host.id;
                let writes = access(state, task, &name) == Some(true);
                uses.entry(name)
                    .or_default()
                    .push(Use { task, node, writes });
            }
        }
    }
    uses
}

/// Returns the volumes of the tasks that wait for a node, each with one of their services.
pub(crate) fn awaited(state: &State) -> BTreeMap<String, &Service> {
    let mut awaited = BTreeMap::new();
    for task in state.tasks() {
        if task.status.state == TaskState::Pending
            && task.desired.wants_run()
            && let Some(service) = state.service(&task.service)
        {
            let names = mounts::names(task).filter(|_| !is_per_node(state, task));
            awaited.extend(names.map(|name| (name, &**service)));
        }
    }
    awaited
}

/// Returns the volumes of which the task expects the cluster's only copy, including the volume with
/// its anonymous volumes.
pub(crate) fn single_copies(state: &State, task: &Task) -> Vec<String> {
    if is_per_node(state, task) {
        return Vec::new();
    }

    let anonymous = task
        .anonymous_volume()
        .filter(|name| state.volume_copies(name).next().is_some());
    mounts::names(task)
        .filter(|name| !mounts::has_options(state, name))
        .chain(anonymous)
        .collect()
}

pub(crate) fn has_started(task: &Task) -> bool {
    task.node.is_some()
        && task.status.state >= TaskState::Starting
        && task.status.state != TaskState::Rejected
}

/// Returns whether the task used a copy that the cluster has left on purpose.
fn is_outdated(state: &State, task: &Task, name: &str) -> bool {
    let Some(volume) = state
        .volume(name)
        .filter(|volume| volume.body.home != task.node)
    else {
        return false;
    };

    let has_claim = task
        .extensions
        .volumes
        .iter()
        .any(|claim| claim.name == name);
    let has_moved_since = volume.body.epoch != volume.body.first_epoch
        && task.status.state.is_terminal()
        && task.meta.created_at <= volume.body.since;
    has_claim || has_moved_since || precedes_merge(state, task, name)
}

/// Returns whether the task was away from the volume's home when a user selected that home.
fn precedes_merge(state: &State, task: &Task, name: &str) -> bool {
    state.volume(name).is_some_and(|volume| {
        volume.body.home != task.node && volume.extensions.selected_at >= Some(task.meta.created_at)
    })
}

/// Returns whether an assigned task can write to the volume, or `None` if it does not mount it.
pub(crate) fn access(state: &State, task: &Task, volume: &str) -> Option<bool> {
    let node = &state.node(&task.node?)?.description;
    let mounts = task.spec.container.mounts.iter().filter(|mount| {
        matches!(&mount.kind, MountKind::Volume { name, .. } if template::expanded(name, task, node) == volume)
    });
    mounts.map(|mount| !mount.read_only).max()
}

/// Returns whether the task uses its node's own volumes: it is global, or has the policy `any`.
pub(crate) fn is_per_node(state: &State, task: &Task) -> bool {
    let service = state.service(&task.service);
    matches!(task.slot, TaskSlot::Node(_))
        || service.is_some_and(|service| !mounts::follows_homes(state, &service.spec))
}

/// Returns whether a task that expects a volume on each node mounts the copy on `node`.
pub(crate) fn is_node_local(state: &State, name: &str, node: NodeId) -> bool {
    let mut tasks = state.tasks_on(node);
    tasks.any(|task| access(state, task, name) == Some(true) && is_per_node(state, task))
}

/// Returns the home, and the nodes on which tasks use a copy with data. A running writer counts
/// even if its copy is empty, because reports lag.
pub(crate) fn data_nodes(state: &State, name: &str, uses: &[Use<'_>]) -> BTreeSet<NodeId> {
    let home = state.volume(name).and_then(|volume| volume.body.home);
    let holders = state.distinct_copies(name).map(|(node, _)| node.id);
    let used = holders.filter(|node| uses.iter().any(|used| used.node == *node));
    let writers = uses
        .iter()
        .filter(|used| used.writes && is_active(state, used));
    used.chain(writers.map(|used| used.node))
        .chain(home)
        .collect()
}

/// Returns whether the task runs on a node that is up.
pub(crate) fn is_active(state: &State, used: &Use<'_>) -> bool {
    let node = state.node(&used.node);
    !used.task.status.state.is_terminal()
        && node.is_some_and(|node| node.status.state != NodeState::Down)
}

/// Returns the nodes with data that the volume's tasks must not be separated from.
///
/// Unused copies count only if the volume has no record and none of its copies is used.
pub(crate) fn holders(state: &State, name: &str) -> BTreeSet<NodeId> {
    // The leader asks for every volume after each change of a node, so skip the scan of services.
    if let Some(volume) = state.volume(name)
        && let Some(home) = volume.body.home
        && state
            .volume_copies(name)
            .all(|(node, copy)| node.id == home || volume.body.supersedes(copy.epoch))
    {
        return BTreeSet::from([home]);
    }

    let mut holders = data_nodes(state, name, &uses_of(state, name));
    if holders.is_empty() && state.volume(name).is_none() {
        holders.extend(state.distinct_copies(name).map(|(node, _)| node.id));
    }
    holders
}

/// Returns whether gathering the volume's tasks on one node would separate some from their data.
pub(crate) fn is_split(state: &State, name: &str) -> bool {
    holders(state, name).len() > 1
}

/// Returns whether the task must be replaced on the home of its volume, so that its copy can be merged.
pub(crate) fn is_gathered_away(state: &State, task: &Task) -> bool {
    task.node.is_some()
        && mounts::names(task).any(|name| precedes_merge(state, task, &name))
        && !is_per_node(state, task)
}
