//! The state that a sandbox passes on to the setup of its container.

use std::os::fd::OwnedFd;

use nix::sched::{CloneFlags, setns};

use super::failure::{ChildFailure, Context};
use super::overlay::PremountedOverlay;
use super::procfs::Procfs;

/// The setup that a sandbox has completed.
pub(super) struct Stage {
    /// The number of the plan's leading mounts that exist already.
    pub(super) mounts: usize,
    /// `/proc/sys` from before it was write-protected.
    pub(super) sysctls: Procfs,
    pub(super) host: OwnedFd,
    pub(super) own: OwnedFd,
    /// The container's root, if it could be mounted in advance.
    pub(super) overlay: Option<PremountedOverlay>,
}

impl Stage {
    /// Runs a function in the host's mount namespace.
    pub(super) fn on_host<T>(
        &self,
        work: impl FnOnce() -> Result<T, ChildFailure>,
    ) -> Result<T, ChildFailure> {
        let enter = |namespace: &OwnedFd| {
            setns(namespace, CloneFlags::CLONE_NEWNS).context("change the mount namespace")
        };
        enter(&self.host)?;
        let result = work();
        enter(&self.own)?;
        result
    }
}
