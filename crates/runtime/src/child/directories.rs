//! The directories from which a container's root is built.

use std::path::PathBuf;

use crate::paths::ContainerPaths;
use crate::plan::{Rootfs, StorageDriver};

/// The directories that form the root filesystem, as paths in the container process's mount namespace.
pub(super) struct RootDirectories {
    pub(super) storage: StorageDriver,
    /// The directory that layer names are relative to.
    pub(super) layers: PathBuf,
    pub(super) upper: PathBuf,
    pub(super) work: PathBuf,
    /// See [`ContainerPaths::copy`].
    pub(super) copy: PathBuf,
    /// A marker that exists until the layer is known not to be mounted elsewhere. See [`ContainerPaths::trial`].
    pub(super) trial: PathBuf,
    /// The directory with the files of [`crate::EtcFiles`].
    pub(super) etc: PathBuf,
    /// The lowest layer; see [`super::make_base`].
    pub(super) base: PathBuf,
    /// The mount point of the root.
    pub(super) root: PathBuf,
    /// The mount point of the container's secrets and configs. It does not exist yet.
    pub(super) files: PathBuf,
}

impl RootDirectories {
    /// Whether the root is a copy of the layers. A container that has a copy keeps it, whatever the driver.
    pub(super) fn is_copied(&self) -> bool {
        self.storage == StorageDriver::Vfs || self.copy.exists()
    }

    /// Returns the paths on the host.
    pub(super) fn of_host(rootfs: &Rootfs, storage: StorageDriver, paths: &ContainerPaths) -> Self {
        Self {
            storage,
            layers: rootfs.layers_dir.clone(),
            upper: paths.upper(),
            work: paths.work(),
            copy: paths.copy(),
            trial: paths.trial(),
            etc: paths.state.clone(),
            base: paths.base.clone(),
            root: paths.rootfs(),
            files: paths.files(),
        }
    }
}
