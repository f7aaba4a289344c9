//! Devices in `/dev`.

use std::fs;
use std::io::ErrorKind::AlreadyExists;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Gid, Mode, Uid};
use rustix::io::Errno;

use super::failure::{ChildFailure, Context};
use super::in_root::{ensure_directory, split};
use super::sources::{Source, clone_source, own_mount, place};
use crate::errors::ignore;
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

/// The devices to add to a container's root.
pub(super) struct Devices<'a> {
    has_defaults: bool,
    requested: Vec<&'a DeviceNode>,
    /// The host's nodes with their paths in the container, if nodes cannot be created.
    mounts: Option<Vec<(Source, String)>>,
}

impl<'a> Devices<'a> {
    /// Call this while the host's `/dev` is visible. A user namespace cannot create device nodes,
    /// so it gets bind mounts of the host's.
    pub(super) fn prepare(
        has_defaults: bool,
        requested: &'a [DeviceNode],
        is_unprivileged: bool,
    ) -> Result<Self, ChildFailure> {
        // As in runc, this stays a link to the container's own devpts.
        let requested = requested.iter().filter(|device| device.path != "/dev/ptmx");
        let mut devices = Self {
            has_defaults,
            requested: requested.collect(),
            mounts: None,
        };
        if is_unprivileged {
            devices.mounts = Some(devices.clone_from_host()?);
        }
        Ok(devices)
    }

    fn clone_from_host(&self) -> Result<Vec<(Source, String)>, ChildFailure> {
        let mut sources = std::collections::BTreeMap::new();
        for (name, ..) in DEFAULT_DEVICES.iter().filter(|_| self.has_defaults) {
            let path = format!("/dev/{name}");
            sources.insert(path.clone(), PathBuf::from(path));
        }
        for device in &self.requested {
            sources.insert(device.path.clone(), find_on_host(device)?);
        }

        let clone = |(target, source): (String, PathBuf)| {
            Ok((clone_source(&source, false, &own_mount(&target))?, target))
        };
        sources.into_iter().map(clone).collect()
    }

    pub(super) fn add_to(&self, root: BorrowedFd<'_>) -> Result<(), ChildFailure> {
        let Some(mounts) = &self.mounts else {
            if self.has_defaults {
                default_devices(root)?;
            }
            let mut requested = self.requested.iter();
            return requested.try_for_each(|device| make_device(root, device));
        };

        for (source, target) in mounts {
            place(root, source, target)?;
        }
        if self.has_defaults {
            link_devices(root)?;
        }
        Ok(())
    }
}

/// Whether the default devices must be created: always, unless `/dev` is a bind mount.
pub(super) fn are_needed(mounts: &[MountPlan]) -> bool {
    let dev = mounts
        .iter()
        .rfind(|mount| Path::new(&mount.target) == Path::new("/dev"));
    dev.is_none_or(|mount| !mount.kind.is_bind())
}

fn default_devices(root: BorrowedFd<'_>) -> Result<(), ChildFailure> {
    let dev = ensure_directory(root, "/dev").context("open /dev")?;
    let umask = rustix::process::umask(Mode::empty());
    for (name, major, minor) in DEFAULT_DEVICES {
        let mode = Mode::from_raw_mode(0o666);
        let (kind, device) = (FileType::CharacterDevice, rustix::fs::makedev(major, minor));
        let made = rustix::fs::mknodat(&dev, name, kind, mode, device);
        // A `/dev` that is not a new tmpfs may already have an entry.
        ignore(AlreadyExists, made).context(format_args!("create /dev/{name}"))?;
    }
    rustix::process::umask(umask);
    link_devices(root)
}

/// Creates the standard links in `/dev`.
fn link_devices(root: BorrowedFd<'_>) -> Result<(), ChildFailure> {
    let dev = ensure_directory(root, "/dev").context("open /dev")?;
    for (name, to) in DEV_LINKS {
        ignore(AlreadyExists, rustix::fs::symlinkat(to, &dev, name))
            .context(format_args!("link /dev/{name}"))?;
    }
    Ok(())
}

/// Returns the host's node for a device, which may have another path than in the container.
fn find_on_host(device: &DeviceNode) -> Result<PathBuf, ChildFailure> {
    let number = rustix::fs::makedev(device.major, device.minor);
    let is_match = |found: &fs::Metadata| {
        found.rdev() == number && found.mode() & libc::S_IFMT == device.mode & libc::S_IFMT
    };
    if fs::metadata(&device.path).is_ok_and(|found| is_match(&found)) {
        return Ok(PathBuf::from(&device.path));
    }

    let mut directories = vec![PathBuf::from("/dev")];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(found) if is_match(&found) => return Ok(entry.path()),
                Ok(found) if found.is_dir() => directories.push(entry.path()),
                _ => {}
            }
        }
    }
    Err(ChildFailure::new(format!(
        "failed to add device {}: a user namespace cannot create devices, and the host's /dev has no device {}:{}",
        device.path, device.major, device.minor
    )))
}

fn make_device(root: BorrowedFd<'_>, device: &DeviceNode) -> Result<(), ChildFailure> {
    let what = format_args!("create device {}", device.path);
    let (parent, name) = split(&device.path);
    let parent = ensure_directory(root, parent).context(what)?;
    let kind = FileType::from_raw_mode(device.mode);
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
