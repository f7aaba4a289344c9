//! Translates mounts into the OCI spec.

use std::path::Path;

use oci_spec::runtime::{MountBuilder, Spec};
use shoal_types::spec::Bind;

use super::error::SpecError;
use crate::{
    blueprint::{MountPoint, MountSource},
    volumes::Volumes,
};

pub(super) fn check(mount: &MountPoint) -> Result<(), SpecError> {
    if mount.target.is_absolute() && mount.target != Path::new("/") {
        return Ok(());
    }
    Err(invalid(
        mount,
        "the target must be an absolute path other than /",
    ))
}

fn invalid(mount: &MountPoint, reason: &'static str) -> SpecError {
    SpecError::Mount {
        target: mount.target.clone(),
        reason,
    }
}

/// The propagation of a bind mount.
///
/// A bind of the data root, or of a path above or below it, defaults to `rslave`. A private copy would keep the mounts of other
/// containers and of volumes busy.
pub fn propagation<'a>(bind: &'a Bind, volumes: &Volumes) -> &'a str {
    let root = volumes.dir().parent().unwrap_or_else(|| volumes.dir());
    if !bind.propagation.is_empty() {
        &bind.propagation
    } else if root.starts_with(&bind.source) || bind.source.starts_with(root) {
        "rslave"
    } else {
        "rprivate"
    }
}

/// With `is_recursive`, a read-only mount makes its submounts read-only too.
pub(super) fn add_mount(
    oci: &mut Spec,
    mount: &MountPoint,
    is_recursive: bool,
    volumes: &Volumes,
) -> Result<(), SpecError> {
    check(mount)?;
    let access = if mount.read_only { "ro" } else { "rw" };
    let new = match &mount.source {
        MountSource::Bind(bind) => {
            let propagation = propagation(bind, volumes);
            let recursion = if bind.non_recursive { "bind" } else { "rbind" };
            let access = if mount.read_only && is_recursive && !bind.non_recursive {
                "rro"
            } else {
                access
            };
            let options = [recursion, propagation, access].map(str::to_owned).to_vec();
            MountBuilder::default()
                .typ("bind")
                .source(bind.source.clone())
                .options(options)
        }
        MountSource::Tmpfs(tmpfs) => {
            let mut options = ["noexec", "nosuid", "nodev", access]
                .map(str::to_owned)
                .to_vec();
            if tmpfs.mode != 0 {
                options.push(format!("mode={:o}", tmpfs.mode));
            }
            if tmpfs.size_bytes > 0 {
                options.push(format!("size={}", tmpfs.size_bytes));
            }
            // Later options override earlier ones.
            options.extend(tmpfs.options.iter().cloned());
            MountBuilder::default()
                .typ("tmpfs")
                .source("tmpfs")
                .options(options)
        }
        MountSource::Volume(volume) => {
            // A volume with `o=rbind` has submounts.
            let access = if mount.read_only { "rro" } else { access };
            let mut options = ["rbind", "rprivate", access].map(str::to_owned).to_vec();
            if !volume.subpath.is_empty() {
                options.push(format!("subpath={}", volume.subpath));
            }
            if !volume.no_copy {
                options.push("copyup".to_owned());
            }
            MountBuilder::default()
                .typ("bind")
                .source(volumes.mountpoint(&volume.name))
                .options(options)
        }
        MountSource::Image(used) => {
            let layers = format!("lowerdir={}", used.lower.join(":"));
            let mut options = vec!["ro".to_owned(), layers];
            if !used.subpath.is_empty() {
                options.push(format!("subpath={}", used.subpath));
            }
            MountBuilder::default()
                .typ("image")
                .source(&used.image)
                .options(options)
        }
    };
    let new = new.destination(mount.target.clone()).build();
    let new = new.map_err(|_| invalid(mount, "the mount is incomplete"))?;
    let mut mounts = oci.mounts().clone().unwrap_or_default();
    mounts.retain(|existing| *existing.destination() != mount.target);
    mounts.push(new);
    oci.set_mounts(Some(mounts));
    Ok(())
}
