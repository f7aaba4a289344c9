//! The recovery of a lost swarm. Docker lacks these objects.

use shoal_types::object::Sensitive;

use super::{
    common::{Map, object},
    time::Time,
};

object! {
    RecoveryRequest {
        /// The content of the recovery file.
        recovery_file: Sensitive = "RecoveryFile";
        /// Backups after this time are ignored.
        at: Option<Time> = "At" omitempty;
        /// The start of the ID of the swarm to recover, if several have used the target.
        cluster_id: String = "ClusterID" omitempty;
        /// The successors of lost nodes. Each node is a hostname, an address or an ID.
        nodes: Map = "Nodes" omitempty;
        /// Only tests the swarm, the target and the key. The lists of the plan stay empty.
        check_only: bool = "CheckOnly" omitempty;
        /// Disables backups, alerts, schedules, certificate orders and the tasks' outbound traffic.
        drill: bool = "Drill" omitempty;
    }

    RecoveryPlan {
        /// The ID of the lost swarm.
        cluster_id: String = "ClusterID" omitempty;
        /// The ID of the cluster backup.
        backup_id: String = "BackupID";
        backup_time: Time = "BackupTime";
        /// The release that wrote the backup.
        release: String = "Release";
        /// The IDs of the services that are expected to start.
        services: Vec<String> = "Services";
        /// The hostname of each lost node, with that of the node that gets its labels and volumes.
        nodes: Map = "Nodes";
        /// The volumes that have not got their data yet.
        volumes: Vec<RecoveredVolume> = "Volumes";
        warnings: Vec<String> = "Warnings";
        /// The protections of the lost swarm that the new one lacks, each with the command that adds it.
        missing_protections: Vec<String> = "MissingProtections" omitempty;
    }

    RecoveredVolume {
        name: String = "Name";
        /// Why the volume cannot be restored. The other fields are then empty.
        error: String = "Error" omitempty;
        /// The hostname of the new home.
        node: String = "Node" omitempty;
        /// The node already has data that is newer than the backups, so no backup is restored.
        survived: bool = "Survived" omitempty;
        /// The time of that data if it is a replica. A former home has every write.
        replica_time: Option<Time> = "ReplicaTime" omitempty;
        backup_id: String = "BackupID" omitempty;
        backup_time: Option<Time> = "BackupTime" omitempty;
        /// The total length of the files, in bytes.
        size: u64 = "Size" omitempty;
    }
}
