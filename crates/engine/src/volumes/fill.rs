//! Populates empty volumes from the image before a container first starts: other containers and `cp` may use them earlier.

use std::{os::unix::ffi::OsStrExt, path::Path};

use shoal_image::Image;
use shoal_runtime::{Population, needs_population};
use shoal_types::ContainerId;

use crate::{blueprint::MountSource, engine::Engine, error::EngineError, files::access::Priority};

impl Engine {
    /// Populates the container's empty volumes. Volumes that have their own file system are mounted and populated only with
    /// `with_options`; otherwise the container's start populates them.
    pub(crate) async fn populate(
        &self,
        id: ContainerId,
        image: &Image,
        with_options: bool,
    ) -> Result<(), EngineError> {
        let (entry, tools) = (self.entry(id.as_str())?, &self.inner.tools);
        let is_remapped = tools
            .defaults()
            .remap_of(&entry.desired().blueprint)
            .is_some();
        let mut empty = Vec::new();
        for mount in &entry.desired().blueprint.mounts {
            if let MountSource::Volume(used) = &mount.source
                && !used.no_copy
                // Only the container's start copies files with the host's IDs.
                && !(is_remapped && tools.volumes.has_host_ids(mount))
                && let Ok(volume) = tools.volumes.get(&used.name)
                && self.has_more(image, &mount.target).unwrap_or(false)
            {
                let directory = volume.mountpoint.clone();
                let is_needed = if volume.has_file_system() {
                    if with_options {
                        let mounted = tools.mounted.provide(volume).await;
                        mounted.map_err(EngineError::failed)?;
                    }
                    with_options
                } else {
                    if volume.is_image {
                        let mounted = tools.mounted.provide(volume).await;
                        mounted.map_err(EngineError::failed)?;
                    }
                    !used.subpath.is_empty() || needs_population(&directory)
                };
                empty.extend(is_needed.then(|| Population {
                    target: mount.target.to_string_lossy().into_owned(),
                    volume: directory,
                    subpath: used.subpath.clone(),
                }));
            }
        }
        if empty.is_empty() {
            return Ok(());
        }
        let _files = entry.files.acquire(Priority::Transfer).await;
        if entry.observed().run.started.is_some() {
            // A concurrent start has already populated the volumes.
            return Ok(());
        }
        let filled = tools
            .runtime
            .fill(id.as_str(), &tools.rootfs(image), empty)
            .await;
        filled.map_err(EngineError::failed)
    }

    /// Whether the image's directory has files, or a different owner or mode from a new volume.
    fn has_more(&self, image: &Image, directory: &Path) -> std::io::Result<bool> {
        let tree = self.tree(&image.lower)?;
        let real = tree.resolve(directory.as_os_str().as_bytes())?;
        let look = tree.status(&real)?.map(|is| (is.uid, is.gid, is.mode));
        Ok(!tree.names(&real)?.is_empty() || look != Some((0, 0, 0o755)))
    }
}
