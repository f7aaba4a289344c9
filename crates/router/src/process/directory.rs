//! The directory with the control sockets. Each socket is named after its process, as in `worker-1234`.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Holder,
    Worker,
}

impl Role {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Holder => "holder",
            Self::Worker => "worker",
        }
    }
}

pub(super) struct Directory(File);

impl Directory {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700);
        builder.create(empty_root(path))?;
        Self::open(path)
    }

    /// Returns the path of a control socket. It leads through `/proc`, because a socket's path is limited to 107 bytes.
    pub(super) fn socket(&self, role: Role, pid: i32) -> PathBuf {
        self.path().join(format!("{}-{pid}", role.name()))
    }

    /// Lists the control sockets, holders first.
    pub(super) fn list(&self) -> io::Result<Vec<(Role, i32)>> {
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let (role, pid) = name.to_str()?.split_once('-')?;
            let mut roles = [Role::Holder, Role::Worker].into_iter();
            let pid = pid.parse().ok().filter(|pid: &i32| *pid > 1)?;
            Some((roles.find(|known| known.name() == role)?, pid))
        };
        let entries = fs::read_dir(self.path())?.flatten();
        let mut found: Vec<_> = entries.filter_map(parse).collect();
        found.sort_unstable();
        Ok(found)
    }

    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

/// Returns the empty directory that is the root directory of the workers.
pub(super) fn empty_root(directory: &Path) -> PathBuf {
    directory.join("empty")
}
