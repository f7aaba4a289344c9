//! Adds the size, the replicas and the backups to the description of a cluster's volume.

use shoal_manager::{BackupStatus, ClusterUsage, State, backup_statuses};
use shoal_types::object::{OperationSource, ReplicaState, Volume};

use super::swarm_volumes::{self, volume_node};
use crate::wire;

/// The facts that the volumes of one response share.
pub(super) struct VolumeFacts<'a> {
    state: &'a State,
    usage: &'a ClusterUsage,
    pub(super) backups: Vec<BackupStatus>,
}

impl<'a> VolumeFacts<'a> {
    pub(super) fn new(state: &'a State, usage: &'a ClusterUsage) -> Self {
        Self {
            state,
            usage,
            backups: backup_statuses(state, shoal_engine::clock::now()),
        }
    }

    pub(super) fn show(&self, name: &str) -> wire::SwarmVolume {
        let mut shown = swarm_volumes::show(self.state, name);
        let Some(volume) = self.state.volume(name) else {
            return shown;
        };

        if let Some(status) = status(volume, &shown.status) {
            shown.status = status;
        }
        if let Some(usage) = self.usage.volume(name) {
            (shown.size, shown.image_size) = (Some(usage.used_bytes), usage.image_bytes);
        }

        let mut backups = self.backups.iter();
        if let Some(backup) = backups.find(|backup| backup.volume.as_deref() == Some(name)) {
            let damaged = backup.damage.as_ref().map(|_| "damaged");
            damaged
                .unwrap_or(backup.health.as_str())
                .clone_into(&mut shown.backup_state);
            shown.last_backup = backup.last_at.map(wire::Time::from);
        }

        if let Some(replication) = &volume.extensions.replication {
            shown.failover_armed = replication.is_armed;
            let (home, is_promoting) = (volume.body.home, volume.pending_promotion().is_some());
            let others = replication
                .replicas
                .iter()
                .filter(|(node, _)| Some(**node) != home);
            let others = others.map(|(node, state)| (*node, replica_state(*state)));
            let promoted = home
                .filter(|_| is_promoting)
                .map(|home| (home, "promoting"));
            for (node, state) in others.chain(promoted) {
                let progress = self.usage.replica(name, node);
                shown.replicas.push(wire::VolumeReplica {
                    node: volume_node(self.state, node),
                    state: state.to_owned(),
                    lag_seconds: progress.and_then(|p| p.lag).map(|lag| lag.as_secs()),
                    sent_bytes: progress.map_or(0, |p| p.sent_bytes),
                    error: progress.and_then(|p| p.error.clone()).unwrap_or_default(),
                });
            }
        }
        shown
    }
}

/// Returns the status that replaces the status of the volume's `claim`, if any.
fn status(volume: &Volume, claim: &wire::VolumeState) -> Option<wire::VolumeState> {
    let extensions = &volume.extensions;
    let promotion = volume.pending_promotion();
    let is_up = *claim != wire::VolumeState::Unavailable;
    match extensions.operation.as_ref().map(|o| &o.source) {
        Some(OperationSource::Conversion) => is_up.then_some(wire::VolumeState::Converting),
        Some(_) => Some(wire::VolumeState::Restoring),
        None if extensions.awaits_restore => Some(wire::VolumeState::Missing),
        None => (is_up && promotion.is_some()).then_some(wire::VolumeState::Promoting),
    }
}

fn replica_state(state: ReplicaState) -> &'static str {
    match state {
        ReplicaState::Eligible => "eligible",
        ReplicaState::Behind => "behind",
        ReplicaState::Damaged => "damaged",
        ReplicaState::Seeding => "seeding",
        ReplicaState::Diverged => "diverged",
        ReplicaState::Retired => "retired",
    }
}
