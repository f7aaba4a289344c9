//! The types that all parts of Shoal share: ids, specs, stored objects, the task lifecycle, and the messages between
//! managers and agents.
//!
//! These are plain values, with no IO, clock, randomness or async. They are not the types of Docker's API, which
//! `shoal-api-types` converts, and they use nothing that bincode cannot encode (`skip_serializing_if`, `flatten`,
//! `untagged`).
//!
//! Every type is written to disk or sent to nodes that may run another release. Therefore enum variants are only
//! appended, and new fields are [extension] fields. See also [mod@format].

mod allow;
pub mod anonymous;
pub mod behavior;
pub mod capacity;
mod cause;
pub mod check;
pub mod coverage;
pub mod database;
pub mod extension;
pub mod firewall;
pub mod forge;
pub mod forge_url;
pub mod fork;
pub mod format;
pub mod git;
pub mod host_path;
mod id;
pub mod image;
pub mod labels;
pub mod metadata;
pub mod metrics;
pub mod nat;
pub mod object;
mod one_off;
pub mod project_files;
pub mod promotion;
pub mod release;
pub mod selection;
mod shared;
pub mod spec;
mod task_state;
pub mod template;
pub mod text;
mod time;
mod tunnel;
pub mod unattended;
pub mod units;
pub mod variable;
pub mod wire;

pub use allow::{Allow, Confined, ParseAllowError};
pub use cause::{HistoryCause, KeptCause, NodeCause, TaskCause, Unready};
pub use id::{
    ClusterId, ContainerId, Generation, Id, NetworkId, NodeId, ObjectId, ParseIdError, RaftId,
    ServiceId, Slot, TaskId, Version,
};
pub use object::{ConfigId, SecretId};
pub use one_off::OneOff;
pub use shared::Shared;
pub use task_state::{ContainerStatus, Desired, TaskState, TaskStatus};
pub use time::Timestamp;
pub use tunnel::{NO_WIREGUARD, ParseTunnelKeyError, TunnelKey};
