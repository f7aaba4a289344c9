//! Translates mounts into the OCI spec.

use std::path::Path;

use oci_spec::runtime::Spec;
use shoal_types::spec::Bind;

use super::{context::SharedFile, error::SpecError};
use crate::{
    blueprint::{Blueprint, MountPoint, MountSource},
    container::oci::replace_mount,
    volumes::Volumes,
};

pub(super) fn check(mount: &MountPoint) -> Result<(), SpecError> {
    if mount.target.is_absolute() && mount.target != Path::new("/") {
        return Ok(());
    }
    let target = mount.target.clone();
    Err(SpecError::Mount { target })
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

/// Mounts another container's file, unless the container has its own mount there.
pub(super) fn add_shared_file(
    oci: &mut Spec,
    file: &SharedFile,
    blueprint: &Blueprint,
    is_remapped: bool,
) {
    let target = Path::new("/etc").join(file.name);
    if blueprint.mounts.iter().any(|mount| mount.target == target) {
        return;
    }
    let access = if blueprint.spec.read_only || file.read_only {
        "ro"
    } else {
        "rw"
    };
    let mut options = ["bind", "rprivate", access].map(str::to_owned).to_vec();
    if is_remapped && file.is_generated {
        options.push("remap".to_owned());
    }
    replace_mount(oci, &target, "bind", &file.source, options);
}

/// With `is_recursive`, a read-only mount makes its submounts read-only too.
pub(super) fn add_mount(oci: &mut Spec, mount: &MountPoint, is_recursive: bool, volumes: &Volumes) {
    let access = if mount.read_only { "ro" } else { "rw" };
    let (kind, source, options) = match &mount.source {
        MountSource::Bind(bind) => {
            let propagation = propagation(bind, volumes);
            let recursion = if bind.non_recursive { "bind" } else { "rbind" };
            let access = if mount.read_only && is_recursive && !bind.non_recursive {
                "rro"
            } else {
                access
            };
            let options = [recursion, propagation, access].map(str::to_owned).to_vec();
            ("bind", bind.source.clone(), options)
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
            ("tmpfs", "tmpfs".into(), options)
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
            ("bind", volumes.mountpoint(&volume.name), options)
        }
        MountSource::Image(used) => {
            let layers = format!("lowerdir={}", used.lower.join(":"));
            let mut options = vec!["ro".to_owned(), layers];
            if !used.subpath.is_empty() {
                options.push(format!("subpath={}", used.subpath));
            }
            ("image", used.image.clone().into(), options)
        }
    };
    replace_mount(oci, &mount.target, kind, &source, options);
}
