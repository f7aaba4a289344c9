//! The OCI runtime interface: containers without a supervisor, each owned by the process that requested it.
//!
//! ```text
//! create ──▶ created ──start──▶ running ⇄ paused (pause, resume)
//!               │                  │
//!               └──────delete──────┴──its program ends──▶ stopped ──delete──▶ (gone)
//! ```
//!
//! This module guarantees:
//!
//! - Only the container's own processes run between two commands. A container's status is read from the kernel each
//!   time, and `delete` removes everything that an interrupted command left behind.
//! - A container has a directory below [`Containers::new`]'s root, which is created atomically ([`record`]).
//! - Error messages match runc's wherever callers parse them.
//!
//! The container's side is in `child::bundle` and `child::join`, which share their steps with the engine's containers.

mod create;
mod document;
mod error;
mod exec;
pub(crate) mod hooks;
mod lifecycle;
mod parent;
mod properties;
mod record;
mod systemd;

pub use create::CreateOptions;
pub use document::{read_process, read_resources};
pub use error::BundleError;
pub use exec::ExecOptions;
pub use parent::{Console, SpawnedProcess};
pub use record::{BundleState, BundleStatus, Containers};

pub use crate::plan::KNOWN_OPTIONS as MOUNT_OPTIONS;

/// Re-executes this program from a file that no container can write to (CVE-2019-5736), unless it already runs from one.
/// Call it first in any process that creates containers or processes in them.
pub fn protect_program() -> std::io::Result<()> {
    crate::supervisor::protect::ensure()
}

/// The names of the capabilities that a spec may have.
pub fn capabilities() -> Vec<String> {
    crate::capability::capability_names()
}
