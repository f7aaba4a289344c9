//! The manager: the part of a node that orchestrates the cluster.
//!
//! ```text
//! Control ──────────────┐ commands          ┌──► Planner ──► commands
//! agents ─► dispatch ───┤                   │    orchestrate · allocate · schedule · liveness
//!              ▲        └──► store ──► state┤
//!              └── assignments ◄────────────┘
//! ```
//! Every decision is a function of one state and a time. Only the leader decides, and a decision takes effect only as a
//! committed command, so a new leader continues from the store alone.
//!
//! This crate runs no containers and serves no HTTP. It sends HTTP requests only to webhooks and,
//! through `acme`, to obtain certificates.

pub mod access;
mod alerts;
mod allocate;
mod autoscale;
mod backups;
pub mod balance;
mod certify;
mod check_cleanup;
mod clock;
mod cluster;
mod confine;
mod control;
mod coverage;
mod dispatch;
mod draft;
mod executor;
mod follow_io;
#[doc(hidden)]
pub mod for_simulation;
mod hub;
pub mod images;
mod init;
mod lag;
mod liveness;
mod manager;
mod measure;
mod name_locks;
mod one_off;
mod orchestrate;
mod pace;
mod planner;
mod private_images;
mod problems;
pub mod projects;
mod propose;
mod reconcile;
mod recovery;
mod replicate;
pub mod retirement;
mod root_rotation;
mod routing;
mod schedule;
#[cfg(test)]
mod testing;
mod timeline;
mod traffic;
mod transfer;
mod usage;
pub mod variables;
mod volume_usage;
mod volumes;

pub use alerts::{DeliveryError, alert_headers, alert_receiver};
pub use backups::{
    BackupHealth, BackupStatus, Backups, Verification, backup_preview, backup_status,
    backup_statuses, is_complete_point, is_retained, retained_notes, volumes_without_backups,
};
pub use certify::{
    check_token, default_certificate, end_backoff, issued_certificate, own_certificate_expiry,
};
pub use cluster::{ImageGrant, ImageRead, Missing, NoQuorum};
pub use confine::{
    Confinement, Refusal, inherit_from_service, limit_stored_credentials, mark_restored,
};
pub use control::{
    ClusterSettings, Control, ControlError, DryRun, FoundLogs, LogEvent, RestorePlan,
    RestoreRequest, RootSettings, Rotation, Snapshots, Unavailable, new_unlock_key,
    resolve_forward_auth,
};
pub use coverage::{
    rules::backup_rules,
    unsaved::{backup_notes, data_without_backup},
};
pub use follow_io::{FollowIo, Revision};
pub use init::{Founding, InitError, InitOptions};
pub use liveness::LivenessConfig;
pub use manager::{
    ContainersError, Leader, LogsError, Manager, ManagerConfig, OpenError, TakeOverError, Tuning,
};
pub use measure::{Gap, ProjectRequests, ProjectsUsage};
pub use one_off::{OneOffCommand, one_off_job, undeployed_job};
pub use orchestrate::{is_earlier_failure, is_outdated, shown_desired};
pub use problems::{Problem, ProblemKind, Problems, abandoned_tasks};
pub use recovery::{RecoveredVolume, RecoveryPlan, RecoveryRequest, RecoverySource, Survivor};
pub use routing::{RunningTasks, maintenance_of};
// The types in the results of `Control`, so that its users need not depend on the store.
pub use shoal_raft_store::{
    Applied, Commit, Commits, DataKey, KeyError, ObjectChange, RaftTuning, RecvError, State,
    StoreStats, migrate::is_earlier_record,
};
use shoal_types::text::error_chain;
pub use usage::{ClusterUsage, NodeReport, ServiceHistory};
pub use volumes::{
    archives::{AmbiguousCopy, export_source, volume_owner},
    check_volume_options,
    groups::{GroupForecast, bound_data_paths},
    merge::{Merge, MergeError, plan_merge},
    protection_notes, removal_obstacle,
    replicas::{FailoverError, FailoverPlan, FailoverRequest, ReplicaProgress, failover_obstacle},
    snapshot_volumes,
    sources::RestorePoint,
    volume_services,
};

/// A map keyed by ids. Managers generate those randomly, so a fast hash without collision resistance is safe.
pub(crate) type IdMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;
