//! Parses the supervisor's arguments, daemonizes it and sets it up.

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind::NotFound;
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nix::fcntl::{FcntlArg, fcntl};

use super::directories::{make_directory, make_private};
use super::log::note;
use super::protect;
use super::server::{self, RESUME};
use crate::child;
use crate::errors::{PathError, at, chain, ignore};
use crate::paths::Paths;
use crate::plan::Rlimit;
use crate::sys::process;

/// The exit code when the supervisor was killed during startup: `EX_TEMPFAIL` of sysexits(3). A retry may succeed.
pub(crate) const TRY_AGAIN: u8 = 75;

/// The exit code when another supervisor already holds the lock of the exec root.
pub(crate) const ALREADY_RUNNING: u8 = 76;

/// The messages that the forked supervisor sends to its parent. Any other text is an error message.
const READY: &str = "ok";

const LOCKED: &str = "locked";

/// Why a supervisor could not start.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(
        "unknown argument {0:?}; usage: supervisor --exec-root DIR --state-root DIR --cgroup-parent NAME"
    )]
    Usage(OsString),
    /// The error of the forked process.
    #[error("{0}")]
    Reported(String),
    #[error("missing {0}")]
    Missing(&'static str),
    #[error(transparent)]
    Path(#[from] PathError),
    #[error("another supervisor holds the lock {}", .0.display())]
    Locked(PathBuf),
    #[error("failed to re-execute from a read-only copy of the binary")]
    Protect(#[source] io::Error),
    #[error("failed to daemonize")]
    Daemonize(#[source] io::Error),
    #[error("the supervisor exited during startup")]
    Ended,
    #[error(transparent)]
    Cgroup(#[from] crate::cgroup::CgroupError),
}

/// Runs the supervisor: `args` are `["--exec-root", DIR, "--state-root", DIR, "--cgroup-parent", NAME]`.
///
/// Must be called before the process has started any thread or opened any file, because it closes all descriptors except
/// the standard streams. The supervisor runs as a child in its own session. The call returns once the supervisor accepts
/// connections, or fails with the reason on standard error.
pub fn supervisor_main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    match daemonize(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let text = format!("supervisor: {}\n", chain(&error));
            let _ = io::stderr().write_all(text.as_bytes());
            match error {
                StartError::Ended => ExitCode::from(TRY_AGAIN),
                StartError::Locked(_) => ExitCode::from(ALREADY_RUNNING),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

/// Starts the supervisor in a child and waits until it accepts connections. The child never
/// returns.
fn daemonize(args: impl IntoIterator<Item = OsString>) -> Result<(), StartError> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    if args.first().is_some_and(|word| word == RESUME) {
        args.remove(0);
        let (paths, cgroup_parent) = parse(args.clone())?;
        // The previous supervisor has normally set up this protection already. Continue after a failure, because the running
        // containers need a supervisor.
        if let Err(error) = protect::ensure() {
            note(&chain(&StartError::Protect(error)));
        }
        let mut server = start(&paths, &cgroup_parent, true)?;
        server.arguments = args;
        server.run();
        return Ok(());
    }
    let (paths, cgroup_parent) = parse(args.clone())?;
    // Close inherited descriptors, because they would stay open as long as the node runs, and another process may be waiting
    // for a pipe to close. A supervisor that resumes after an upgrade skips this step, because it must keep its inherited lock
    // open.
    process::close_from(3).map_err(StartError::Daemonize)?;
    protect::ensure().map_err(StartError::Protect)?;
    let (reader, writer) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)
        .map_err(|errno| StartError::Daemonize(errno.into()))?;
    if process::fork().map_err(StartError::Daemonize)?.is_some() {
        drop(writer);
        let mut answer = String::new();
        let read = fs::File::from(reader).read_to_string(&mut answer);
        return match answer.as_str() {
            READY if read.is_ok() => Ok(()),
            LOCKED => Err(StartError::Locked(paths.lock())),
            "" => Err(StartError::Ended),
            _ => Err(StartError::Reported(answer)),
        };
    }
    drop(reader);
    let mut writer = fs::File::from(writer);
    match start(&paths, &cgroup_parent, false) {
        Ok(mut server) => {
            // Keep running even if the waiting parent was killed.
            let _ = writer.write_all(READY.as_bytes());
            drop(writer);
            server.arguments = args;
            server.run();
            process::exit_now(0)
        }
        Err(error) => {
            let report = match error {
                StartError::Locked(_) => LOCKED.to_owned(),
                error => chain(&error),
            };
            let _ = writer.write_all(report.as_bytes());
            process::exit_now(1)
        }
    }
}

/// Parses the roots and the cgroup parent from a supervisor's command line, without its first two
/// arguments.
pub(crate) fn arguments(words: impl IntoIterator<Item = OsString>) -> Option<(Paths, String)> {
    parse(words.into_iter().filter(|word| word != RESUME)).ok()
}

fn parse(args: impl IntoIterator<Item = OsString>) -> Result<(Paths, String), StartError> {
    let (mut exec_root, mut state_root, mut parent) = (None, None, None);
    let mut args = args.into_iter();
    while let Some(flag) = args.next() {
        let slot = match flag.to_str() {
            Some("--exec-root") => &mut exec_root,
            Some("--state-root") => &mut state_root,
            Some("--cgroup-parent") => &mut parent,
            _ => return Err(StartError::Usage(flag)),
        };
        *slot = args.next();
    }
    let paths = Paths {
        exec_root: exec_root.ok_or(StartError::Missing("--exec-root"))?.into(),
        state_root: state_root
            .ok_or(StartError::Missing("--state-root"))?
            .into(),
    };
    let parent = parent.ok_or(StartError::Missing("--cgroup-parent"))?;
    Ok((paths, parent.to_string_lossy().into_owned()))
}

/// Sets up the supervisor, in this order: session, directories, lock, log, adoption, socket.
fn start(paths: &Paths, cgroup_parent: &str, resumed: bool) -> Result<server::Server, StartError> {
    match rustix::process::setsid() {
        // After an upgrade, the process is already a session leader.
        Ok(_) | Err(rustix::io::Errno::PERM) => {}
        Err(errno) => return Err(StartError::Daemonize(errno.into())),
    }
    process::reset_signals();
    process::ignore_sigpipe();
    protect::restore_name();
    // This caches the result for the containers' processes, which may have no `/proc`.
    crate::is_in_user_namespace();
    rustix::process::chdir("/").map_err(|errno| StartError::Daemonize(errno.into()))?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    // The API socket may be in the exec root, so other users need permission to traverse the directory.
    make_directory(&paths.exec_root, 0o711)?;
    for directory in [
        &paths.state_root,
        &paths.bundles(),
        &paths.sandboxes(),
        &paths.dropped(),
        &paths.states(),
        &paths.trash(),
    ] {
        make_private(directory)?;
    }
    let base = paths.base();
    child::make_base(&base).map_err(at("create", &base))?;
    // A resumed supervisor inherits the lock through a descriptor that its predecessor left open.
    let lock = if resumed {
        None
    } else {
        Some(lock(&paths.lock())?)
    };
    let log = paths.supervisor_log();
    redirect_stdio(&log).map_err(at("open", &log))?;
    // The OOM killer should pick this process last. Best effort, because a daemon in a container may lack permission.
    let _ = fs::write("/proc/self/oom_score_adj", "-999");
    let descriptors = raise_descriptor_limit().map_err(StartError::Daemonize)?;
    let cgroups = crate::cgroup::CgroupHost::detect(cgroup_parent)?;
    let mut server = server::Server::new(paths.clone(), cgroups, descriptors)
        .map_err(at("open the journal in", &paths.exec_root))?;
    server
        .adopt()
        .map_err(at("adopt the containers in", &paths.bundles()))?;

    let socket = paths.socket();
    ignore(NotFound, fs::remove_file(&socket)).map_err(at("remove", &socket))?;
    let listener = UnixListener::bind(&socket).map_err(at("listen on", &socket))?;
    fs::set_permissions(&socket, fs::Permissions::from_mode(0o600))
        .map_err(at("set the permissions of", &socket))?;
    server.lock = lock;
    server.listen(listener).map_err(at("listen on", &socket))?;
    Ok(server)
}

/// Takes a POSIX record lock (fcntl(2)). Unlike an `flock` lock, it is not inherited by containers, so it is released when this
/// process exits. Closing any descriptor of the file also releases the lock, so the returned file must stay open.
fn lock(path: &Path) -> Result<fs::File, StartError> {
    let failed = at("lock", path);
    let file = fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
        .map_err(&failed)?;
    match fcntl(&file, FcntlArg::F_SETLK(&whole_file_lock())) {
        Ok(_) => Ok(file),
        Err(nix::errno::Errno::EAGAIN | nix::errno::Errno::EACCES) => {
            Err(StartError::Locked(path.to_path_buf()))
        }
        Err(errno) => Err(failed(errno.into()).into()),
    }
}

/// Describes a write lock on a whole file.
pub(crate) fn whole_file_lock() -> libc::flock {
    // libc defines these as int, but struct flock needs short.
    const F_WRLCK: libc::c_short = 1;
    const SEEK_SET: libc::c_short = 0;
    libc::flock {
        l_type: F_WRLCK,
        l_whence: SEEK_SET,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

fn redirect_stdio(log: &Path) -> io::Result<()> {
    let null = fs::File::open("/dev/null")?;
    let log = fs::OpenOptions::new().append(true).create(true).open(log)?;
    process::set_stdio(&null, &log, &log)
}

/// Raises the open file limit, because each container needs five descriptors. Returns the previous
/// limit.
fn raise_descriptor_limit() -> io::Result<Rlimit> {
    let (soft, hard) = process::rlimit(process::RLIMIT_NOFILE)?;
    let original = Rlimit {
        resource: process::RLIMIT_NOFILE,
        soft,
        hard,
    };
    // Best effort: the current limit is still enough for many containers.
    let _ = process::set_rlimit(process::RLIMIT_NOFILE, hard, hard);
    Ok(original)
}
