//! A btrfs in a file, and its mounts.

use std::{
    ffi::CStr,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
};

use rustix::{
    fs::{FallocateFlags, IFlags},
    io::Errno,
    mount::{self, MountFlags, UnmountFlags},
};

use super::space;
use crate::loop_device::LoopDevice;

const TOP: &str = "fs";

/// Keeps two threads from attaching the same file.
static MOUNTING: Mutex<()> = Mutex::new(());

/// A directory with the file `image`, whose top level is mounted on `fs`, and whose subvolume
/// `live` is mounted on `_data`. The directory can be renamed while they are mounted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    directory: PathBuf,
}

impl Image {
    /// Returns the image in `directory`, which need not exist.
    pub fn at(directory: impl Into<PathBuf>) -> Self {
        Self {
            directory: directory.into(),
        }
    }

    /// Returns the image whose top level is mounted on `target`.
    pub fn mounted_on(target: &Path) -> Option<Self> {
        let directory = target.parent().filter(|_| target.ends_with(TOP))?;
        Some(Self::at(directory)).filter(Self::exists)
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn file(&self) -> PathBuf {
        self.directory.join("image")
    }

    fn data(&self) -> PathBuf {
        self.directory.join("_data")
    }

    /// Returns the top level. It is mounted with `nodev,nosuid,noexec`, and only root can enter it.
    pub fn top(&self) -> PathBuf {
        self.directory.join(TOP)
    }

    pub fn live(&self) -> PathBuf {
        self.top().join("live")
    }

    pub fn snapshots(&self) -> PathBuf {
        self.top().join("snapshots")
    }

    /// Returns the directory for subvolumes that are to replace `live`.
    pub fn staged(&self) -> PathBuf {
        self.top().join("staged")
    }

    pub fn exists(&self) -> bool {
        self.file().is_file()
    }

    pub fn is_mounted(&self) -> bool {
        device_of(&self.top()).is_some_and(|top| Some(top) != device_of(&self.directory))
    }

    /// Creates and mounts an image with room for `bytes`, and without `live`. After an error, the
    /// caller must unmount and delete the directory.
    pub fn create(&self, bytes: u64) -> io::Result<()> {
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(self.file())?;
        // On a host with btrfs, an overwrite would otherwise need new space. Others lack the flag.
        if let Ok(flags) = rustix::fs::ioctl_getflags(&file) {
            let _ = rustix::fs::ioctl_setflags(&file, flags | IFlags::NOCOW);
        }
        space::allocate(&file, space::size_for(bytes))?;

        // Before release 6.7, the default is the page size, which other kernels may not mount.
        run(
            "mkfs.btrfs",
            &[
                "--quiet",
                "--nodiscard",
                "--metadata=single",
                "--sectorsize=4096",
            ],
            &self.file(),
        )?;
        file.sync_all()?;
        self.mount()?;

        // mkfs.btrfs sets only 8 MiB aside for metadata. If data then takes all other space, no
        // snapshot or file can be created. A balance moves the metadata to a chunk of full size.
        run("btrfs", &["balance", "start", "-m"], &self.top())?;

        fs::set_permissions(self.top(), Permissions::from_mode(0o700))?;
        for directory in [self.snapshots(), self.staged()] {
            fs::create_dir(directory)?;
        }
        self.sync()
    }

    /// Mounts the top level, unless it is mounted.
    pub fn mount(&self) -> io::Result<()> {
        let _mounting = MOUNTING.lock().unwrap_or_else(PoisonError::into_inner);
        if self.is_mounted() {
            return Ok(());
        }
        // If the mount fails, no empty directory must pass for the data.
        detach(&self.data())?;

        // A copy of the data root may have holes. On a full disk, the data must stay reachable.
        let file = File::options().write(true).open(self.file())?;
        let length = file.metadata()?.len();
        if let Err(error) = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, length) {
            tracing::warn!(path = %self.file().display(), %error, "failed to reserve the space of an image");
        }

        let flags = MountFlags::NODEV | MountFlags::NOSUID | MountFlags::NOEXEC;
        self.mount_on(&self.top(), flags, c"nodiscard,subvolid=5")
    }

    /// Mounts the image, and returns whether it is missing, corrupt or read-only after an error.
    /// A fault of the host, such as a missing kernel module, does not count.
    pub fn is_damaged(&self) -> bool {
        !self.exists()
            || match self.mount() {
                Ok(()) => self.space().is_ok_and(|space| space.is_read_only),
                Err(error) => error.kind() == io::ErrorKind::InvalidData,
            }
    }

    /// Mounts `live` on `_data`, replacing the mount of a previous `live`.
    pub fn mount_live(&self) -> io::Result<()> {
        let _mounting = MOUNTING.lock().unwrap_or_else(PoisonError::into_inner);
        // Each subvolume has its own device number.
        let live = device_of(&self.live());
        if live.is_some() && live == device_of(&self.data()) {
            return Ok(());
        }

        detach(&self.data())?;
        self.mount_on(&self.data(), MountFlags::empty(), c"nodiscard,subvol=live")
    }

    fn mount_on(&self, target: &Path, flags: MountFlags, options: &CStr) -> io::Result<()> {
        let device = LoopDevice::provide(&self.file()).map_err(|error| {
            io::Error::other(format!("failed to attach a loop device: {error}"))
        })?;
        fs::create_dir_all(target)?;

        let flags = flags | MountFlags::NOATIME;
        let Err(errno) = mount::mount(device.path(), target, "btrfs", flags, options) else {
            return Ok(());
        };

        let _ = fs::remove_dir(target);
        device.remove();
        let kind = match errno {
            Errno::INVAL | Errno::IO | Errno::UCLEAN => io::ErrorKind::InvalidData,
            _ => io::ErrorKind::Other,
        };
        Err(match errno {
            Errno::NODEV => io::Error::other("this node's kernel does not support btrfs"),
            _ => io::Error::new(
                kind,
                format!(
                    "failed to mount {}: {errno}; see the kernel's log",
                    self.file().display()
                ),
            ),
        })
    }

    pub fn unmount_live(&self) -> io::Result<()> {
        detach(&self.data())
    }

    /// Unmounts the image and removes its device. Does nothing if there is no image.
    pub fn unmount(&self) -> io::Result<()> {
        if !self.exists() && !self.is_mounted() {
            return Ok(());
        }

        let device = LoopDevice::find(&self.file());
        detach(&self.data())?;
        detach(&self.top())?;
        if let Ok(Some(device)) = device {
            device.remove();
        }
        Ok(())
    }

    /// Makes all changes durable.
    pub fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(self.snapshots())?)?)
    }
}

fn run(program: &str, args: &[&str], path: &Path) -> io::Result<()> {
    let output = Command::new(program)
        .args(args)
        .arg("--")
        .arg(path)
        .output();
    let output = output.map_err(|error| {
        io::Error::other(format!(
            "failed to run {program} of the package btrfs-progs: {error}"
        ))
    })?;

    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "{program} failed: {}",
        message.trim()
    )))
}

/// Unmounts and removes a mount point. The removal also unmounts it in other mount namespaces.
fn detach(target: &Path) -> io::Result<()> {
    loop {
        match mount::unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            Err(Errno::INVAL | Errno::NOENT) => break,
            Err(errno) => return Err(errno.into()),
        }
    }

    // Files that were written there while nothing was mounted are kept.
    let _ = fs::remove_dir(target);
    Ok(())
}

fn device_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.dev())
}
