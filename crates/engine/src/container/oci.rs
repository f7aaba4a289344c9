//! Edits the devices, resources and mounts of an OCI spec.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::Path,
};

use oci_spec::runtime::{
    Linux, LinuxDevice, LinuxDeviceBuilder, LinuxDeviceCgroup, LinuxDeviceType, LinuxResources,
    MountBuilder, Spec,
};

pub(super) fn linux(oci: &mut Spec) -> &mut Linux {
    oci.linux_mut().get_or_insert_default()
}

pub(super) fn resources(oci: &mut Spec) -> &mut LinuxResources {
    linux(oci).resources_mut().get_or_insert_default()
}

/// Adds a device cgroup rule. `None` matches any number.
pub(super) fn allow(
    oci: &mut Spec,
    kind: LinuxDeviceType,
    major: Option<i64>,
    minor: Option<i64>,
    access: &str,
) {
    let mut rule = LinuxDeviceCgroup::default();
    rule.set_allow(true).set_access(Some(access.to_owned()));
    rule.set_typ(Some(kind)).set_major(major).set_minor(minor);
    let rules = resources(oci).devices_mut().get_or_insert_default();
    rules.push(rule);
}

/// Returns `None` if `path` is not a device node.
pub(super) fn device(path: &Path, target: &Path) -> io::Result<Option<LinuxDevice>> {
    let found = fs::metadata(path)?;
    let kind = match found.file_type() {
        kind if kind.is_block_device() => LinuxDeviceType::B,
        kind if kind.is_char_device() => LinuxDeviceType::C,
        _ => return Ok(None),
    };
    let (major, minor) = numbers(found.rdev());
    let device = LinuxDeviceBuilder::default()
        .path(target)
        .typ(kind)
        .major(major)
        .minor(minor)
        .file_mode(found.mode() & 0o7777)
        .uid(found.uid())
        .gid(found.gid())
        .build();
    Ok(Some(device.expect("every field is set")))
}

pub(super) fn numbers(device: u64) -> (i64, i64) {
    let (major, minor) = (nix::libc::major(device), nix::libc::minor(device));
    (major.into(), minor.into())
}

/// Adds a mount, replacing any other at the same target.
pub(super) fn replace_mount(
    oci: &mut Spec,
    target: &Path,
    kind: &str,
    source: &Path,
    options: Vec<String>,
) {
    let mount = MountBuilder::default()
        .destination(target)
        .typ(kind)
        .source(source)
        .options(options);
    let mounts = oci.mounts_mut().get_or_insert_default();
    mounts.retain(|other| other.destination() != target);
    mounts.push(mount.build().expect("every field is set"));
}
