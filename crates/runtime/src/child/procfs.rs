//! Writes to `/proc` that are guaranteed to reach the kernel, whatever the container has mounted there.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags};

use super::in_root;

/// The inode number of the root of every procfs.
const ROOT_INODE: u64 = 1;

/// Whether a file belongs to a procfs.
pub(super) fn contains(file: BorrowedFd<'_>) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|status| status.f_type == rustix::fs::PROC_SUPER_MAGIC)
}

/// A directory that is verified to be in procfs.
pub(super) struct Procfs(OwnedFd);

impl Procfs {
    /// Opens `/proc`.
    fn open() -> io::Result<Self> {
        Self::open_at(Path::new("/proc"))
    }

    fn open_at(path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let root = rustix::fs::open(path, flags, Mode::empty())?;
        if !contains(root.as_fd()) || rustix::fs::fstat(&root)?.st_ino != ROOT_INODE {
            return Err(io::Error::other("/proc is not a proc file system"));
        }
        Ok(Self(root))
    }

    /// Opens `/proc/sys`. It stays writable through this handle after the path has been made read-only.
    pub(super) fn sysctls() -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY;
        Self::open()?.open_below("sys", flags).map(Self)
    }

    /// Fails if anything is mounted along the path.
    fn open_below(&self, path: &str, flags: OFlags) -> io::Result<OwnedFd> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | ResolveFlags::NO_MAGICLINKS;
        in_root::open_with(self.0.as_fd(), Path::new(path), flags, resolve)
    }

    pub(super) fn write(&self, path: &str, text: &str) -> io::Result<()> {
        File::from(self.open_below(path, OFlags::WRONLY)?).write_all(text.as_bytes())
    }
}

/// Sets the AppArmor profile of the next program that this process executes (`aa_change_onexec(2)`).
pub(super) fn set_apparmor_profile(profile: &str) -> io::Result<()> {
    let (procfs, command) = (Procfs::open()?, format!("exec {profile}"));
    match procfs.write("thread-self/attr/apparmor/exec", &command) {
        // This file is shared with other security modules, and is all that older kernels have.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            procfs.write("thread-self/attr/exec", &command)
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtime_refuses_to_use_a_fake_proc_directory() {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("proc");
        std::os::unix::fs::symlink("/proc", &link).unwrap();
        for fake in [directory.path(), &link, Path::new("/proc/sys")] {
            assert!(Procfs::open_at(fake).is_err(), "{fake:?}");
        }
        let procfs = Procfs::open().unwrap();
        procfs
            .open_below("thread-self/status", OFlags::PATH)
            .unwrap();
        for path in ["../etc", "self/root/etc", "/etc"] {
            assert!(procfs.open_below(path, OFlags::PATH).is_err(), "{path}");
        }
    }
}
