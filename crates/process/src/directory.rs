//! The directory with the control sockets. Each socket is named after its process, as in `worker-1234`.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct Directory(File);

impl Directory {
    pub fn open(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    pub fn create(path: &Path) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700);
        builder.create(empty_root(path))?;
        Self::open(path)
    }

    /// Returns the path of a control socket. It leads through `/proc`, because a socket's path is limited to 107 bytes.
    pub fn socket(&self, role: &str, pid: i32) -> PathBuf {
        self.path().join(format!("{role}-{pid}"))
    }

    /// Lists the PIDs of the control sockets with this role.
    pub fn list(&self, role: &str) -> io::Result<Vec<i32>> {
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let pid = name.to_str()?.strip_prefix(role)?.strip_prefix('-')?;
            pid.parse().ok().filter(|pid: &i32| *pid > 1)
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

/// Returns the empty directory that is the root directory of confined processes.
pub fn empty_root(directory: &Path) -> PathBuf {
    directory.join("empty")
}
