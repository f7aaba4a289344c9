//! The parent's side of starting a container process: its console, namespaces, ID mappings and limits.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use rustix::fs::{Mode, OFlags};
use shoal_fs::Durability;

use super::error::{BundleError, Context};
use crate::child::{ChildFailure, READY};
use crate::plan::{Mappings, Namespaces, ProcessPlan};
use crate::sys::fdpass;
use crate::sys::process::{self, Cloned};

/// How long a killed process may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Where to send the master file descriptor of a process's pseudoterminal.
#[derive(Clone, Debug)]
pub enum Console {
    /// Discard it. The process must not request a terminal.
    None,
    /// Send it to the process that listens on this socket.
    Socket(PathBuf),
    /// Return it to the caller, in [`SpawnedProcess::terminal`].
    Caller,
}

/// A process of a container. It is a child of this process.
#[derive(Debug)]
pub struct SpawnedProcess {
    /// Its PID in this process's pid namespace.
    pub pid: u32,
    /// A handle that stays valid if the PID is reused.
    pub pidfd: OwnedFd,
    /// The master side of its terminal, for [`Console::Caller`].
    pub terminal: Option<OwnedFd>,
    /// Parts of the spec that were ignored.
    pub warnings: Vec<String>,
}

impl SpawnedProcess {
    /// Returns the parent's handle to a cloned process.
    pub(super) fn new(cloned: Cloned) -> Self {
        let Cloned::Parent { pid, pidfd } = cloned else {
            unreachable!("the child never returns from its setup");
        };
        Self {
            pid,
            pidfd,
            terminal: None,
            warnings: Vec::new(),
        }
    }
}

/// The two sockets over which a terminal is passed.
pub(super) struct ConsoleSockets {
    /// The child's socket.
    pub(super) console: Option<OwnedFd>,
    own: Option<OwnedFd>,
}

impl ConsoleSockets {
    pub(super) fn open(console: &Console, wants_terminal: bool) -> Result<Self, BundleError> {
        let (console, own) = match (console, wants_terminal) {
            (Console::None | Console::Caller, false) => (None, None),
            (Console::None, true) => {
                return Err(BundleError::Options(
                    "cannot allocate a terminal without --console-socket",
                ));
            }
            (Console::Socket(_), false) => {
                return Err(BundleError::Options(
                    "--console-socket requires a process with a terminal (process.terminal, --tty)",
                ));
            }
            (Console::Socket(path), true) => {
                let what = format_args!("connect to the console socket {}", path.display());
                (Some(connect(path).context(what)?.into()), None)
            }
            (Console::Caller, true) => {
                let (console, own) = UnixStream::pair().context("create a socket")?;
                (Some(console.into()), Some(own.into()))
            }
        };
        Ok(Self { console, own })
    }

    /// Returns the terminal, once the child has created it.
    pub(super) fn terminal(&self) -> Result<Option<OwnedFd>, BundleError> {
        let Some(own) = &self.own else {
            return Ok(None);
        };
        let mut fds = Vec::new();
        fdpass::receive(own.as_fd(), &mut [0; 64], &mut fds).context("receive the terminal")?;
        Ok(fds.pop())
    }
}

/// Connects to a socket whose path may be too long for a socket address (unix(7)).
fn connect(path: &Path) -> io::Result<UnixStream> {
    const ROOM: usize = 107;
    if path.as_os_str().len() <= ROOM {
        return UnixStream::connect(path);
    }
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(directory, flags, Mode::empty())?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    UnixStream::connect(short.join(name))
}

/// Returns the number of extra file descriptors that the command inherits: those from systemd's socket activation
/// (sd_listen_fds(3)), plus `count`.
pub(super) fn keep(count: u32, process: &mut ProcessPlan) -> Result<u32, BundleError> {
    let given = std::env::var("LISTEN_FDS").ok();
    let given = given.and_then(|text| text.parse::<u32>().ok()).unwrap_or(0);
    if given > 0 {
        let env = &mut process.env;
        env.extend([format!("LISTEN_FDS={given}"), "LISTEN_PID=1".to_owned()]);
    }
    let kept = given.saturating_add(count);
    let is_open = |number: u32| Path::new(&format!("/proc/self/fd/{number}")).is_symlink();
    match (3..kept.saturating_add(3)).find(|number| !is_open(*number)) {
        Some(number) => Err(BundleError::State(format!(
            "cannot preserve file descriptor {number} (--preserve-fds, $LISTEN_FDS): it is not open"
        ))),
        None => Ok(kept),
    }
}

/// Lets the command's user reopen `/dev/stdout` and the other standard streams. `uid` is the host's ID. Best effort,
/// because some files have no owner to change.
pub(super) fn hand_over_streams(uid: u32) {
    let streams = [
        rustix::stdio::stdin(),
        rustix::stdio::stdout(),
        rustix::stdio::stderr(),
    ];
    for stream in streams {
        let is_shared = |status: &rustix::fs::Stat| status.st_rdev == rustix::fs::makedev(1, 3);
        let status = rustix::fs::fstat(stream);
        if status.is_ok_and(|status| status.st_uid != uid && !is_shared(&status)) {
            let _ = rustix::fs::fchown(stream, Some(rustix::fs::Uid::from_raw(uid)), None);
        }
    }
}

/// A guard that makes new child processes start in other namespaces, until this process switches back to its own namespaces.
pub(super) struct NamespaceGuard {
    home: Vec<(CloneFlags, File)>,
}

impl NamespaceGuard {
    /// Enters the namespaces that a plan joins.
    pub(super) fn begin(namespaces: &Namespaces) -> Result<Self, BundleError> {
        let pids = namespaces.pids_of.as_ref();
        let pids = pids.map(|path| (u64::from(libc::CLONE_NEWPID.cast_unsigned()), path));
        let joined = namespaces.joined.iter().map(|(flag, path)| (*flag, path));
        let mut guard = Self { home: Vec::new() };
        for (flag, path) in joined.chain(pids) {
            let what = format_args!("join the namespace {}", path.display());
            // Use `NONBLOCK`, so that the open cannot hang if the path is a FIFO.
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let namespace = rustix::fs::open(path, flags, Mode::empty()).context(what)?;
            if let Err(error) = guard.enter(flag, namespace.as_fd()) {
                guard.end()?;
                return Err(error).context(what);
            }
        }
        Ok(guard)
    }

    /// Enters the pid namespace of a process.
    pub(super) fn pids_of(process: BorrowedFd<'_>) -> Result<Self, BundleError> {
        let mut guard = Self { home: Vec::new() };
        let flag = u64::from(libc::CLONE_NEWPID.cast_unsigned());
        guard
            .enter(flag, process)
            .context("join the container's pid namespace")?;
        Ok(guard)
    }

    fn enter(&mut self, flag: u64, namespace: BorrowedFd<'_>) -> io::Result<()> {
        let flag = i32::try_from(flag).map_err(io::Error::other)?;
        let name = match flag {
            libc::CLONE_NEWNET => "net",
            libc::CLONE_NEWIPC => "ipc",
            libc::CLONE_NEWUTS => "uts",
            libc::CLONE_NEWCGROUP => "cgroup",
            libc::CLONE_NEWPID => "pid",
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        let home = File::open(format!("/proc/self/ns/{name}"))?;
        // The flag makes the kernel reject a namespace of another type.
        let flag = CloneFlags::from_bits_retain(flag);
        setns(namespace, flag)?;
        self.home.push((flag, home));
        Ok(())
    }

    pub(super) fn end(self) -> Result<(), BundleError> {
        for (flag, home) in self.home {
            setns(home, flag).context("return from a container's namespaces")?;
        }
        Ok(())
    }
}

/// Writes the ID mappings of a process in a new user namespace.
pub(super) fn map_users(pid: u32, mappings: &Mappings) -> Result<(), BundleError> {
    let files = [("uid_map", &mappings.uids), ("gid_map", &mappings.gids)];
    for (name, ranges) in files {
        let path = format!("/proc/{pid}/{name}");
        fs::write(&path, Mappings::lines(ranges)).context(format_args!("write {path}"))?;
    }
    Ok(())
}

/// Sets the limits that a process in a user namespace may not set itself.
pub(super) fn set_limits(pid: u32, process: &ProcessPlan) -> Result<(), BundleError> {
    for limit in &process.rlimits {
        process::set_rlimit_capped(pid, limit.resource, limit.soft, limit.hard)
            .context(format_args!("set resource limit {}", limit.resource))?;
    }
    let Some(score) = process.oom_score_adj else {
        return Ok(());
    };
    let path = format!("/proc/{pid}/oom_score_adj");
    match fs::write(&path, score.to_string()) {
        // Lowering the OOM score needs `CAP_SYS_RESOURCE`, which a caller inside a container may lack.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        other => other.context(format_args!("write {path}")),
    }
}

/// Reads the child's next message. Returns `true` for [`READY`], and `false` if the child is waiting for the parent to act.
pub(super) fn read_ready(socket: &mut File) -> Result<bool, BundleError> {
    let mut byte = [0];
    let what = "read from the container's process";
    if socket.read(&mut byte).context(what)? == 0 {
        let reason = "it exited before it was ready; it may have run out of memory";
        return Err(BundleError::Process(reason.to_owned()));
    }
    match byte {
        [b'{'] => {
            let mut text = byte.to_vec();
            socket.read_to_end(&mut text).context(what)?;
            Err(BundleError::Process(failure_message(&text)))
        }
        [byte] => Ok(byte == READY),
    }
}

/// Decodes the child's report of a failure.
pub(super) fn failure_message(text: &[u8]) -> String {
    serde_json::from_slice::<ChildFailure>(text).map_or_else(
        |_| String::from_utf8_lossy(text).into_owned(),
        |failure| failure.message,
    )
}

/// Tells the child to continue.
pub(super) fn answer(socket: &mut File) -> Result<(), BundleError> {
    socket
        .write_all(&[0])
        .context("write to the container's process")
}

/// Writes a PID file atomically.
pub(super) fn write_pid(file: &Path, pid: u32) -> Result<(), BundleError> {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let fresh = file.with_file_name(name);
    let text = pid.to_string();
    shoal_fs::replace_via(file, &fresh, 0o666, text.as_bytes(), Durability::Unflushed)
        .context(format_args!("write {}", file.display()))
}

/// Waits until a killed process has exited.
pub(super) fn await_end(is_alive: impl Fn() -> bool) -> Result<(), BundleError> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    while is_alive() {
        if Instant::now() > deadline {
            let text = "the container's process did not exit after SIGKILL".to_owned();
            return Err(BundleError::State(text));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
