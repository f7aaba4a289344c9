//! Reads the stored record of a volume's replicas.

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, Timestamp,
    object::{ReplicaState, Replication, Volume},
};

/// Returns the record, adjusted for a move, claim or restore that has happened since it was stored.
pub(crate) fn current(state: &State, volume: &Volume) -> Replication {
    let body = &volume.body;
    let cluster_epoch = state
        .cluster()
        .map_or(0, |cluster| u64::from(cluster.epoch));
    let Some(stored) = volume.extensions.replication.as_deref() else {
        return Replication {
            epoch: body.epoch,
            cluster_epoch,
            origin: body.first_epoch,
            verified_at: state.clock(),
            ..Replication::default()
        };
    };

    let mut record = Replication {
        epoch: body.epoch,
        cluster_epoch,
        ..stored.clone()
    };
    if (stored.epoch, stored.cluster_epoch) != (body.epoch, cluster_epoch) {
        disarm(&mut record);
    }
    if stored.epoch != body.epoch {
        record.promotion = volume.pending_promotion();
        pass_on_damage(&mut record, false);
    }
    if let Some((moved, _)) = volume.finished_handover() {
        record.replicas.insert(moved.from, ReplicaState::Behind);
    }
    if stored.epoch < body.first_epoch {
        // The replicas have the data of an earlier claim.
        record.origin = body.first_epoch;
        for role in record.replicas.values_mut() {
            *role = (*role).max(ReplicaState::Seeding);
        }
    }

    record.handover = stored.handover.filter(|(m, _)| body.moving == Some(*m));
    record
        .replicas
        .retain(|node, _| Some(*node) != body.home && state.node(node).is_some());
    record
}

/// Rules out an automatic failover until the home and the replicas have reported again.
pub(crate) fn disarm(record: &mut Replication) {
    (record.lease, record.is_armed) = (None, false);
    for role in record.replicas.values_mut() {
        *role = (*role).max(ReplicaState::Behind);
    }
}

/// Ends the damage of the previous epoch. Later rounds build on the same blocks, so known or
/// suspected damage makes a verification due.
pub(crate) fn pass_on_damage(record: &mut Replication, is_suspected: bool) {
    if record.damage.take().is_some() || is_suspected {
        record.verified_at = Timestamp::EPOCH;
    }
}

/// Returns the change that stores `record`, unless the volume has changed.
pub(crate) fn store(mut volume: Volume, record: Option<Replication>) -> Change {
    volume.extensions.replication = record.map(Box::new);
    Change::update_named(volume.meta.version, volume.into())
}

/// Returns whether a move sends rounds instead of blocks. A round needs the current epoch on the
/// home, which a new claim gets only from its first task or from a transfer of blocks.
pub(crate) fn moves_by_rounds(volume: &Volume) -> bool {
    volume.extensions.replication.is_some() && volume.body.has_data
}

/// Returns whether the volume moves by rounds, and those of the current phase are not complete.
pub(crate) fn awaits_rounds(volume: &Volume) -> bool {
    let record = volume.extensions.replication.as_ref();
    moves_by_rounds(volume)
        && record
            .is_some_and(|record| record.handover.map(|(moving, _)| moving) != volume.body.moving)
}

/// Returns the nodes that have a replica or are getting one.
pub(crate) fn replica_nodes(volume: &Volume) -> impl Iterator<Item = NodeId> {
    let records = volume.extensions.replication.iter();
    let roles = records.flat_map(|record| &record.replicas);
    roles.filter_map(|(node, role)| (*role != ReplicaState::Retired).then_some(*node))
}

pub(crate) fn has_replica(volume: &Volume, node: NodeId) -> bool {
    replica_nodes(volume).any(|replica| replica == node)
}
