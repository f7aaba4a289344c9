//! Empty volumes get the image's files when a container is created: others may use them before it ever starts.

use std::{fs, os::unix::ffi::OsStrExt, path::Path};

use shoal_image::Image;
use shoal_runtime::Rootfs;
use shoal_types::ContainerId;

use crate::{Engine, EngineError, blueprint::MountSource};

impl Engine {
    /// Volumes with options are left to the start, which mounts them.
    pub(crate) async fn fill_volumes(
        &self,
        id: ContainerId,
        image: &Image,
    ) -> Result<(), EngineError> {
        let (entry, tools) = (self.entry(id.as_str())?, &self.inner.tools);
        let mut empty = Vec::new();
        for mount in &entry.wanted().blueprint.mounts {
            if let MountSource::Volume(volume) = &mount.source
                && !volume.no_copy
                && volume.subpath.is_empty()
                && tools
                    .volumes
                    .get(&volume.name)
                    .is_ok_and(|found| found.options.is_empty())
                && let directory = tools.volumes.mountpoint(&volume.name)
                && fs::read_dir(&directory).is_ok_and(|mut entries| entries.next().is_none())
                && self.has_more(image, &mount.target).unwrap_or(false)
            {
                empty.push((mount.target.to_string_lossy().into_owned(), directory));
            }
        }
        if empty.is_empty() {
            return Ok(());
        }
        let rootfs = Rootfs {
            layers_dir: tools.images.layers_dir().to_owned(),
            lower: image.lower.clone(),
        };
        let _files = entry.files.lock().await;
        let filled = tools.runtime.fill(id.as_str(), &rootfs, empty).await;
        filled.map_err(EngineError::failed)
    }

    /// Whether the image's directory has files, or another owner or mode than a new volume.
    fn has_more(&self, image: &Image, directory: &Path) -> std::io::Result<bool> {
        let tree = self.tree(&image.lower)?;
        let real = tree.resolve(directory.as_os_str().as_bytes())?;
        let look = tree.status(&real)?.map(|is| (is.uid, is.gid, is.mode));
        Ok(!tree.names(&real)?.is_empty() || look != Some((0, 0, 0o755)))
    }
}
