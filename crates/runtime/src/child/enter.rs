//! Sets up an additional process in a running container, between clone3(2) and exec.
//!
//! The process is a copy of the supervisor, already in the container's pid namespace and in its own v2 cgroup below the
//! container's. The container's processes can see it immediately. So before it accesses anything inside, it closes all
//! descriptors except its own pipes, and hides `/proc/<pid>` by becoming non-dumpable until the exec.

use std::fs;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::sched::{CloneFlags, setns};
use rustix::fs::{Gid, Uid};

use super::failure::{ChildFailure, Context, explain_unmapped, fail};
use super::setup::{confine, join_v1, set_oom_score, set_rlimits};
use super::{exec, terminal, user, user_namespace};
use crate::cgroup::Cgroup;
use crate::plan::{Confinement, ProcessPlan};
use crate::sys::process;
use crate::sys::terminal::TerminalSize;

const HAND_OVER: &str = "change the owner of the standard streams";

/// The inputs of an additional process in a container.
pub(crate) struct ExecSetup<'a> {
    pub(crate) confinement: &'a Confinement,
    pub(crate) process: &'a ProcessPlan,
    /// The container's first process.
    pub(crate) container: &'a OwnedFd,
    /// The groups of this process.
    pub(crate) cgroup: &'a Cgroup,
    pub(crate) streams: Streams,
    /// A socket that delivers the start byte and receives any failure. It closes when the program is executed.
    pub(crate) report: OwnedFd,
}

/// The standard streams of a process.
pub(crate) enum Streams {
    /// Its standard streams; `None` means `/dev/null`.
    Pipes([Option<OwnedFd>; 3]),
    /// A new terminal, whose master side is sent over the report socket.
    Terminal(Option<TerminalSize>),
}

/// Becomes the program. Never returns; a failure is written to the report.
pub(crate) fn enter(entry: ExecSetup<'_>) -> ! {
    let (report, streams) = (entry.report, entry.streams);
    // The container must not reach the supervisor's resources through a descriptor or through /proc.
    let hidden = process::set_not_dumpable().and_then(|()| {
        let null = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/null")?;
        let [input, output, errors] = match &streams {
            Streams::Pipes(pipes) => pipes.each_ref().map(|pipe| pipe.as_ref().map(AsFd::as_fd)),
            // Use /dev/null until the terminal exists.
            Streams::Terminal(_) => [None; 3],
        };
        rustix::stdio::dup2_stdin(input.unwrap_or_else(|| null.as_fd()))?;
        rustix::stdio::dup2_stdout(output.unwrap_or_else(|| null.as_fd()))?;
        rustix::stdio::dup2_stderr(errors.unwrap_or_else(|| null.as_fd()))?;
        drop(null);
        process::close_all_but(&[report.as_fd(), entry.container.as_fd()])
    });
    let streams = match streams {
        Streams::Pipes(pipes) => {
            // Their descriptors are already closed.
            std::mem::forget(pipes);
            Streams::Pipes([None, None, None])
        }
        terminal @ Streams::Terminal(_) => terminal,
    };
    let mut report = fs::File::from(report);
    let entered = hidden.context("isolate the process from the supervisor");
    let Err(failure) = entered.and_then(|()| {
        enter_container(
            entry.confinement,
            entry.process,
            entry.container.as_fd(),
            entry.cgroup,
            &streams,
            report.as_fd(),
        )
        .map_err(|failure| ChildFailure {
            exit_code: 126,
            ..failure
        })
        .and_then(|user| exec::become_program(entry.process, &user, &mut report))
    });
    fail(&failure, &mut report)
}

fn enter_container(
    confinement: &Confinement,
    plan: &ProcessPlan,
    container: BorrowedFd<'_>,
    cgroup: &Cgroup,
    streams: &Streams,
    report: BorrowedFd<'_>,
) -> Result<user::User, ChildFailure> {
    rustix::process::setsid().context("create a session")?;
    // These steps need the host's files, which are inaccessible afterwards.
    join_v1(cgroup)?;
    set_oom_score(plan.oom_score_adj.unwrap_or(0));
    // The keyring counts against its creator's quota, which is small for all users except the host's root.
    process::new_session_keyring("_ses.exec").context("create a session keyring")?;
    if let Some(ids) = &confinement.remap {
        // The container's root can neither raise hard limits nor take over the host's pipes.
        set_rlimits(&confinement.descriptors, plan)?;
        hand_over(ids.users.root(), Some(ids.groups.root())).context(HAND_OVER)?;
    }
    let namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWCGROUP;
    // The root of its mount namespace becomes our root and working directory.
    setns(container, namespaces).context("join the container's namespaces")?;
    if confinement.remap.is_some() {
        user_namespace::enter(container)?;
    }
    process::close_all_but(&[report]).context("close the container's pidfd")?;
    let user = user::resolve(plan)?;
    set_rlimits(&confinement.descriptors, plan)?;
    if let Streams::Terminal(size) = streams {
        terminal::make_for_session(*size, report)?;
    }
    hand_over(user.uid, None)
        .map_err(explain_unmapped)
        .context(HAND_OVER)?;
    let mut go = [0];
    if !matches!(rustix::io::read(report, &mut go), Ok(1)) {
        // The supervisor has exited, so nothing would track this process.
        process::exit_now(255);
    }
    confine(plan, confinement.seccomp.as_ref(), &user, 0)?;
    Ok(user)
}

/// Lets the program's user reopen `/dev/stdout` and the other standard streams. `/dev/null` belongs
/// to the host.
fn hand_over(uid: u32, gid: Option<u32>) -> rustix::io::Result<()> {
    let streams = [
        rustix::stdio::stdin(),
        rustix::stdio::stdout(),
        rustix::stdio::stderr(),
    ];
    for stream in streams {
        if rustix::fs::fstat(stream)?.st_rdev != rustix::fs::makedev(1, 3) {
            rustix::fs::fchown(stream, Some(Uid::from_raw(uid)), gid.map(Gid::from_raw))?;
        }
    }
    Ok(())
}
