//! Decides which snapshot or backup a restore reads.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    ClusterId, NodeId, Timestamp,
    object::{OperationSource, Volume},
    wire::{SnapshotKind, VolumeSnapshot, backup::Backup},
};

/// Selects the newest backup. No snapshot may have this name.
pub(crate) const LATEST: &str = "latest";
/// The shortest prefix of a backup's ID. restic prints this many digits.
const SHORT_ID: usize = 8;

/// An earlier state of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestorePoint {
    Snapshot(NodeId, VolumeSnapshot),
    Backup(Backup),
}

impl RestorePoint {
    pub fn time(&self) -> Timestamp {
        match self {
            Self::Snapshot(_, snapshot) => snapshot.created,
            Self::Backup(backup) => backup.time,
        }
    }

    pub(crate) fn source(&self, volume: &str) -> OperationSource {
        let volume = volume.to_owned();
        match self {
            Self::Snapshot(_, snapshot) => OperationSource::Snapshot {
                volume,
                snapshot: snapshot.name.clone(),
            },
            Self::Backup(backup) => OperationSource::Backup {
                volume,
                snapshot: backup.id.clone(),
            },
        }
    }
}

pub(crate) fn is_backup_id(text: &str) -> bool {
    text.len() >= SHORT_ID && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the only backup whose ID starts with `prefix`.
pub(crate) fn backup_by_id(backups: &[Backup], prefix: &str) -> Option<RestorePoint> {
    let mut found = backups
        .iter()
        .filter(|b| is_backup_id(prefix) && b.id.starts_with(prefix));
    let only = found.next().filter(|_| found.next().is_none());
    only.cloned().map(RestorePoint::Backup)
}

/// Returns the newest state that is not later than `at`.
///
/// A former home or cluster may have kept taking backups, so the cluster and the epoch count more
/// than the time. Diverged and replaced data is restored only by name, because it may be much
/// older than its snapshot.
pub(crate) fn newest(
    snapshots: &[(NodeId, VolumeSnapshot)],
    backups: &[Backup],
    cluster: Option<ClusterId>,
    at: Option<Timestamp>,
) -> Option<RestorePoint> {
    let is_early = |time: Timestamp| at.is_none_or(|at| time <= at);
    let backup = backups
        .iter()
        .filter(|backup| is_early(backup.time))
        .max_by_key(|backup| (Some(backup.cluster) == cluster, backup.epoch, backup.time));

    let snapshots = snapshots
        .iter()
        .filter(|(_, s)| {
            is_early(s.created)
                && matches!(
                    SnapshotKind::of(&s.name),
                    SnapshotKind::Manual | SnapshotKind::Migration
                )
        })
        .map(|(node, snapshot)| RestorePoint::Snapshot(*node, snapshot.clone()));
    let points = backup.cloned().map(RestorePoint::Backup).into_iter();
    points.chain(snapshots).max_by_key(RestorePoint::time)
}

/// Returns the epoch of the claim from which the volume's data descends, even through failovers.
pub(crate) fn origin(volume: &Volume) -> u64 {
    let first = volume.body.first_epoch;
    let record = volume.extensions.replication.as_deref();
    record
        .filter(|record| record.epoch >= first)
        .map_or(first, |record| record.origin)
}

/// Returns when the volume was claimed. Its home may have older snapshots of unrelated data.
pub(crate) fn claimed_at(volume: &Volume) -> Timestamp {
    // A claim's epoch is its time in milliseconds, or more if a clock was ahead.
    let time = Timestamp::EPOCH.after(Duration::from_millis(origin(volume)));
    time.min(volume.body.since)
}

/// Returns the nodes that may have snapshots of the volume, starting with its home.
pub(crate) fn snapshot_nodes(state: &State, name: &str) -> Vec<NodeId> {
    let home = state.volume(name).and_then(|volume| volume.body.home);
    let holders = state.nodes().filter(|node| {
        let reported = &node.description.extensions;
        Some(node.id) == home
            || reported.volumes.contains_key(name)
            || reported.replicas.contains_key(name)
    });

    let mut nodes: Vec<NodeId> = holders.map(|node| node.id).collect();
    nodes.sort_by_key(|node| Some(*node) != home);
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::node_id;

    fn backup(id: &str, cluster: u8, epoch: u64, time: i64) -> Backup {
        Backup {
            id: id.to_owned(),
            time: Timestamp(time),
            cluster: ClusterId::from_random([cluster; 17]),
            epoch,
            run: String::new(),
            files: 1,
            bytes: 1,
        }
    }

    #[test]
    fn a_time_never_selects_later_or_abandoned_data() {
        let backups = [
            backup("before the recovery", 2, 1, 10),
            backup("current", 1, 6, 30),
            backup("former home", 1, 5, 40),
            backup("former cluster", 2, 9, 50),
        ];
        let snapshots =
            [("manual", 20), ("diverged-1", 60), ("before-restore-1", 70)].map(|(name, time)| {
                let snapshot = VolumeSnapshot {
                    volume: "data".to_owned(),
                    name: name.to_owned(),
                    created: Timestamp(time),
                };
                (node_id(1), snapshot)
            });

        for (at, expected) in [(9, None), (10, Some(10)), (29, Some(20)), (99, Some(30))] {
            let point = newest(
                &snapshots,
                &backups,
                Some(backups[1].cluster),
                Some(Timestamp(at)),
            );
            assert_eq!(point.map(|point| point.time().0), expected, "{at}");
        }
    }

    #[test]
    fn an_id_prefix_must_be_long_and_unique() {
        let backups = [backup("0123456789", 1, 1, 1), backup("01234567ab", 1, 1, 2)];
        let time = |prefix| backup_by_id(&backups, prefix).map(|point| point.time().0);
        assert_eq!(
            ["", "01234567", "01234567a"].map(time),
            [None, None, Some(2)]
        );
    }
}
