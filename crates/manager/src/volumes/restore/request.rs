//! Turns the request to restore a volume into an operation, and chooses its node.

use std::collections::BTreeMap;

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, Slot, Timestamp, host_path,
    object::{
        Fork, Node, OperationPhase, OperationSource, Service, Task, Volume, VolumeId,
        VolumeOperation, VolumeState,
    },
    spec::{MountKind, Protect, STACK_LABEL},
};

use super::operations::failed;
use crate::{
    schedule::{Request, takes_new_tasks},
    volumes::{
        copies::{archives::volume_owner, split},
        directories,
        error::{CANCELLED, VolumeError},
        lifecycle::{self, Action, claim_epoch, edited},
        mounts::{self, next_task},
        nodes::{copy_on, existing_node, is_lost, node_name},
        sets::members::ServiceGroup,
    },
};

/// A request to replace or create the volume `name`.
#[derive(Debug, Clone)]
pub(crate) struct Restore {
    pub(crate) name: String,
    pub(crate) source: OperationSource,
    /// The instant of the source's data.
    pub(crate) data_at: Option<Timestamp>,
    /// `None` selects the node that has the volume, or else one that suits its services.
    pub(crate) node: Option<NodeId>,
}

/// Returns the change that starts a restore. A volume without a record gets one with `new_id`.
pub(crate) fn start_restore(
    state: &State,
    request: &Restore,
    new_id: VolumeId,
    now: Timestamp,
) -> Result<Change, VolumeError> {
    let name = request.name.as_str();
    let record = state.volume(name);
    if let Some(volume) = record {
        lifecycle::check(state, volume, Action::Restore, now)?;
    }
    let node = restore_node(state, name, request.node)?;
    directories::check_restore(state, name, node.id)?;

    let tasks = next_tasks(state, name);
    let mut requested = tasks
        .iter()
        .filter_map(|t| mounts::protected(t).remove(name));
    let recorded = record.and_then(|volume| volume.extensions.protect.as_deref());
    let is_image = requested.any(|protect| protect.is_image())
        || recorded.is_some_and(Protect::is_image)
        || copy_on(node, name).is_some_and(|copy| copy.is_image);

    let start = |volume: &mut Volume| {
        // The node's copy may come from another claim or cluster.
        let stored = copy_on(node, name).map_or(0, |copy| copy.epoch);
        let mut epoch = volume.body.last_epoch.max(stored).saturating_add(1);
        if volume.body.home != Some(node.id) {
            epoch = epoch.max(claim_epoch(state, name, now));
        }

        let operation = VolumeOperation {
            epoch,
            previous_epoch: volume.body.epoch,
            node: node.id,
            source: request.source.clone(),
            data_at: request.data_at,
            is_image,
            phase: OperationPhase::Staging,
            overridden: None,
        };
        volume.begin_operation(operation);
    };
    if let Some(volume) = record {
        return Ok(edited(volume, start));
    }

    // An unclaimed copy must stay in use if the restore fails.
    let home = copy_on(node, name).map(|_| node.id);
    let mut body = VolumeState::new(home, claim_epoch(state, name, now), BTreeMap::new(), now);
    body.was_found = home.is_some();
    let mut volume = Volume::new(new_id, name, body);
    start(&mut volume);
    Ok(Change::create_named(volume))
}

/// Returns the change that ends a restore which has not begun to replace the volume.
pub(crate) fn cancel_restore(state: &State, name: &str, now: Timestamp) -> Option<Change> {
    let volume = state.volume(name)?;
    let operation = volume.extensions.operation.as_deref()?;
    (operation.phase < OperationPhase::Installing)
        .then(|| failed(volume, CANCELLED.to_owned(), now))
}

/// Returns the node that a restore of the volume would use, or why there is none.
pub(crate) fn restore_node<'a>(
    state: &'a State,
    name: &str,
    requested: Option<NodeId>,
) -> Result<&'a Node, VolumeError> {
    let name = name.to_owned();
    let record = state.volume(&name);
    if mounts::is_remote(state, &name) {
        return Err(VolumeError::HasOptions { name });
    }

    let mut holders = split::holders(state, &name);
    holders.retain(|node| !is_lost(state, *node));
    if holders.len() > 1 {
        return Err(VolumeError::Split { name });
    }

    let has_data = record.is_none_or(|volume| !volume.extensions.awaits_restore);
    match (holders.pop_first(), requested) {
        (Some(holder), None) => existing_node(state, holder),
        (Some(holder), Some(id)) if holder == id => existing_node(state, holder),
        (Some(holder), Some(id)) if has_data => Err(VolumeError::Elsewhere {
            name,
            home: node_name(state, holder),
            node: node_name(state, id),
        }),
        (_, Some(id)) if is_lost(state, id) => Err(VolumeError::Unavailable {
            node: node_name(state, id),
        }),
        (_, Some(id)) => existing_node(state, id),
        (None, None) => best_node(state, &name).ok_or(VolumeError::NoNode { name }),
    }
}

/// Chooses a node that suits the volume's services, and preferably has their other volumes.
fn best_node<'a>(state: &'a State, name: &str) -> Option<&'a Node> {
    let tasks = next_tasks(state, name);
    let requests: Vec<Request> = tasks.iter().map(Request::of).collect();
    let companions: Vec<NodeId> = tasks
        .iter()
        .flat_map(|task| mounts::names(task).collect::<Vec<_>>())
        .filter_map(|other| state.volume(&other)?.destination())
        .collect();

    let nodes = state.nodes().map(|node| &**node);
    nodes
        .filter(|node| takes_new_tasks(node))
        .min_by_key(|node| {
            let homes = state.volumes().filter(|v| v.destination() == Some(node.id));
            (
                node.description
                    .extensions
                    .missing_programs
                    .contains("restic"),
                // A constraint may name the lost node. The volume moves once the user has changed it.
                requests.iter().filter(|r| !r.suits(node)).count(),
                !companions.contains(&node.id),
                node.is_sick(),
                node.description.extensions.missing_programs.len(),
                copy_on(node, name).is_some(),
                homes.count(),
                node.id,
            )
        })
}

/// Returns the next task of each service that uses the volume or belongs to its group.
fn next_tasks(state: &State, name: &str) -> Vec<Task> {
    let group = ServiceGroup::of_volume(state, name);
    let members: Vec<&Service> = group.iter().flat_map(ServiceGroup::services).collect();
    let users = state.volume(name).map(|volume| &volume.body.users);

    let tasks = state.services().filter_map(|service| {
        let slot = users.and_then(|users| users.get(&service.spec.name));
        let task = next_task(service, slot.copied().unwrap_or(Slot(1)));
        let is_user = mounts::names(&task).any(|mounted| mounted == name)
            || name.starts_with(&task.anonymous_prefix())
            || (slot.is_some() && host_path::is_reserved(name))
            || members.iter().any(|member| member.id == service.id);
        is_user.then_some(task)
    });
    tasks.collect()
}

/// Returns the labels for a volume that a restore creates.
pub(crate) fn restored_labels(state: &State, name: &str) -> BTreeMap<String, String> {
    if let Some((volume, path)) = directories::all(state).find(|(volume, _)| volume.name == name) {
        return directories::labels(state, volume, path);
    }

    // A fork has no services yet.
    let mut forks = state.forks();
    if let Some((fork, copy)) = forks.find_map(|(fork, own)| Some((fork, own.volumes.get(name)?))) {
        let labels = [(STACK_LABEL, fork), (Fork::COPY_LABEL, &copy.source)];
        return labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
    }

    let mut all = BTreeMap::new();
    for mount in state.services().flat_map(|s| &s.spec.task.container.mounts) {
        if let MountKind::Volume {
            name: mounted,
            labels,
            ..
        } = &mount.kind
            && mounted == name
        {
            all.extend(labels.clone());
        }
    }

    // The stack's label lets its deploy token mount the volume, so a mount alone cannot set it.
    all.remove(STACK_LABEL);
    all.remove(host_path::DIRECTORY_LABEL);
    let owner = volume_owner(state, name).or_else(|| future_owner(state, name));
    all.extend(owner.map(|stack| (STACK_LABEL.to_owned(), stack)));
    all
}

/// Returns `staging` if `shop_data` of the stack `shop` is restored as the new volume
/// `staging_data`. That stack may not have been deployed yet.
fn future_owner(state: &State, name: &str) -> Option<String> {
    let operation = state.volume(name)?.extensions.operation.as_deref()?;
    let (OperationSource::Backup { volume, .. } | OperationSource::Snapshot { volume, .. }) =
        &operation.source
    else {
        return None;
    };

    let key = volume.strip_prefix(volume_owner(state, volume)?.as_str())?;
    let stack = name.strip_suffix(key)?;
    let is_new = state.volume_copies(name).next().is_none();
    (is_new && key.starts_with('_')).then(|| stack.to_owned())
}
