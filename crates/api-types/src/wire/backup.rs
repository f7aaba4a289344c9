//! Backups. Docker lacks these objects.

use shoal_types::object::Sensitive;

use super::{common::object, time::Time};

object! {
    /// The target of the backups. Responses never contain its credentials or its key.
    BackupSetup {
        /// In restic's syntax: `s3:`, `rest:`, `sftp:` or an absolute path.
        address: String = "Address";
        /// The recovery key: 64 random hexadecimal digits.
        key: Sensitive = "Key";
        /// The S3 access key ID, or the user of a REST server.
        user: String = "User" omitempty;
        /// The S3 secret key, the password for a REST server, or the SSH private key.
        secret: Option<Sensitive> = "Secret" omitempty;
        region: String = "Region" omitempty;
        ca_certificate: String = "CACertificate" omitempty;
        /// The SFTP server's keys, each as `TYPE BASE64`.
        host_keys: Vec<String> = "HostKeys" omitempty;
        /// Random letters and digits that name the marker file of a directory.
        marker: String = "Marker" omitempty;
        /// The retention, such as `7 daily, 4 weekly`. Empty keeps the current one.
        keep: String = "Keep" omitempty;
    }

    /// The result of testing a target.
    BackupPreview {
        host_keys: Vec<String> = "HostKeys" omitempty;
        /// The newest backup at the target is of another cluster.
        has_other_cluster: bool = "HasOtherCluster" omitempty;
        /// What would be backed up, with the volumes' current sizes.
        overview: BackupOverview = "Overview";
    }

    BackupsEnabled {
        /// The nodes that did not test the target, because they are down.
        untested_nodes: Vec<String> = "UntestedNodes" omitempty;
    }

    BackupOverview {
        /// The target's address. Empty if backups were never set up.
        target: String = "Target";
        enabled: bool = "Enabled";
        keep: String = "Keep";
        repositories: Vec<BackupRepository> = "Repositories";
        /// The repositories of the projects' restore points.
        projects: Vec<BackupRepository> = "Projects" omitempty;
        /// A sentence for each writable mount that backups cannot cover.
        uncovered: Vec<String> = "Uncovered" omitempty;
        /// What users have included, each as a host path or as `KIND:NAME`.
        included: Vec<String> = "Included" omitempty;
        /// What users have excluded, in the same form.
        excluded: Vec<String> = "Excluded" omitempty;
    }

    BackupRuleChange {
        /// Absolute host paths, or names of volumes, services, stacks or containers.
        names: Vec<String> = "Names";
        /// Without this field, the rules for the names are removed.
        include: Option<bool> = "Include" omitempty;
    }

    /// The state of the backups of a volume, a project or the cluster.
    BackupRepository {
        /// The volume's name, `_project.NAME` or `_cluster`.
        name: String = "Name";
        /// `hourly`, `daily`, `custom` or `off`.
        schedule: String = "Schedule";
        /// `pending`, `current`, `missing`, `overdue`, `damaged` or `off`. It is `retained` if the
        /// volume no longer has a home.
        status: String = "Status";
        /// A backup makes a temporary copy of the volume, and pauses its writers.
        pauses: bool = "Pauses";
        last_id: String = "LastID" omitempty;
        last_at: Option<Time> = "LastAt" omitempty;
        next_at: Option<Time> = "NextAt" omitempty;
        /// The bytes in the last backup, before compression.
        size: Option<u64> = "Size" omitempty;
        /// The number of runs that have ended.
        runs: u64 = "Runs";
        /// Set while a run is requested or active.
        progress: Option<BackupProgress> = "Progress" omitempty;
        /// Set if the last run failed.
        error: String = "Error" omitempty;
        /// The repository's damage, or the reason why its retention or checks keep failing.
        repository_error: String = "RepositoryError" omitempty;
    }

    BackupProgress {
        /// Such as `queued`, `copying` or `uploading`.
        phase: String = "Phase";
        bytes: u64 = "Bytes";
        /// 0 if it is unknown.
        total_bytes: u64 = "TotalBytes";
    }

    BackupRunRequest {
        /// Empty selects the cluster, and all volumes whose schedule is not `off`.
        names: Vec<String> = "Names" omitempty;
        /// Dismisses the problem that the backups of these volumes have shrunk.
        accept_size: bool = "AcceptSize" omitempty;
        /// The response also has the runs of the projects that are saved.
        projects: bool = "Projects" omitempty;
    }

    /// A backup at the target.
    StoredBackup {
        id: String = "ID";
        time: Time = "Time";
        /// The ID of the cluster that took it.
        cluster: String = "Cluster";
        /// The bytes in a volume's files; 0 for a backup of the cluster or a project.
        size: u64 = "Size";
        /// This is the newest backup that was verified.
        verified: bool = "Verified";
        /// Its volume or project was removed or replaced afterwards, so it never expires.
        retained: bool = "Retained" omitempty;
        /// This restore point lacks a volume.
        incomplete: bool = "Incomplete" omitempty;
    }

    /// Exactly one of the fields must be set.
    BackupRemoval {
        /// At least the first eight digits of each ID.
        ids: Vec<String> = "IDs" omitempty;
        all: bool = "All" omitempty;
    }
}
