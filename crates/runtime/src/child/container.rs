//! Sets up the first process of a container. [`super`] describes the order of the steps.

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context, READY, explain_unmapped, fail};
use super::gate::ClosedGate;
use super::setup::{Pipes, confine, names, open_fifo, set_oom_score, set_rlimits, settle};
use super::stage::Stage;
use super::user_namespace::{self, UserNamespace};
use super::{exec, rootfs, sysctl, terminal, user};
use crate::cgroup::Cgroup;
use crate::errors::describe;
use crate::paths::ContainerPaths;
use crate::plan::{Input, Plan, Rlimit};
use crate::sys::{memory, process};

/// Sets up the container in this process and executes its command. Never returns; a failure is written to the report FIFO.
/// `descriptors` is the default open file limit. `relay` receives the master side of the terminal, if there is one.
pub(crate) fn run(
    plan: &Plan,
    paths: &ContainerPaths,
    cgroup: Cgroup,
    descriptors: &Rlimit,
    relay: Option<OwnedFd>,
    users: Option<UserNamespace>,
    gate: ClosedGate,
) -> ! {
    // Close all other inherited descriptors, which would keep the supervisor's sockets open after the supervisor exits.
    let kept = relay.iter().chain(users.iter().map(|users| &users.fd));
    let kept: Vec<BorrowedFd<'_>> = kept.map(AsFd::as_fd).chain([gate.as_fd()]).collect();
    // This process's memory is a copy of the supervisor's. In a shared PID namespace, mark the process as not dumpable, so that
    // other processes cannot read that memory.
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

    let Err(failure) =
        begin(plan, paths, cgroup, relay, users, gate).and_then(|(pipes, cgroup)| {
            let view = RootDirectories::of_host(&plan.rootfs, plan.storage, paths);
            complete(plan, &view, &cgroup, descriptors, None, &pipes, &mut report)
        });
    fail(&failure, &mut report)
}

/// Performs the steps that do not need the state directory, and waits for it. Returns the joined cgroups.
fn begin(
    plan: &Plan,
    paths: &ContainerPaths,
    cgroup: Cgroup,
    relay: Option<OwnedFd>,
    users: Option<UserNamespace>,
    gate: ClosedGate,
) -> Result<(Pipes, Cgroup), ChildFailure> {
    let pipes = Pipes {
        relay,
        users,
        ..Pipes::open(paths)?
    };
    if plan.namespaces.owns(libc::CLONE_NEWNET) {
        process::loopback_up().context("bring up the loopback interface")?;
    }

    let cgroup = gate.await_cgroups(cgroup);
    settle(&plan.namespaces, &cgroup)?;
    if let Some(users) = &pipes.users {
        users.own_new_files()?;
    }

    gate.await_files();
    Ok((pipes, cgroup))
}

/// Performs the plan-specific setup, and executes the program.
pub(super) fn complete(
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
    let users = pipes.users.as_ref();
    rootfs::enter(plan, view, cgroup, stage.as_ref(), users)?;
    let is_staged = stage.is_some();
    // Drop the remaining setup state here, so that no host file descriptor stays open.
    let opened = stage.map(|stage| stage.sysctls);
    let deferred = sysctl::write(&plan.sysctls, opened, users.is_some())?;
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
    set_rlimits(descriptors, &plan.process)?;
    let terminal = match &pipes.relay {
        Some(relay) => Some(terminal::make(relay.as_fd(), plan.process.terminal_size)?),
        None => None,
    };
    // Use an anonymous pipe, because reopening a FIFO as `/dev/stdin` blocks if the FIFO has no writer. The daemon opens the
    // pipe's write end through `/proc` before the container starts.
    let once = (plan.process.input == Input::Once)
        .then(io::pipe)
        .transpose();
    let once = once.context("create the stdin pipe")?;
    let once = once.map(|(reader, writer)| (fs::File::from(OwnedFd::from(reader)), writer));
    let own_input = once.as_ref().map_or(&pipes.input[0], |(reader, _)| reader);
    let [out, err] = &pipes.output;
    let [input, out, err] = match (&terminal, plan.process.input) {
        (Some(terminal), _) => [terminal; 3],
        (None, Input::Nothing) => [&pipes.null, out, err],
        // With `Open`, the process has the FIFO open for both reading and writing, so it never sees end of file. With `Once`,
        // its copy of the pipe's write end is closed on exec.
        (None, Input::Open | Input::Once) => [own_input, out, err],
    };
    for file in [own_input, out, err] {
        // Lets the program's user reopen /dev/stdout and the other standard streams.
        if let Some(users) = users {
            let given = users.chown(file.as_fd(), user.uid);
            given.context(format_args!("switch to user {}", user.uid))?;
        } else {
            rustix::fs::fchown(file, Some(rustix::fs::Uid::from_raw(user.uid)), None)
                .map_err(explain_unmapped)
                .context("change the owner of the FIFOs")?;
        }
    }
    process::new_session_keyring(&format!("_ses.{}", plan.id))
        .context("create a session keyring")?;
    process::set_stdio(input, out, err).context("set the standard streams")?;
    if let Some(users) = users {
        user_namespace::enter(users.fd.as_fd())?;
    }

    report.write_all(&[READY]).context("report readiness")?;
    // Unmap the supervisor's code now, so that `exec` need not do it while a client waits. Pages that are still needed are
    // faulted back in.
    memory::forget_program();
    let filter = plan.seccomp.as_ref();
    // Drop privileges before the start request arrives, so that starting is faster. A failure is reported when the container is
    // started.
    let confined = (deferred.is_none() && filter.is_none_or(|filter| filter.lets_wait))
        .then(|| confine(&plan.process, filter, &user, 0));
    (&pipes.start)
        .read_exact(&mut [0])
        .context("wait for the start signal")?;
    deferred.map_or(Ok(()), sysctl::Deferred::write)?;
    confined.unwrap_or_else(|| confine(&plan.process, filter, &user, 0))?;
    exec::become_program(&plan.process, &user, report)
}
