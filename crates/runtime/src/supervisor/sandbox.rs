//! The supervisor's handle to a sandbox's process.

use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::process::{WaitId, WaitIdOptions, waitid};

use super::directories::{self, SandboxData};
use super::log::note;
use crate::cgroup::Cgroup;
use crate::paths::ContainerPaths;
use crate::plan::Plan;
use crate::sys::{fdpass, process};

/// The prefix of sandbox names. No container id has it.
pub(super) const SANDBOX_PREFIX: &str = "warm-";

/// A process that already has its namespaces and cgroups, and waits for a plan.
pub(super) struct Sandbox {
    pub(super) name: String,
    pub(super) paths: ContainerPaths,
    pub(super) cgroup: Cgroup,
    pub(super) pid: u32,
    pub(super) start_time: u64,
    pub(super) pidfd: OwnedFd,
    pub(super) report: OwnedFd,
    pub(super) plan: fs::File,
    pub(super) wake: UnixStream,
    /// The prepared state directory, or `None` once a container has taken it.
    pub(super) data: Option<SandboxData>,
    /// The image layers of the sandbox's overlay mount.
    pub(super) lower: Vec<String>,
    pub(super) ready: bool,
}

impl Sandbox {
    /// Sends the plan to the sandbox's process, with the socket to the terminal relay if there is one. The process then
    /// continues its setup.
    pub(super) fn give(&mut self, plan: &Plan, relay: Option<OwnedFd>) -> io::Result<()> {
        self.plan.write_all(&serde_json::to_vec(plan)?)?;
        let relay: Vec<BorrowedFd<'_>> = relay.iter().map(AsFd::as_fd).collect();
        fdpass::send(self.wake.as_fd(), &[1], &relay).map(drop)
    }

    /// Kills the process and removes its resources.
    pub(super) fn destroy(&self) {
        process::kill_and_reap(self.pidfd.as_fd());
        for error in directories::remove(&self.paths, &self.cgroup) {
            note(&error);
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        !matches!(waitid(WaitId::PidFd(self.pidfd.as_fd()), options), Ok(None))
    }
}
