//! The directories from which a container's root is built.

use std::path::PathBuf;

use crate::paths::ContainerPaths;
use crate::plan::Rootfs;

/// The directories that form the root filesystem, as paths in the container process's mount namespace.
pub(super) struct RootDirectories {
    /// The directory that layer names are relative to.
    pub(super) layers: PathBuf,
    pub(super) upper: PathBuf,
    pub(super) work: PathBuf,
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
    /// Returns the paths on the host.
    pub(super) fn of_host(rootfs: &Rootfs, paths: &ContainerPaths) -> Self {
        Self {
            layers: rootfs.layers_dir.clone(),
            upper: paths.upper(),
            work: paths.work(),
            trial: paths.trial(),
            etc: paths.state.clone(),
            base: paths.base.clone(),
            root: paths.rootfs(),
            files: paths.files(),
        }
    }
}
