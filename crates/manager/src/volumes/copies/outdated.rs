//! Handles volumes that moved or failed over after the backup from which the managers were restored.

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{MovePhase, Node, Replication, Volume, VolumeCopy},
};

use super::replication::{self, replica_nodes};
use crate::volumes::nodes::{copy_on, home_copy, node_name};

/// Returns whether the home has sent its copy in a move that the record does not know. The home
/// reveals this even while the node that received the data is down.
fn was_sent_away(state: &State, volume: &Volume) -> bool {
    let body = &volume.body;
    // The backup may have been taken before the last pass of the move.
    let is_early = was_restored(state) && body.moving.is_some_and(|m| m.phase < MovePhase::Syncing);
    home_copy(state, volume).is_some_and(|copy| {
        copy.was_sent && (is_early || copy.epoch >= body.last_epoch || awaits_target(state, volume))
    })
}

/// Returns whether the target of the last move has not reported since a restore. If the backup was
/// taken during the last pass, only that node knows whether the move succeeded.
fn awaits_target(state: &State, volume: &Volume) -> bool {
    let body = &volume.body;
    let failed = body.failure.as_ref().map(|failure| failure.to);
    // A cancelled move leaves no record of its target.
    let target = body.moving.map(|moving| moving.to).or(failed);

    unreported_nodes(state).any(|node| target.is_none_or(|target| target == node.id))
}

/// Returns the nodes whose description is still the one from the managers' backup.
pub(crate) fn unreported_nodes(state: &State) -> impl Iterator<Item = &Node> {
    let epoch = state.cluster().map_or(0, |cluster| cluster.epoch);
    state
        .nodes()
        .map(AsRef::as_ref)
        .filter(move |node: &&Node| {
            let reported = &node.description.extensions;
            reported.cluster_epoch < u64::from(epoch)
        })
}

fn was_restored(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| cluster.epoch > 0)
}

/// Returns whether a replica has become a home without the record's knowledge. A sole manager that
/// is restored leads at once, before a user forces a new cluster.
fn has_promoted_replica(state: &State, volume: &Volume) -> bool {
    replica_nodes(volume)
        .filter_map(|node| copy_on(state.node(&node)?, &volume.name))
        .any(|copy| copy.is_image && copy.epoch > volume.body.last_epoch)
}

/// Returns the newest copy that the record does not know. Unless the managers were restored, such
/// a copy comes from another cluster.
fn newer_copy<'a>(state: &'a State, volume: &Volume) -> Option<(&'a Node, VolumeCopy)> {
    let was_sent = was_sent_away(state, volume);
    if volume.body.home.is_none()
        || !(was_restored(state) || was_sent || has_promoted_replica(state, volume))
    {
        return None;
    }

    // A task has used the result of a move that the record regards as unfinished or failed.
    let body = &volume.body;
    let has_taken_over = |copy: &VolumeCopy| {
        copy.epoch > body.epoch
            && copy.epoch == body.last_epoch
            && copy.has_task_data
            && home_copy(state, volume).is_some_and(|home| home.was_sent)
    };
    let copies = state
        .nodes()
        .filter_map(|node| Some((&**node, copy_on(node, &volume.name)?)));
    copies
        .filter(|(_, copy)| {
            !copy.has_options && (copy.epoch > body.last_epoch || has_taken_over(copy))
        })
        .filter(|(node, copy)| was_sent || !copy.is_empty || Some(node.id) == volume.body.home)
        .max_by_key(|(_, copy)| copy.epoch)
}

/// Returns a node whose replica has an epoch that the record does not know. A failover leaves no
/// mark on the former home, so nothing else reveals it while the new home is down.
fn newer_replica<'a>(state: &'a State, volume: &Volume) -> Option<&'a Node> {
    if volume.body.home.is_none() || !was_restored(state) {
        return None;
    }

    state.nodes().map(|node| &**node).find(|node| {
        let replica = node.description.extensions.replicas.get(&volume.name);
        replica.is_some_and(|replica| replica.epoch > volume.body.last_epoch)
    })
}

/// Returns whether the volume's replicas were last recorded before a restore of the managers, and
/// no user has selected a copy since.
pub(crate) fn has_restored_replicas(state: &State, volume: &Volume) -> bool {
    let epoch = state.cluster().map_or(0, |cluster| cluster.epoch);
    let record = volume.extensions.replication.as_ref();
    record.is_some_and(|record| {
        record.cluster_epoch < u64::from(epoch) && record.epoch >= volume.body.first_epoch
    })
}

/// Returns why a failover cannot be ruled out. Any node may have got a replica after the backup.
fn possible_failover(state: &State, volume: &Volume) -> Option<String> {
    let home = volume
        .body
        .home
        .filter(|_| has_restored_replicas(state, volume))?;
    let silent = unreported_nodes(state).find(|node| node.id != home)?;

    let (name, node) = (&volume.name, node_name(state, silent.id));
    Some(format!(
        "its volume {name} may have failed over to {node}, which has not reported since the \
         managers were restored. If that node is lost: shoal node rm --force {node}"
    ))
}

/// Returns why no task may start on the copy on the recorded home.
pub(crate) fn outdated(state: &State, volume: &Volume) -> Option<String> {
    superseded(state, volume).or_else(|| possible_failover(state, volume))
}

/// Returns the evidence of a newer copy. It also stops the tasks that are running.
pub(crate) fn superseded(state: &State, volume: &Volume) -> Option<String> {
    let name = &volume.name;
    let problem = match newer_copy(state, volume) {
        Some((node, copy)) if !copy.was_sent && !copy.has_task_data => format!(
            "has a newer copy on {}, which may be the result of a failed move",
            node_name(state, node.id)
        ),
        Some((node, copy)) if !copy.was_sent => {
            format!("has a newer copy on {}", node_name(state, node.id))
        }
        None if !was_sent_away(state, volume) => format!(
            "has a newer replica on {}, so its current home has not reported yet",
            node_name(state, newer_replica(state, volume)?.id)
        ),
        _sent => "has moved to a node that has not reported it yet".to_owned(),
    };
    Some(format!(
        "its volume {name} {problem}. To select a copy: shoal volume home {name} NODE"
    ))
}

/// Returns the change that records the unknown moves, if the reports show where they ended.
/// Otherwise two copies may each have writes that the other lacks, and a user must choose.
pub(crate) fn catch_up(state: &State, volume: &Volume, now: Timestamp) -> Option<Change> {
    let (_, newest) = newer_copy(state, volume)?;
    let home = home_copy(state, volume)?;

    // A copy that no task has used may be the result of a failed move, whatever its epoch.
    let copies = state.volume_copies(&volume.name);
    let used = copies.filter(|(_, copy)| copy.has_task_data || copy.was_sent);
    let (node, copy) = used.max_by_key(|(_, copy)| copy.epoch)?;
    let was_replaced = home.epoch > volume.body.epoch && !home.has_task_data;
    let descends = volume.body.home == Some(node.id) || home.was_sent || was_replaced;
    // The recorded home's report may still be the one from the backup, so it proves nothing.
    let is_unknown = copy.epoch > volume.body.epoch;
    if copy.was_sent || !is_unknown || !descends {
        return None;
    }

    // A replica of a newer, unused copy would refuse every round. A user's choice gets a new epoch.
    let skips_replica = state
        .nodes()
        .filter_map(|node| node.description.extensions.replicas.get(&volume.name))
        .any(|replica| replica.epoch > copy.epoch && replica.epoch <= newest.epoch);
    if skips_replica {
        return None;
    }

    let mut updated = volume.clone();
    if let Some(stored) = &volume.extensions.replication {
        // A failover may have interrupted a move, so even a sent copy can have writes of its own.
        let mut record = Replication {
            epoch: copy.epoch,
            cluster_epoch: stored.cluster_epoch,
            promotion: None,
            handover: None,
            ..replication::current(state, volume)
        };
        replication::disarm(&mut record);
        updated.extensions.replication = Some(Box::new(record));
        updated.fail_over(node.id, copy.epoch, now);
    }
    updated.catch_up(node.id, copy.epoch, newest.epoch, now);
    Some(Change::update_named(volume.meta.version, updated.into()))
}

/// Returns whether the volume may have failed over after the backup of restored managers. The
/// record must then stay as it is, because an update would end the wait and the lease.
pub(crate) fn is_in_doubt(state: &State, volume: &Volume) -> bool {
    has_restored_replicas(state, volume) && outdated(state, volume).is_some()
}
