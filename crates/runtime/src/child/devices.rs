//! Devices in `/dev`.

use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::fs::{AtFlags, Gid, Mode, Uid};
use rustix::io::Errno;

use super::failure::{ChildFailure, Context};
use super::in_root::{ensure_directory, split};
use super::sources::{Source, clone_source, own_mount};
use crate::plan::{DeviceNode, MountPlan};

/// Devices every container has (OCI runtime spec, "default devices"), as (name, major, minor).
const DEFAULT_DEVICES: [(&str, u32, u32); 6] = [
    ("null", 1, 3),
    ("zero", 1, 5),
    ("full", 1, 7),
    ("random", 1, 8),
    ("urandom", 1, 9),
    ("tty", 5, 0),
];

/// Links every `/dev` has.
const DEV_LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];

/// Whether the default devices must be created: always, unless `/dev` is a bind mount.
pub(super) fn are_needed(mounts: &[MountPlan]) -> bool {
    let dev = mounts
        .iter()
        .rfind(|mount| Path::new(&mount.target) == Path::new("/dev"));
    dev.is_none_or(|mount| !mount.kind.is_bind())
}

/// A `/dev` that is not a new tmpfs may already have an entry.
fn unless_existing(result: rustix::io::Result<()>) -> rustix::io::Result<()> {
    match result {
        Err(Errno::EXIST) => Ok(()),
        other => other,
    }
}

pub(super) fn default_devices(root: BorrowedFd<'_>) -> Result<(), ChildFailure> {
    let dev = ensure_directory(root, "/dev").context("open /dev")?;
    let umask = rustix::process::umask(Mode::empty());
    for (name, major, minor) in DEFAULT_DEVICES {
        let mode = Mode::from_raw_mode(0o666);
        unless_existing(rustix::fs::mknodat(
            &dev,
            name,
            rustix::fs::FileType::CharacterDevice,
            mode,
            rustix::fs::makedev(major, minor),
        ))
        .context(format_args!("create /dev/{name}"))?;
    }
    rustix::process::umask(umask);
    link_devices(root)
}

/// Creates the standard links in `/dev`.
pub(super) fn link_devices(root: BorrowedFd<'_>) -> Result<(), ChildFailure> {
    let dev = ensure_directory(root, "/dev").context("open /dev")?;
    for (name, to) in DEV_LINKS {
        unless_existing(rustix::fs::symlinkat(to, &dev, name))
            .context(format_args!("link /dev/{name}"))?;
    }
    Ok(())
}

/// Returns the host's devices to mount instead of those that [`default_devices`] and [`make_device`] would create. Each
/// has its path in the container, and whether it is a default device.
pub(super) fn host_devices(
    asked_for: &[DeviceNode],
) -> Result<Vec<(Source, String, bool)>, ChildFailure> {
    let usual = DEFAULT_DEVICES.map(|(name, ..)| (format!("/dev/{name}"), true));
    let usual = usual.into_iter();
    let is_other = |path: &String| usual.clone().all(|(known, _)| known != *path);
    let others = asked_for.iter().map(|device| device.path.clone());
    let others = others.filter(is_other).map(|path| (path, false));
    let clone = |(target, is_usual): (String, bool)| {
        let own = own_mount(&target);
        Ok((
            clone_source(Path::new(&target), false, &own)?,
            target,
            is_usual,
        ))
    };
    usual.clone().chain(others).map(clone).collect()
}

pub(super) fn make_device(root: BorrowedFd<'_>, device: &DeviceNode) -> Result<(), ChildFailure> {
    // As in runc, this stays a link to the container's own devpts.
    if device.path == "/dev/ptmx" {
        return Ok(());
    }
    let what = format_args!("create device {}", device.path);
    let (parent, name) = split(&device.path);
    let parent = ensure_directory(root, parent).context(what)?;
    let kind = rustix::fs::FileType::from_raw_mode(device.mode);
    let mode = Mode::from_raw_mode(device.mode & 0o7777);
    let number = rustix::fs::makedev(device.major, device.minor);
    match rustix::fs::mknodat(&parent, name, kind, mode, number) {
        // The spec repeats a default device. Replace it, because its mode and owner may differ.
        Err(Errno::EXIST) => {
            rustix::fs::unlinkat(&parent, name, AtFlags::empty()).context(what)?;
            rustix::fs::mknodat(&parent, name, kind, mode, number).context(what)?;
        }
        other => other.context(what)?,
    }
    rustix::fs::chmodat(&parent, name, mode, AtFlags::empty()).context(what)?;
    let owner = (
        Some(Uid::from_raw(device.uid)),
        Some(Gid::from_raw(device.gid)),
    );
    rustix::fs::chownat(&parent, name, owner.0, owner.1, AtFlags::SYMLINK_NOFOLLOW).context(what)
}
