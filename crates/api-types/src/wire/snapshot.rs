//! The snapshots and restores of volumes. Docker lacks these objects.

use super::{common::object, time::Time, volume::VolumeNode};

object! {
    VolumeSnapshot {
        volume: String = "Volume";
        name: String = "Name";
        created: Time = "Created";
        node: VolumeNode = "Node";
    }

    SnapshotList {
        snapshots: Vec<VolumeSnapshot> = "Snapshots";
        /// Why the snapshots of some nodes are missing from the list.
        errors: Vec<String> = "Errors" omitempty;
    }

    SnapshotCreate {
        /// The default is the current time.
        name: String = "Name" omitempty;
        /// Takes a snapshot that expires, or none if the volume is not on btrfs. It excludes `Name`.
        before_migration: bool = "BeforeMigration" omitempty;
    }

    RestoreRequest {
        /// The name of a snapshot, at least 8 digits of a backup's ID, or `latest` for the newest backup.
        from: String = "From" omitempty;
        /// If `From` names nothing, selects the newest snapshot or backup up to this time.
        at: Option<Time> = "At" omitempty;
        /// The volume that gets the data. The default is the volume itself.
        target: String = "As" omitempty;
        /// Allows `As` to name an existing volume.
        replace: bool = "Replace" omitempty;
        /// The new home of a volume that is new or has lost its home.
        node: String = "Node" omitempty;
    }

    RestorePlan {
        /// Identifies the restore in its status. It is 0 in a dry run.
        epoch: u64 = "Epoch";
        /// The volume that gets the data.
        volume: String = "Volume";
        node: VolumeNode = "Node";
        /// The name of the snapshot, unless the source is a backup.
        snapshot: String = "Snapshot" omitempty;
        /// The ID of the backup, unless the source is a snapshot.
        backup: String = "Backup" omitempty;
        /// The time of the data.
        created: Time = "Created";
        /// The services whose tasks restart.
        services: Vec<String> = "Services";
        /// The other volumes of those services, which keep their data.
        other_volumes: Vec<String> = "OtherVolumes";
        /// The node's directory whose content is replaced, if the volume stands for one.
        host_path: String = "HostPath" omitempty;
    }

    /// The current or last restore or conversion of a volume.
    RestoreStatus {
        epoch: u64 = "Epoch";
        /// `staging`, `stopping` or `installing`. Empty once it has ended.
        phase: String = "Phase" omitempty;
        /// Why it has failed, or cannot continue at present.
        error: String = "Error" omitempty;
        /// The progress of a backup's download.
        bytes: u64 = "Bytes" omitempty;
        total_bytes: u64 = "TotalBytes" omitempty;
    }
}
