//! Volumes (moby `api/types/volume`).

use super::{
    common::{Map, object},
    state::{MovePhase, VolumeState},
    time::Time,
};

object! {
    Volume {
        created_at: Time = "CreatedAt";
        driver: String = "Driver";
        labels: Map = "Labels";
        mountpoint: String = "Mountpoint";
        name: String = "Name";
        options: Option<Map> = "Options";
        scope: String = "Scope";
        /// The details that the volume's plugin reports. Only for `GET /volumes/{name}`.
        status: Option<serde_json::Value> = "Status" omitempty;
        /// Only for `GET /system/df`.
        usage: Option<VolumeUsage> = "UsageData" omitempty;
    }

    VolumeUsage {
        ref_count: i64 = "RefCount";
        size: i64 = "Size";
    }

    VolumeCreate {
        name: String = "Name" omitempty;
        driver: String = "Driver" omitempty;
        options: Map = "DriverOpts" omitempty;
        labels: Map = "Labels" omitempty;
        cluster: Option<serde_json::Value> = "ClusterVolumeSpec" omitempty;
    }

    VolumeList {
        volumes: Vec<Volume> = "Volumes";
        warnings: Option<Vec<String>> = "Warnings";
    }

    /// A named volume as the managers know it. Docker lacks this object.
    SwarmVolume {
        name: String = "Name";
        status: VolumeState = "Status";
        /// The node that has the current data.
        home: Option<VolumeNode> = "Home" omitempty;
        copies: Vec<VolumeCopy> = "Copies";
        services: Vec<String> = "Services";
        moving: Option<VolumeMove> = "Move" omitempty;
        /// The error of the last move, if it failed.
        move_error: String = "MoveError" omitempty;
        /// The used bytes on the home. Only protected or backed-up volumes are measured.
        size: Option<u64> = "Size" omitempty;
        /// The bytes that the volume's image reserves on the home.
        image_size: u64 = "ImageSize" omitempty;
        replicas: Vec<VolumeReplica> = "Replicas" omitempty;
        /// The tasks hold a lease, so an eligible replica is promoted if the home is lost.
        failover_armed: bool = "FailoverArmed" omitempty;
        /// `off`, `pending`, `current`, `missing`, `overdue` or `damaged`. Empty while the cluster
        /// takes no backups.
        backup_state: String = "BackupState" omitempty;
        last_backup: Option<Time> = "LastBackup" omitempty;
    }

    /// A copy of a protected volume that follows the home's.
    VolumeReplica {
        node: VolumeNode = "Node";
        /// `eligible`, `behind`, `damaged`, `seeding`, `promoting`, `diverged` or `retired`.
        state: String = "State";
        /// The age of the replica's data. Absent until the current leader has completed a round.
        lag_seconds: Option<u64> = "LagSeconds" omitempty;
        /// The bytes that the current leader has relayed to the replica.
        sent_bytes: u64 = "SentBytes";
        /// The error of the last round, if it failed.
        error: String = "Error" omitempty;
    }

    VolumeNode {
        id: String = "ID";
        hostname: String = "Hostname";
    }

    /// A volume that a node has last reported.
    VolumeCopy {
        node: VolumeNode = "Node";
        /// `current`, `outdated` (left by a move), `newer` (than the home's) or `separate` (other data).
        /// Empty if the volume is unclaimed.
        kind: String = "Kind" omitempty;
        /// A service has used the copy, and it may have files that no other copy has.
        has_service_data: bool = "HasServiceData" omitempty;
    }

    /// The copies of a volume that must be merged into its home's.
    VolumeMergePlan {
        name: String = "Name";
        home: VolumeNode = "Home";
        sources: Vec<VolumeNode> = "Sources";
    }

    /// The result of merging an archive into a volume.
    VolumeMerged {
        /// The number of added entries. A directory counts once with its contents.
        added: u64 = "Added";
        conflict_count: u64 = "ConflictCount";
        /// The first paths that differ. The volume keeps its own version of them.
        conflicts: Vec<String> = "Conflicts";
        /// The digest of the archive.
        digest: String = "Digest";
        /// A conflict that is a database.
        database: String = "Database" omitempty;
    }

    VolumeMove {
        to: VolumeNode = "To";
        phase: MovePhase = "Phase";
    }

    /// The room for a volume that `shoal migrate` may fill.
    VolumeSpace {
        free_bytes: u64 = "FreeBytes";
        /// An earlier pass has created the volume.
        exists: bool = "Exists";
    }

    VolumesPruned {
        deleted: Option<Vec<String>> = "VolumesDeleted";
        reclaimed: u64 = "SpaceReclaimed";
    }
}

impl SwarmVolume {
    /// Returns the replicas that the cluster keeps up to date.
    pub fn active_replicas(&self) -> impl Iterator<Item = &VolumeReplica> {
        let replicas = self.replicas.iter();
        replicas.filter(|replica| !matches!(replica.state.as_str(), "diverged" | "retired"))
    }
}

impl VolumeReplica {
    /// Returns the lag, such as `8s`, or the state of a replica that has no usable data.
    pub fn lag_text(&self) -> String {
        match (self.state.as_str(), self.lag_seconds) {
            ("eligible" | "behind", Some(seconds @ ..120)) => format!("{seconds}s"),
            ("eligible" | "behind", Some(seconds)) => format!("{}m", seconds / 60),
            ("eligible" | "behind", None) => "unknown".to_owned(),
            (state, _) => state.to_owned(),
        }
    }
}
