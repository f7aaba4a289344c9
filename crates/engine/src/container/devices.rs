//! Device nodes and device cgroup rules in the OCI spec.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::Path,
};

use oci_spec::runtime::{
    LinuxDevice, LinuxDeviceBuilder, LinuxDeviceCgroup, LinuxDeviceCgroupBuilder, LinuxDeviceType,
};

pub(super) fn rule(
    kind: char,
    major: Option<i64>,
    minor: Option<i64>,
    access: &str,
) -> LinuxDeviceCgroup {
    let kind = match kind {
        'b' => LinuxDeviceType::B,
        'c' => LinuxDeviceType::C,
        _ => LinuxDeviceType::A,
    };
    let mut rule = LinuxDeviceCgroupBuilder::default()
        .allow(true)
        .typ(kind)
        .access(access);
    if let Some(major) = major {
        rule = rule.major(major);
    }
    if let Some(minor) = minor {
        rule = rule.minor(minor);
    }
    rule.build().expect("the other fields are optional")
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
