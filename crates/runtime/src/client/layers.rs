//! Access to the layers of a container's root, without its mounts.

use std::path::PathBuf;

use rustix::mount::{OpenTreeFlags, open_tree};

use super::error::{HostMountError, OperationError};
use super::host_mount::enter;
use super::root::ContainerRoot;
use super::runtime::Runtime;
use crate::plan::Rootfs;
use crate::state::Phase;
use crate::sys::mount::CLONE;

impl Runtime {
    /// Like [`Self::root`], but without the mounts below it, such as volumes, `/proc` and the engine's own files.
    pub async fn bare_root(
        &self,
        id: &str,
        rootfs: &Rootfs,
    ) -> Result<ContainerRoot, OperationError> {
        let root = self.root(id, rootfs).await?;
        let pid = match self.state(id).await?.map(|state| state.phase) {
            Some(Phase::Created { pid }) => pid,
            Some(Phase::Running(started)) => started.pid,
            Some(Phase::Exited(_)) | None => return Ok(root),
        };
        let copy = move || {
            // Only mounts of one's own namespace can be copied.
            enter(pid)?;
            let flags = CLONE | OpenTreeFlags::AT_EMPTY_PATH;
            let directory = open_tree(&root, "", flags)?;
            let remap = root.remap;
            Ok(ContainerRoot { directory, remap })
        };
        self.in_mount_namespace(copy)
            .await
            .map_err(|error| match error {
                HostMountError::Kernel(error) => OperationError::Step(format!(
                    "failed to clone the container's root mount: {error}"
                )),
                HostMountError::Supervisor(error) => error.into(),
            })
    }

    /// Returns the base layer below every image, which contains the standard mount points.
    pub fn base_layer(&self) -> PathBuf {
        self.inner.paths.base()
    }
}
