//! Sets up a container from inside its process, between clone3(2) and the exec of its command.
//!
//! The process is a copy of the single-threaded supervisor, already in its namespaces and v2 cgroup. It sets up the
//! container in the order below, reports readiness on the report FIFO, drops its privileges, waits for one byte from the
//! start FIFO and executes the program. If its filter would forbid waiting, it drops its privileges after the wait. Both
//! FIFOs are held open read-write, so a supervisor that dies meanwhile can be replaced.
//!
//! Ordering constraints:
//! - cgroups before the cgroup namespace, whose root is its creator's current cgroup;
//! - host paths (bind sources, FIFOs, layers) are opened before `pivot_root`;
//! - sysctls and the working directory before `/proc/sys` and the root become read-only;
//! - without `no_new_privileges` a filter needs `CAP_SYS_ADMIN`, so it comes before capabilities are dropped; with it, as late as
//!   possible, so that it need not allow what the runtime itself does.

mod bundle;
mod copy;
mod devices;
mod enter;
mod exec;
mod external_runtime;
mod files;
mod hooks;
mod in_root;
mod init;
mod join;
mod layers;
mod loader;
mod overlay;
mod populate;
mod procfs;
mod rootfs;
mod sandbox;
mod sources;
mod sysctl;
mod target;
mod terminal;
mod user;

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};
use serde::{Deserialize, Serialize};

use crate::Stream;
use crate::cgroup::Cgroup;
use crate::paths::ContainerPaths;
use crate::plan::{Input, Namespaces, Plan, ProcessPlan, Rlimit};
use crate::seccomp::SeccompFilter;
use crate::sys::{memory, process};

pub(crate) use bundle::{BundleSetup, run as become_bundle};
pub(crate) use enter::{ExecSetup, Streams, enter};
pub(crate) use external_runtime::{KeeperSetup, keep};
pub use in_root::open_subpath;
pub(crate) use join::{BundleExecSetup, join};
pub(crate) use overlay::mount_detached;
pub use populate::{needs_population, recover_population};
pub(crate) use rootfs::{ETC, make_base};
pub(crate) use sandbox::{SandboxSetup, WARM, wait};
pub(crate) use sources::copy_up;

use rootfs::RootDirectories;
use sandbox::Stage;

/// The byte that reports that a container is ready to be started.
pub(crate) const READY: u8 = b'R';

/// Why a container could not be created or started, as the child reports it to the supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChildFailure {
    /// What failed, with its cause, in Docker's words where Docker has some.
    pub(crate) message: String,
    /// The exit code Docker gives such a container: 127 not found, 126 not executable, 128 otherwise.
    pub(crate) exit_code: i32,
    /// The request caused the failure, so a retry will probably fail too.
    #[serde(default)]
    pub(crate) is_lasting: bool,
}

impl ChildFailure {
    fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            exit_code: 128,
            is_lasting: true,
        }
    }

    fn of_io(context: &str, error: &io::Error) -> Self {
        Self {
            is_lasting: is_lasting(error),
            ..Self::new(format!("{context}: {}", describe(error)))
        }
    }
}

/// Adds the failed action to an I/O error.
trait Context<T> {
    fn context(self, what: impl FnOnce() -> String) -> Result<T, ChildFailure>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl FnOnce() -> String) -> Result<T, ChildFailure> {
        self.map_err(|error| ChildFailure::of_io(&format!("failed to {}", what()), &error.into()))
    }
}

/// Whether an OS error was caused by the request rather than by a shortage of resources.
fn is_lasting(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
        || matches!(
            error.raw_os_error(),
            Some(
                libc::EINVAL
                    | libc::ENOTDIR
                    | libc::EISDIR
                    | libc::EEXIST
                    | libc::ENAMETOOLONG
                    | libc::ELOOP
                    | libc::EROFS
                    | libc::EPERM
                    | libc::EACCES
                    | libc::ERANGE
            )
        )
}

/// The text of an OS error as C libraries and Go print it: lower case, without its number.
pub(crate) fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters
        .next()
        .map(|first| first.to_lowercase().chain(letters).collect())
        .unwrap_or_default()
}

/// Becomes the container. Never returns; a failure is written to the report FIFO. `descriptors` is the open file limit
/// unless the plan sets one. `relay` receives the master side of the terminal, if there is one.
pub(crate) fn run(
    plan: &Plan,
    paths: &ContainerPaths,
    cgroup: &Cgroup,
    descriptors: &Rlimit,
    relay: Option<OwnedFd>,
) -> ! {
    // Inherited descriptors would keep the supervisor's sockets open after it exits.
    let kept: Vec<BorrowedFd<'_>> = relay.iter().map(AsFd::as_fd).collect();
    // In a shared pid namespace, other processes can see this one, and its memory is a copy of the
    // supervisor's.
    let hidden = if plan.namespaces.owns(libc::CLONE_NEWPID) {
        Ok(())
    } else {
        process::set_not_dumpable()
    };
    let opened = hidden
        .and_then(|()| process::close_all_but(&kept))
        .and_then(|()| open_fifo(&paths.report_fifo()));
    let Ok(mut report) = opened else {
        process::exit_now(128)
    };
    let Err(failure) = build(plan, paths, cgroup, descriptors, relay, &mut report);
    fail(&failure, &mut report)
}

fn build(
    plan: &Plan,
    paths: &ContainerPaths,
    cgroup: &Cgroup,
    descriptors: &Rlimit,
    relay: Option<OwnedFd>,
    report: &mut fs::File,
) -> Result<std::convert::Infallible, ChildFailure> {
    let pipes = Pipes {
        relay,
        ..Pipes::open(paths)?
    };
    settle(&plan.namespaces, cgroup)?;
    let view = RootDirectories::of_host(&plan.rootfs, paths);
    complete(plan, &view, cgroup, descriptors, None, &pipes, report)
}

fn fail(failure: &ChildFailure, report: &mut fs::File) -> ! {
    let text = serde_json::to_vec(failure).unwrap_or_default();
    // If the reader is gone, only the exit code reports the failure.
    let _ = report.write_all(&text);
    process::exit_now(failure.exit_code)
}

fn open_fifo(path: &Path) -> io::Result<fs::File> {
    fs::OpenOptions::new().read(true).write(true).open(path)
}

/// The channels between the container's process and the supervisor, other than the report.
struct Pipes {
    start: fs::File,
    null: fs::File,
    output: [fs::File; 2],
    /// The container's input, opened read-write and read-only.
    input: [fs::File; 2],
    /// The socket to the terminal relay, if there is a terminal.
    relay: Option<OwnedFd>,
}

impl Pipes {
    fn open(paths: &ContainerPaths) -> Result<Self, ChildFailure> {
        let start = open_fifo(&paths.start_fifo()).context(|| "open the start FIFO".to_owned())?;
        let null = fs::File::open("/dev/null").context(|| "open /dev/null".to_owned())?;
        let output = [
            open_fifo(&paths.fifo(Stream::Stdout)).context(|| "open the stdout FIFO".to_owned())?,
            open_fifo(&paths.fifo(Stream::Stderr)).context(|| "open the stderr FIFO".to_owned())?,
        ];
        // The read-only end is opened second, because that blocks until there is a writer.
        let input = [
            open_fifo(&paths.input()).context(|| "open the stdin FIFO".to_owned())?,
            fs::File::open(paths.input()).context(|| "open the stdin FIFO".to_owned())?,
        ];
        Ok(Self {
            start,
            null,
            output,
            input,
            relay: None,
        })
    }
}

/// Creates a session, and joins the cgroups and namespaces.
fn settle(namespaces: &Namespaces, cgroup: &Cgroup) -> Result<(), ChildFailure> {
    rustix::process::setsid().context(|| "create a session".to_owned())?;
    join_v1(cgroup)?;
    if namespaces.cgroup {
        unshare(CloneFlags::CLONE_NEWCGROUP).context(|| "create a cgroup namespace".to_owned())?;
    }
    for (flag, path) in &namespaces.joined {
        let what = || format!("join the namespace {}", path.display());
        let namespace = fs::File::open(path).context(what)?;
        // The flag makes the kernel reject a namespace of another type.
        let flag = i32::try_from(*flag)
            .map_err(io::Error::other)
            .context(what)?;
        setns(namespace, CloneFlags::from_bits_retain(flag)).context(what)?;
    }
    Ok(())
}

/// Performs the plan-specific setup, and executes the program.
fn complete(
    plan: &Plan,
    view: &RootDirectories,
    cgroup: &Cgroup,
    descriptors: &Rlimit,
    stage: Option<Stage>,
    pipes: &Pipes,
    report: &mut fs::File,
) -> Result<std::convert::Infallible, ChildFailure> {
    let score = plan.process.oom_score_adj.unwrap_or(0);
    if stage.is_none() || score != 0 {
        set_oom_score(score);
    }
    names(plan)?;
    rootfs::enter(plan, view, cgroup, stage.as_ref())?;
    let is_staged = stage.is_some();
    // The rest of the stage is dropped here, so that nothing of the host stays reachable.
    let deferred = sysctl::write(&plan.sysctls, stage.map(|stage| stage.sysctls))?;
    if plan.namespaces.owns(libc::CLONE_NEWNET) && !is_staged {
        process::loopback_up().context(|| "bring up the loopback interface".to_owned())?;
    }
    // Docker creates a missing working directory, as root, with the daemon's umask.
    let made = fs::create_dir_all(&plan.process.cwd);
    if !is_staged {
        rootfs::hide(&plan.readonly_paths, &plan.masked_paths)?;
    }
    if plan.readonly_root {
        rootfs::protect_root()?;
    }
    let user = user::resolve(&plan.process)?;
    if let Err(error) = made
        && !Path::new(&plan.process.cwd).is_dir()
    {
        return Err(ChildFailure::new(format!(
            "failed to create working directory {:?}: {}",
            plan.process.cwd,
            describe(&error)
        )));
    }
    for limit in [descriptors].into_iter().chain(&plan.process.rlimits) {
        set_rlimit(limit.resource, limit.soft, limit.hard)?;
    }
    let terminal = match &pipes.relay {
        Some(relay) => Some(terminal::make(relay.as_fd(), plan.process.terminal_size)?),
        None => None,
    };
    // An anonymous pipe, because reopening a FIFO as /dev/stdin would wait for a writer that may be gone. The daemon opens its
    // end through /proc before the start.
    let once = (plan.process.input == Input::Once)
        .then(io::pipe)
        .transpose();
    let once = once.context(|| "create the stdin pipe".to_owned())?;
    let once = once.map(|(reader, writer)| (fs::File::from(OwnedFd::from(reader)), writer));
    let own_input = once.as_ref().map_or(&pipes.input[0], |(reader, _)| reader);
    let [out, err] = &pipes.output;
    let [input, out, err] = match (&terminal, plan.process.input) {
        (Some(terminal), _) => [terminal; 3],
        (None, Input::Nothing) => [&pipes.null, out, err],
        // A process that has a FIFO open read-write is its own writer and never sees end of file. The pipe's writer closes on
        // exec.
        (None, Input::Open | Input::Once) => [own_input, out, err],
    };
    for file in [own_input, out, err] {
        // Lets the program's user reopen /dev/stdout and the other standard streams.
        rustix::fs::fchown(file, Some(rustix::fs::Uid::from_raw(user.uid)), None)
            .context(|| "change the owner of the FIFOs".to_owned())?;
    }
    process::new_session_keyring(&format!("_ses.{}", plan.id))
        .context(|| "create a session keyring".to_owned())?;
    rustix::stdio::dup2_stdin(input).context(|| "set stdin".to_owned())?;
    rustix::stdio::dup2_stdout(out).context(|| "set stdout".to_owned())?;
    rustix::stdio::dup2_stderr(err).context(|| "set stderr".to_owned())?;

    report
        .write_all(&[READY])
        .context(|| "report readiness".to_owned())?;
    // Release the pages now, because the exec would otherwise do it while a client waits. Those still needed are
    // faulted back in.
    memory::forget_program();
    let filter = plan.seccomp.as_ref();
    // Drop privileges while waiting for the start, so that the start is faster. A failure is reported by the start.
    let confined = (deferred.is_none() && filter.is_none_or(|filter| filter.lets_wait))
        .then(|| confine(&plan.process, filter, &user, 0));
    (&pipes.start)
        .read_exact(&mut [0])
        .context(|| "wait for the start signal".to_owned())?;
    deferred.map_or(Ok(()), sysctl::Deferred::write)?;
    confined.unwrap_or_else(|| confine(&plan.process, filter, &user, 0))?;
    exec::become_program(&plan.process, &user, report)
}

/// Must be called in every container, because the supervisor's low score is inherited. Lowering it needs
/// `CAP_SYS_RESOURCE`, which a daemon in a container may lack.
fn set_oom_score(score: i32) {
    let _ = fs::write("/proc/self/oom_score_adj", score.to_string());
}

fn join_v1(cgroup: &Cgroup) -> Result<(), ChildFailure> {
    for (_, group) in &cgroup.v1 {
        let tasks = group.join("tasks");
        fs::write(&tasks, "0").context(|| format!("join cgroup {}", tasks.display()))?;
    }
    Ok(())
}

fn names(plan: &Plan) -> Result<(), ChildFailure> {
    if let Some(name) = &plan.hostname {
        nix::unistd::sethostname(name).context(|| format!("set hostname {name:?}"))?;
    }
    if let Some(name) = &plan.domainname {
        process::set_domainname(name).context(|| format!("set domain name {name:?}"))?;
    }
    Ok(())
}

/// Sets a limit. If raising limits is not permitted, it is capped at this process's hard limit.
fn set_rlimit(resource: u32, soft: u64, hard: u64) -> Result<(), ChildFailure> {
    let result = match process::set_rlimit(resource, soft, hard) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => process::rlimit(resource)
            .and_then(|(_, own)| process::set_rlimit(resource, soft.min(own), hard.min(own))),
        other => other,
    };
    result.context(|| format!("set resource limit {resource}"))
}

/// Tries to enter the working directory, and returns whether that succeeded.
fn enter_cwd(cwd: &str) -> Result<bool, ChildFailure> {
    let is_entered = rustix::process::chdir(cwd).is_ok();
    if is_entered {
        check_cwd(cwd)?;
    }
    Ok(is_entered)
}

/// Rejects a working directory outside the root, which would allow an escape (CVE-2024-21626).
fn check_cwd(cwd: &str) -> Result<(), ChildFailure> {
    std::env::current_dir().map(drop).map_err(|_| {
        ChildFailure::new(format!(
            "the working directory {cwd:?} is not in the container"
        ))
    })
}

/// Drops the privileges that the program must not have. It keeps `kept` descriptors after the standard
/// ones.
fn confine(
    process: &ProcessPlan,
    seccomp: Option<&SeccompFilter>,
    user: &user::User,
    kept: u32,
) -> Result<(), ChildFailure> {
    let load = || match seccomp {
        Some(filter) => process::load_seccomp(&filter.program, filter.flags)
            .context(|| "load the seccomp filter".to_owned()),
        None => Ok(()),
    };
    if let Some(profile) = &process.apparmor {
        // Set while this process still owns the file and has no filter. The profile applies from
        // the exec on.
        procfs::set_apparmor_profile(profile)
            .context(|| format!("apply the AppArmor profile {profile:?}"))?;
    }
    // As in runc, the runtime tries first: the program's user may lack access to its own working directory.
    let is_in_cwd = enter_cwd(&process.cwd)?;
    // Done before loading the filter, which may forbid it.
    process::cloexec_from(3 + kept)
        .context(|| "set close-on-exec on file descriptors".to_owned())?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(process.umask));
    if !process.no_new_privileges {
        load()?;
    }
    process::drop_bounding(process.capabilities.bounding)
        .context(|| "drop bounding capabilities".to_owned())?;
    process::keep_capabilities_over_setuid().context(|| "keep capabilities".to_owned())?;
    process::set_ids(user.uid, user.gid, &user.groups)
        .context(|| format!("switch to user {}:{}", user.uid, user.gid))?;
    process::set_capabilities(process.capabilities).context(|| "set capabilities".to_owned())?;
    if !is_in_cwd {
        rustix::process::chdir(&process.cwd).map_err(|errno| {
            // runc's wording.
            let action = format!("chdir to cwd ({:?}) set in config.json failed", process.cwd);
            ChildFailure::of_io(&action, &errno.into())
        })?;
        check_cwd(&process.cwd)?;
    }
    if process.no_new_privileges {
        process::set_no_new_privs().context(|| "set no_new_privs".to_owned())?;
        load()?;
    }
    Ok(())
}
