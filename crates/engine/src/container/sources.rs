//! Creates the volumes and directories that a container mounts.

use std::{io, os::unix::fs::chown, path::Path};

use shoal_runtime::IdMap;
use shoal_types::{ContainerId, text::error_chain};
use tracing::warn;

use super::error::StepError;
use crate::{
    blueprint::{MountPoint, MountSource},
    volumes::{Volume, Volumes},
};

/// Creates the source of a mount if needed. Returns the volume if the source is one.
pub(crate) fn provide(
    volumes: &Volumes,
    mount: &MountPoint,
    container: ContainerId,
    ids: Option<&IdMap>,
) -> Result<Option<Volume>, StepError> {
    volumes.refuse_torn(mount).map_err(StepError::transient)?;
    match &mount.source {
        MountSource::Tmpfs(_) | MountSource::Image(_) => Ok(None),
        MountSource::Bind(bind) => {
            if bind.source.exists() {
                return Ok(None);
            }
            let source = bind.source.display();
            if bind.create_mountpoint {
                let created = create_bind_source(&bind.source, ids);
                return created.map(|()| None).map_err(|error| {
                    let error = error_chain(&error);
                    StepError::Permanent(format!(
                        "error while creating mount source path '{source}': {error}"
                    ))
                });
            }
            Err(StepError::Permanent(no_source(&bind.source)))
        }
        MountSource::Volume(volume) => {
            let owner = volume.anonymous.then_some(container);
            match volumes.provide(volume, owner) {
                Ok(found) => {
                    if !volume.options.is_empty() && found.options != volume.options {
                        warn!(
                            volume.name = found.name,
                            "ignoring the requested volume options because the volume already exists with different options"
                        );
                    }
                    if volume.no_copy && !found.has_file_system() {
                        // An earlier copy of image files into the volume may have been interrupted, so recover from it. A mount
                        // that copies files into the volume does its own recovery.
                        let recovered = shoal_runtime::recover_population(&found.mountpoint);
                        recovered.map_err(StepError::transient)?;
                    }
                    Ok(Some(found))
                }
                Err(error) if error.is_invalid() || error.is_about_driver() => {
                    let (name, error) = (&volume.name, error_chain(&error));
                    Err(StepError::Permanent(format!("create {name}: {error}")))
                }
                Err(error) => Err(StepError::transient(error)),
            }
        }
    }
}

/// Creates a missing host directory. It belongs to the container's root, whose host IDs are in `ids` if it is remapped.
pub(crate) fn create_bind_source(path: &Path, ids: Option<&IdMap>) -> io::Result<()> {
    std::fs::create_dir_all(path)?;
    ids.map_or(Ok(()), |ids| {
        chown(path, Some(ids.users.root()), Some(ids.groups.root()))
    })
}

/// Docker's error message for a missing bind source.
pub(super) fn no_source(path: &Path) -> String {
    let path = path.display();
    format!("invalid mount config for type \"bind\": bind source path does not exist: {path}")
}
