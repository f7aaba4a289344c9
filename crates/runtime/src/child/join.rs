//! Sets up an additional process in an OCI bundle's container, between clone3(2) and exec.
//!
//! The process is a copy of the runtime, already in the container's pid namespace and v2 cgroup. The container's processes can
//! see it immediately, but it is non-dumpable from the start, so they cannot reach the host through it.

use std::convert::Infallible;
use std::fs;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nix::sched::{CloneFlags, setns};

use super::bundle::{ask, give_terminal};
use super::failure::{ChildFailure, Context, READY, fail};
use super::setup::{confine, enter_cwd, join_v1};
use super::{exec, terminal, user};
use crate::cgroup::Cgroup;
use crate::plan::ProcessPlan;
use crate::seccomp::SeccompFilter;
use crate::sys::process;

/// The inputs of an additional process in a bundle's container.
pub(crate) struct BundleExecSetup<'a> {
    pub(crate) process: &'a ProcessPlan,
    pub(crate) seccomp: Option<&'a SeccompFilter>,
    /// The container's first process.
    pub(crate) container: OwnedFd,
    /// The container has a user namespace of its own.
    pub(crate) other_users: bool,
    pub(crate) cgroup: &'a Cgroup,
    /// The socket to the parent. It closes when the program is executed.
    pub(crate) parent: OwnedFd,
    pub(crate) console: Option<OwnedFd>,
    /// How many descriptors after the standard ones the program keeps.
    pub(crate) kept: u32,
}

/// Becomes the program. Never returns; a failure is reported to the parent.
pub(crate) fn join(setup: BundleExecSetup<'_>) -> ! {
    process::reset_signals();
    let mut parent = fs::File::from(setup.parent);
    let console = setup.console.as_ref().map(AsFd::as_fd);
    let keep = [parent.as_fd(), setup.container.as_fd()];
    let keep: Vec<BorrowedFd<'_>> = keep.into_iter().chain(console).collect();
    let closed = process::close_from_all_but(3 + setup.kept, &keep)
        .context("close inherited file descriptors");
    let entered = closed.and_then(|()| {
        enter_container(
            setup.process,
            setup.container.as_fd(),
            setup.other_users,
            setup.cgroup,
            console,
        )
    });
    // This descriptor belongs to the host. The others close on exec, and the process cannot be inspected before
    // then.
    drop(setup.container);
    let ended = entered.and_then(|user| -> Result<Infallible, ChildFailure> {
        ask(&mut parent, READY);
        confine(setup.process, setup.seccomp, &user, setup.kept)?;
        exec::become_program(setup.process, &user, &mut parent)
    });
    let Err(failure) = ended;
    fail(&failure, &mut parent)
}

fn enter_container(
    process: &ProcessPlan,
    container: BorrowedFd<'_>,
    other_users: bool,
    cgroup: &Cgroup,
    console: Option<BorrowedFd<'_>>,
) -> Result<user::User, ChildFailure> {
    rustix::process::setsid().context("create a session")?;
    join_v1(cgroup)?;
    let mut namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWCGROUP;
    // A process cannot join the user namespace that it is in.
    namespaces.set(CloneFlags::CLONE_NEWUSER, other_users);
    // The root of its mount namespace becomes our root and working directory.
    setns(container, namespaces).context("join the container's namespaces")?;
    if other_users {
        process::set_ids(0, 0, &[]).context("become root of the user namespace")?;
    }
    let user = user::of_numbers(process);
    if let Some(console) = console {
        terminal::make_for_caller(console, process.terminal_size, false)?;
        give_terminal(&user)?;
    }
    process::new_session_keyring("_ses.exec").context("create a session keyring")?;
    enter_cwd(&process.cwd)?;
    exec::find(&process.args[0], &process.env)?;
    Ok(user)
}
