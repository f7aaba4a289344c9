//! The manager's control API: validates users' requests and turns them into commands.
//!
//! Invalid input changes nothing. Every update names the version that it read, and fails if the object has changed since.
//! `State::apply` checks the preconditions again, so two concurrent requests cannot both take a name.

mod api_authority;
mod autoscale;
mod balance;
mod claims;
mod clock;
mod cluster;
mod databases;
mod dry_run;
mod error;
mod failover;
mod handle;
mod hold;
mod lease;
mod limits;
mod logs;
mod named;
pub(crate) mod network;
mod node;
mod protect;
mod restore;
mod root;
mod router;
mod router_listener;
mod routes;
pub(crate) mod service;
mod snapshot;
mod team;
mod traffic;
pub(crate) mod usage;
pub(crate) mod validate;
mod volume;

pub(crate) use self::claims::Claims;
pub use self::routes::resolve_forward_auth;
pub use self::{
    cluster::{ClusterSettings, Rotation, new_unlock_key},
    dry_run::DryRun,
    error::{ControlError, Unavailable},
    handle::Control,
    logs::{FoundLogs, LogEvent},
    restore::{RestorePlan, RestoreRequest},
    root::RootSettings,
    snapshot::Snapshots,
};
