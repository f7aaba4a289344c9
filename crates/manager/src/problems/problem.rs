//! A problem and its kinds.

use shoal_types::Timestamp;

use crate::cluster::no_quorum::NoQuorum;

macro_rules! kinds {
    ($($variant:ident: $name:literal, $object_type:literal, critical $is_critical:literal;)+) => {
        /// The names of the kinds are part of the API, the alerts and the metrics.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ProblemKind { $($variant),+ }

        impl ProblemKind {
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name),+ }
            }

            /// Returns the type of [`Problem::object`].
            pub fn object_type(self) -> &'static str {
                match self { $(Self::$variant => $object_type),+ }
            }

            /// Returns whether something has stopped working, or data is at risk.
            pub fn is_critical(self) -> bool {
                match self { $(Self::$variant => $is_critical),+ }
            }
        }
    };
}

// Problems are listed in this order: critical ones first, and causes before their symptoms.
kinds! {
    QuorumLost: "quorum_lost", "swarm", critical true;
    NodeCertificateInvalid: "node_certificate_invalid", "node", critical true;
    NodeDown: "node_down", "node", critical true;
    NodeSick: "node_sick", "node", critical true;
    NodeAhead: "node_ahead", "node", critical true;
    OverlayBroken: "overlay_broken", "node", critical true;
    HostBlocked: "host_blocked", "node", critical true;
    RouterFailed: "router_failed", "node", critical true;
    PortTaken: "port_taken", "service", critical true;
    DatabaseShared: "database_shared", "service", critical true;
    RenameUnfinished: "rename_unfinished", "stack", critical true;
    MigrationUnfinished: "migration_unfinished", "stack", critical true;
    PartlyStopped: "partly_stopped", "stack", critical true;
    RestoreUnfinished: "restore_unfinished", "stack", critical true;
    VolumeWaiting: "volume_waiting", "volume", critical true;
    VolumeOutdated: "volume_outdated", "volume", critical true;
    VolumeUnconfirmed: "volume_unconfirmed", "volume", critical true;
    VolumeSplit: "volume_split", "volume", critical true;
    VolumeLeftBehind: "volume_left_behind", "volume", critical true;
    VolumeDamaged: "volume_damaged", "volume", critical true;
    VolumeSpaceLow: "volume_space_low", "volume", critical true;
    BackupDamaged: "backup_damaged", "backup", critical true;
    BackupMissing: "backup_missing", "backup", critical true;
    CrashLoop: "crash_loop", "service", critical true;
    ReplicasMissing: "replicas_missing", "service", critical true;
    CheckFailed: "check_failed", "service", critical true;
    RunFailed: "run_failed", "service", critical true;
    ServiceUnready: "service_unready", "service", critical true;
    RouteUnavailable: "route_unavailable", "route", critical true;
    CertificateMissing: "certificate_missing", "certificate", critical true;
    QuorumAtRisk: "quorum_at_risk", "swarm", critical false;
    NodeStarting: "node_starting", "node", critical false;
    AddressLost: "address_lost", "node", critical false;
    DiskFull: "disk_full", "node", critical false;
    ClockSkew: "clock_skew", "node", critical false;
    FrequentElections: "frequent_elections", "swarm", critical false;
    ClusterTimeAhead: "cluster_time_ahead", "swarm", critical false;
    DrainUnfinished: "drain_unfinished", "node", critical false;
    SubnetOverlap: "subnet_overlap", "network", critical false;
    BackupTargetShared: "backup_target_shared", "backup", critical false;
    ProgramMissing: "program_missing", "node", critical false;
    LogPluginFailing: "log_plugin_failing", "node", critical false;
    BackupShrunk: "backup_shrunk", "backup", critical false;
    BackupOverdue: "backup_overdue", "backup", critical false;
    BackupMaintenanceFailing: "backup_maintenance_failing", "backup", critical false;
    BackupPauseLong: "backup_pause_long", "backup", critical false;
    BackupsUnset: "backups_unset", "swarm", critical false;
    DataUnsaved: "data_unsaved", "data", critical false;
    RestoreRunning: "restore_running", "stack", critical false;
    RestoreFailed: "restore_failed", "volume", critical false;
    VolumeFailedOver: "volume_failed_over", "volume", critical false;
    VolumeUnprotected: "volume_unprotected", "volume", critical false;
    ReplicaLagging: "replica_lagging", "volume", critical false;
    FailoverUnavailable: "failover_unavailable", "volume", critical false;
    DatabaseUnmounted: "database_unmounted", "service", critical false;
    MigrationsLost: "migrations_lost", "stack", critical false;
    DataDetached: "data_detached", "volume", critical false;
    VolumeCopyUnused: "volume_copy_unused", "volume", critical false;
    LimitIgnored: "limit_ignored", "node", critical false;
    OutOfMemory: "out_of_memory", "service", critical false;
    Throttled: "throttled", "service", critical false;
    TaskUnready: "task_unready", "service", critical false;
    ReplicasConcentrated: "replicas_concentrated", "service", critical false;
    TaskUnreachable: "task_unreachable", "service", critical false;
    TaskEnded: "task_ended", "service", critical false;
    TaskKilled: "task_killed", "service", critical false;
    TaskRepeated: "task_repeated", "service", critical false;
    RequestsFailing: "requests_failing", "service", critical false;
    RequestsSlow: "requests_slow", "service", critical false;
    DeploymentUnfinished: "deployment_unfinished", "stack", critical false;
    UpdateFailed: "update_failed", "stack", critical false;
    UpdateWaiting: "update_waiting", "stack", critical false;
    UpdatesPaused: "updates_paused", "stack", critical false;
    RollbackUnsafe: "rollback_unsafe", "stack", critical false;
    RemovalStalled: "removal_stalled", "stack", critical false;
    UpdatePaused: "update_paused", "service", critical false;
    RolledBack: "rolled_back", "service", critical false;
    RunMissed: "run_missed", "service", critical false;
    TimeZoneChanged: "time_zone_changed", "service", critical false;
    CertificateExpiring: "certificate_expiring", "certificate", critical false;
    UpdatesStalled: "updates_stalled", "stack", critical false;
    UpdateAvailable: "update_available", "stack", critical false;
    TokenExpiring: "token_expiring", "token", critical false;
    AlertFailing: "alert_failing", "alert", critical false;
}

impl ProblemKind {
    /// Returns whether it concerns a release that is not live, rather than the running one.
    pub fn is_about_updates(self) -> bool {
        matches!(
            self,
            Self::UpdateFailed
                | Self::UpdateWaiting
                | Self::UpdateAvailable
                | Self::UpdatesPaused
                | Self::UpdatesStalled
        )
    }

    pub fn severity(self) -> &'static str {
        if self.is_critical() {
            "critical"
        } else {
            "warning"
        }
    }
}

/// Something that needs an operator's attention. Its kind and object identify it, and its message may change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    /// The name of the object.
    pub object: String,
    /// The name of the affected service, or empty.
    pub service: String,
    /// The stack of the affected service, or empty.
    pub stack: String,
    pub since: Timestamp,
    /// The symptom and its cause, on one line and without the object's name.
    pub message: String,
    /// What a program has printed. Only alerts have it, because all roles can list the problems.
    pub output: String,
    /// A shell command that fixes or explains the problem.
    pub command: String,
}

impl Problem {
    /// The object of the problems that concern the whole swarm.
    pub(super) const SWARM: &str = "swarm";

    /// Returns the identity of the problem, such as `node_down/node2`. It is the same on every leader.
    pub fn key(&self) -> String {
        format!("{}/{}", self.kind.as_str(), self.object)
    }

    /// Returns the only problem that a manager can report without a leader.
    pub fn quorum_lost(lost: &NoQuorum, since: Timestamp) -> Self {
        Self {
            kind: ProblemKind::QuorumLost,
            object: Self::SWARM.to_owned(),
            service: String::new(),
            stack: String::new(),
            since,
            message: lost.to_string(),
            output: String::new(),
            command: "shoal node ls".to_owned(),
        }
    }
}

/// The leader's current list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Problems {
    /// Ordered by kind and object.
    pub list: Vec<Problem>,
    /// False early in a leader's term, when the absence of a problem does not prove that it has ended.
    pub is_complete: bool,
}
