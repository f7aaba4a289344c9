//! Containers that run in a remapped user namespace (`--userns-remap`).
//!
//! Files in layers and volumes have the container's IDs on disk, and idmapped mounts translate
//! them.

use std::path::Path;

use oci_spec::runtime::Spec;

use super::{error::SpecError, host::edit_mount};
use crate::{
    blueprint::{Blueprint, MountSource},
    volumes::Volumes,
};

/// Rejects the settings that need the host's user namespace. `is_external` is set if another OCI runtime runs the container.
pub(crate) fn check(blueprint: &Blueprint, is_external: bool) -> Result<(), SpecError> {
    let setting = match (blueprint.host.privileged, is_external) {
        (true, _) => "privileged mode",
        (_, true) => "another OCI runtime",
        _ => return Ok(()),
    };
    Err(SpecError::NeedsHostUsers { setting })
}

/// Idmaps the container's volumes, so that their files have the container's IDs on disk.
pub(super) fn idmap_volumes(oci: &mut Spec, blueprint: &Blueprint, volumes: &Volumes) {
    for mount in &blueprint.mounts {
        if mount.volume_name().is_some() && !volumes.has_host_ids(mount) {
            idmap(oci, &mount.target);
        }
    }
}

/// Idmaps the bind mounts of a build step. The builder has created their sources, with the container's IDs.
pub(crate) fn idmap_binds(oci: &mut Spec, blueprint: &Blueprint) {
    for mount in &blueprint.mounts {
        if matches!(mount.source, MountSource::Bind(_)) {
            idmap(oci, &mount.target);
        }
    }
}

fn idmap(oci: &mut Spec, target: &Path) {
    edit_mount(oci, target, |options| options.push("remap".to_owned()));
}
