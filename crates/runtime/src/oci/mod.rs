//! Containers without a supervisor, as callers of an OCI runtime want them: each belongs to the process that asked for it.
//!
//! ```text
//! create ──▶ created ──start──▶ running ⇄ paused (pause, resume)
//!               │                  │
//!               └──────delete──────┴──its program ends──▶ stopped ──delete──▶ (gone)
//! ```
//!
//! What this module keeps true:
//!
//! - Nothing runs between two commands but the container's own processes. Where a container stands is asked of the kernel each
//!   time: a command that was killed half-way leaves nothing that `delete` does not remove.
//! - A container has a directory below [`Containers::new`]'s root, which appears complete and at once ([`record`]).
//! - Errors say what runc's say where callers look for words of it.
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

use std::path::PathBuf;

pub use create::CreateOptions;
pub use document::{read_process, read_resources};
pub use error::{BundleError, StepError};
pub use exec::ExecOptions;
pub use parent::{Console, SpawnedProcess};
pub use record::{BundleState, BundleStatus};

pub use crate::plan::KNOWN_OPTIONS as MOUNT_OPTIONS;

/// Executes this program again from a file that no container can write to (CVE-2019-5736), unless that is what runs. To be
/// called first by whoever makes containers or processes in them.
pub fn protect_program() -> std::io::Result<()> {
    crate::supervisor::protect::ensure()
}

/// The names of the capabilities that a spec may have.
pub fn capabilities() -> Vec<String> {
    crate::plan::capability_names()
}

/// All containers of one root directory.
#[derive(Clone, Debug)]
pub struct Containers {
    root: PathBuf,
    uses_systemd: bool,
}

impl Containers {
    /// `root` is made when it is needed. With `uses_systemd`, systemd makes the cgroups, and the path that a spec has for them
    /// is `slice:prefix:name`.
    pub fn new(root: PathBuf, uses_systemd: bool) -> Self {
        Self { root, uses_systemd }
    }
}
