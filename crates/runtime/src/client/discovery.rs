//! Finds running supervisors without using their sockets, because the socket files may have been deleted.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, fcntl};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, pidfd_send_signal};

use crate::paths::Paths;
use crate::supervisor::{arguments, whole_file_lock};

/// How long a killed supervisor may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// A supervisor that runs on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningSupervisor {
    /// The supervisor's PID in this process's PID namespace.
    pub pid: u32,
    /// The directory for sockets, FIFOs and bundles. This field and the next two are as in [`crate::RuntimeConfig`].
    pub exec_root: PathBuf,
    /// The directory of writable layers and logs.
    pub state_root: PathBuf,
    /// The name of its containers' parent cgroup.
    pub cgroup_parent: String,
}

/// Lists the running supervisors. A supervisor is recognized by the lock that it holds. Its command line is not enough, because
/// a container's process has the same command line until it calls `exec`.
pub fn running_supervisors() -> io::Result<Vec<RunningSupervisor>> {
    let locks = match fs::read_to_string("/proc/locks") {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let described = |pid: u32| {
        // The process may have exited in the meantime.
        let words = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        of_command_line(&words, pid)
    };
    Ok(lock_holders(&locks).filter_map(described).collect())
}

impl RunningSupervisor {
    /// Returns whether the supervisor's exec root is this directory, even if it is reached by another path.
    pub fn has_exec_root(&self, exec_root: &Path) -> bool {
        self.is_same(&self.exec_root, exec_root)
    }

    /// Returns whether the supervisor's state root is this directory, even if it is reached by another path.
    pub fn has_state_root(&self, state_root: &Path) -> bool {
        self.is_same(&self.state_root, state_root)
    }

    /// Whether clients can connect to the supervisor, now or once it listens. Returns `false` if its socket file was
    /// deleted.
    pub fn is_reachable(&self) -> bool {
        let here = Paths::of_exec_root(self.from_here(&self.exec_root));
        // Check `listens` before the socket file. In the opposite order, a supervisor that starts listening between the two
        // checks would appear to have lost its socket file.
        let is_found = !self.listens() || here.socket().exists();
        is_found && lock_holder(&here.lock()) == Some(self.pid)
    }

    /// Returns whether the supervisor has a listening socket, even if the socket file was deleted.
    fn listens(&self) -> bool {
        let socket = Paths::of_exec_root(self.exec_root.clone()).socket();
        let sockets = fs::read(format!("/proc/{}/net/unix", self.pid)).unwrap_or_default();
        let mut lines = sockets.split(|byte| *byte == b'\n');
        lines.any(|line| line.ends_with(socket.as_os_str().as_encoded_bytes()))
    }

    /// Whether two directories are the same. If neither exists, their paths are compared.
    fn is_same(&self, theirs: &Path, ours: &Path) -> bool {
        let identity = |path: &Path| fs::metadata(path).map(|data| (data.dev(), data.ino())).ok();
        match (identity(&self.from_here(theirs)), identity(ours)) {
            (None, None) => self.shares_mounts() && theirs == ours,
            (theirs, ours) => theirs == ours,
        }
    }

    /// Translates a path in the supervisor's mount namespace to one that this process can open.
    pub fn from_here(&self, path: &Path) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.pid));
        root.join(path.strip_prefix("/").unwrap_or(path))
    }

    fn shares_mounts(&self) -> bool {
        let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/mnt")).ok();
        namespace("self") == namespace(&self.pid.to_string())
    }

    /// Kills the supervisor and waits until it exits. Its containers keep running, and the next supervisor of the same
    /// exec root adopts them.
    pub(super) async fn end(&self) -> io::Result<()> {
        let Some(pidfd) = crate::process_info::open(self.pid)? else {
            return Ok(());
        };
        // Check after opening the pidfd, so that a reused PID cannot be mistaken for the supervisor.
        if !running_supervisors()?.contains(self) {
            return Ok(());
        }
        match pidfd_send_signal(&pidfd, Signal::KILL) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(errno) => return Err(errno.into()),
        }
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while !has_ended(&pidfd)? {
            if Instant::now() > deadline {
                let text = format!("supervisor {} did not exit after SIGKILL", self.pid);
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    }
}

/// Whether a process has exited, even if it was not reaped yet.
pub(super) fn has_ended(pidfd: &OwnedFd) -> io::Result<bool> {
    let now = Timespec::default();
    Ok(poll(&mut [PollFd::new(pidfd, PollFlags::IN)], Some(&now))? > 0)
}

/// Returns the process that holds a write lock on a file.
fn lock_holder(path: &Path) -> Option<u32> {
    let file = fs::OpenOptions::new().write(true).open(path).ok()?;
    let mut lock = whole_file_lock();
    fcntl(&file, FcntlArg::F_GETLK(&mut lock)).ok()?;
    let is_free = libc::c_int::from(lock.l_type) == libc::F_UNLCK;
    u32::try_from(lock.l_pid).ok().filter(|_| !is_free)
}

/// Parses `/proc/locks` (proc_locks(5)), and returns the processes that hold a POSIX write lock.
fn lock_holders(text: &str) -> impl Iterator<Item = u32> {
    text.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        // A process that waits for a lock has an arrow in the second column.
        let [_, "POSIX", _, "WRITE", pid, ..] = words[..] else {
            return None;
        };
        pid.parse().ok()
    })
}

fn of_command_line(bytes: &[u8], pid: u32) -> Option<RunningSupervisor> {
    let words = bytes.strip_suffix(b"\0")?.split(|byte| *byte == 0);
    let mut words = words.map(|word| OsString::from_vec(word.to_vec()));
    words.next()?;
    if words.next()? != "supervisor" {
        return None;
    }
    let (paths, cgroup_parent) = arguments(words)?;
    Some(RunningSupervisor {
        pid,
        exec_root: paths.exec_root,
        state_root: paths.state_root,
        cgroup_parent,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_parser_finds_only_processes_holding_exclusive_posix_locks() {
        let text = "1: POSIX  ADVISORY  WRITE 708 00:15:2165 0 EOF\n\
                    1: -> POSIX  ADVISORY  WRITE 709 00:15:2165 0 EOF\n\
                    2: FLOCK  ADVISORY  WRITE 710 08:01:12 0 EOF\n\
                    3: POSIX  ADVISORY  READ  711 08:01:13 128 128\n\
                    4: OFDLCK ADVISORY  WRITE -1 00:06:1028 0 EOF\n";
        assert_eq!(lock_holders(text).collect::<Vec<_>>(), [708]);
    }

    #[test]
    fn the_runtime_recognizes_a_supervisor_by_its_command_line() {
        let of = |text: &str| of_command_line(text.as_bytes(), 7);
        let flags = "--exec-root\0/e\0--state-root\0/s\0--cgroup-parent\0shoal-abcdef\0";
        let found = of(&format!("/bin/shoal\0supervisor\0{flags}")).expect("a supervisor");
        assert_eq!(found.exec_root, Path::new("/e"));
        assert_eq!(found.state_root, Path::new("/s"));
        assert_eq!(found.cgroup_parent, "shoal-abcdef");
        let upgraded = of(&format!("/bin/shoal\0supervisor\0--resume\0{flags}"));
        assert_eq!(upgraded, Some(found));
        assert_eq!(of("/bin/shoal\0daemon\0--exec-root\0/e\0"), None);
        assert_eq!(of("/usr/bin/supervisor\0supervisor\0--config\0/x\0"), None);
        assert_eq!(of(""), None);
    }
}
