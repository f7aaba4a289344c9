//! The directory with the control sockets. Each socket is named after its process, as in `worker-1234`.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::{Interest, unix::AsyncFd};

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

/// Detects the removal of this process's control socket, after which neither a daemon nor `purge` can find the process.
#[derive(Debug)]
pub struct SocketWatch {
    /// `None` if the directory cannot be watched, for example because of the inotify limits.
    inotify: Option<Inotify>,
    name: String,
    is_missing: bool,
}

impl SocketWatch {
    /// Call this after [`inherit`](crate::inherit) and before [`confine`](crate::confine()).
    pub fn new(directory: &Path, role: &str) -> Self {
        let name = format!("{role}-{}", std::process::id());
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok();
        let inotify = inotify.filter(|inotify| {
            let watch = inotify.add_watch(directory, AddWatchFlags::IN_DELETE);
            watch.is_ok()
        });
        let is_missing = matches!(directory.join(&name).try_exists(), Ok(false));
        Self {
            inotify,
            name,
            is_missing,
        }
    }

    /// Completes when the socket has been removed. If the watch fails, this never completes.
    pub async fn removed(&self) {
        if !self.is_missing && self.wait().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    async fn wait(&self) -> io::Result<()> {
        let inotify = self.inotify.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        #[expect(deprecated, reason = "the borrow keeps the descriptor open")]
        let ready = AsyncFd::with_interest(inotify.as_fd(), Interest::READABLE)?;
        loop {
            let read = ready.async_io(Interest::READABLE, |_| {
                inotify.read_events().map_err(io::Error::from)
            });
            let events = read.await?;
            let mut names = events.into_iter().filter_map(|event| event.name);
            if names.any(|name| name == self.name.as_str()) {
                return Ok(());
            }
        }
    }
}
