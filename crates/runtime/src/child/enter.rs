//! Sets up an additional process in a running container, between clone3(2) and exec.
//!
//! The process is a copy of the supervisor, already in the container's pid namespace and in a v2 cgroup of its own below the
//! container's. Whatever of the host it still holds goes before it looks at anything inside: all descriptors but its own
//! pipes, and `/proc/<pid>` (not dumpable until the exec), which the container's processes see from the first moment.

use std::fs;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::sched::{CloneFlags, setns};

use super::{ChildFailure, Context, confine, exec, join_v1, set_rlimit, terminal, user};
use crate::TerminalSize;
use crate::cgroup::Cgroup;
use crate::plan::{Confinement, ProcessPlan};
use crate::sys::process;

/// The inputs of an additional process in a container.
pub(crate) struct ExecSetup<'a> {
    pub(crate) confinement: &'a Confinement,
    pub(crate) process: &'a ProcessPlan,
    /// The container's first process.
    pub(crate) container: &'a OwnedFd,
    /// The groups of this process.
    pub(crate) cgroup: &'a Cgroup,
    pub(crate) streams: Streams,
    /// A socket that gives the byte to begin with, and takes the failure, if there is one; it closes when the program is
    /// executed.
    pub(crate) report: OwnedFd,
}

/// What a process reads from and writes to.
pub(crate) enum Streams {
    /// Its standard streams; what is `None` is `/dev/null`.
    Pipes([Option<OwnedFd>; 3]),
    /// A terminal of its own, whose other end goes to the report.
    Terminal(Option<TerminalSize>),
}

/// Becomes the program. Never returns; a failure is written to the report.
pub(crate) fn enter(entry: ExecSetup<'_>) -> ! {
    let (report, streams) = (entry.report, entry.streams);
    // Nothing of the supervisor's may be seen from inside, neither through a descriptor nor through /proc.
    let hidden = process::set_not_dumpable().and_then(|()| {
        let null = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open("/dev/null")?;
        let [input, output, errors] = match &streams {
            Streams::Pipes(pipes) => pipes.each_ref().map(|pipe| pipe.as_ref().map(AsFd::as_fd)),
            // Until there is one.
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
            // Their numbers are closed already.
            std::mem::forget(pipes);
            Streams::Pipes([None, None, None])
        }
        terminal @ Streams::Terminal(_) => terminal,
    };
    let mut report = fs::File::from(report);
    let entered = hidden.context(|| "make the supervisor non-dumpable".to_owned());
    let Err(failure) = entered.and_then(|()| {
        go_in(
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
    let text = serde_json::to_vec(&failure).unwrap_or_default();
    // The reader may be gone; the exit code is all that is left to say then.
    let _ = report.write_all(&text);
    process::exit_now(failure.exit_code)
}

fn go_in(
    confinement: &Confinement,
    plan: &ProcessPlan,
    container: BorrowedFd<'_>,
    cgroup: &Cgroup,
    streams: &Streams,
    report: BorrowedFd<'_>,
) -> Result<user::User, ChildFailure> {
    rustix::process::setsid().context(|| "create a session".to_owned())?;
    // All of this is done through the host's files, which are out of sight afterwards.
    join_v1(cgroup)?;
    let score = plan.oom_score_adj.unwrap_or(0);
    let _ = fs::write("/proc/self/oom_score_adj", score.to_string());
    let namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWCGROUP;
    // The root of its mount namespace becomes our root and working directory.
    setns(container, namespaces).context(|| "join the container's namespaces".to_owned())?;
    process::close_all_but(&[report]).context(|| "close the container's pidfd".to_owned())?;
    let user = user::resolve(plan)?;
    for limit in [&confinement.descriptors].into_iter().chain(&plan.rlimits) {
        set_rlimit(limit.resource, limit.soft, limit.hard)?;
    }
    if let Streams::Terminal(size) = streams {
        terminal::make_for_session(*size, report)?;
    }
    hand_over(&user).context(|| "change the owner of the standard streams".to_owned())?;
    let mut go = [0];
    if !matches!(rustix::io::read(report, &mut go), Ok(1)) {
        // The supervisor has gone, and nobody knows this process.
        process::exit_now(255);
    }
    process::new_session_keyring("_ses.exec").context(|| "create a session keyring".to_owned())?;
    confine(plan, confinement.seccomp.as_ref(), &user, 0)?;
    Ok(user)
}

/// Lets the program's user open `/dev/stdout` and its like again. `/dev/null` is the host's.
fn hand_over(user: &user::User) -> rustix::io::Result<()> {
    let streams = [
        rustix::stdio::stdin(),
        rustix::stdio::stdout(),
        rustix::stdio::stderr(),
    ];
    for stream in streams {
        if rustix::fs::fstat(stream)?.st_rdev != rustix::fs::makedev(1, 3) {
            rustix::fs::fchown(stream, Some(rustix::fs::Uid::from_raw(user.uid)), None)?;
        }
    }
    Ok(())
}
