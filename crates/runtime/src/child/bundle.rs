//! Sets up the first process of an OCI bundle's container, between clone3(2) and exec.
//!
//! As in the engine's containers, the process is a copy of the runtime, already in its namespaces and v2 cgroup. It
//! communicates with its parent over a socket during creation, and with the `start` command through two FIFOs:
//!
//! - it sends [`HOOKS`] when all mounts exist and the host's root is still reachable, and [`READY`] when it waits to be started;
//!   each time it continues when it receives a byte, and exits if its parent is gone;
//! - a byte from the start FIFO starts it; the report FIFO closes when the program runs, or carries the failure.
//!
//! In a user namespace, the process stays the host's root user, which can access the host's paths, until all mount sources are
//! open. It then becomes the namespace's root user, which owns the files that it creates.

use std::convert::Infallible;
use std::fs;
use std::io::{Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use rustix::fs::CWD;
use rustix::mount::{self as rmount, OpenTreeFlags};

use super::failure::{ChildFailure, Context, READY, fail};
use super::setup::{confine, enter_cwd, join_v1, names, open_fifo};
use super::{devices, exec, in_root, rootfs, sources, sysctl, terminal, user};
use crate::cgroup::Cgroup;
use crate::oci::hooks::{self, HookState};
use crate::plan::BundlePlan;
use crate::sys::mount::{CLONE, MountAttributes, set_attributes};
use crate::sys::process;

/// The byte that asks the parent to run its hooks.
pub(crate) const HOOKS: u8 = b'H';

/// The inputs of the first process of a bundle's container.
pub(crate) struct BundleSetup<'a> {
    pub(crate) plan: &'a BundlePlan,
    /// The container's groups. Some of them may not exist.
    pub(crate) cgroup: Cgroup,
    /// The socket to the parent.
    pub(crate) parent: OwnedFd,
    pub(crate) start: &'a Path,
    pub(crate) report: &'a Path,
    /// Receives the master side of the terminal, if there is one.
    pub(crate) console: Option<OwnedFd>,
    /// How many descriptors after the standard ones the program keeps.
    pub(crate) kept: u32,
    /// Change the root without pivot_root(2), which cannot detach the root of a RAM disk.
    pub(crate) no_pivot: bool,
    pub(crate) own_keyring: bool,
    pub(crate) state: HookState<'a>,
}

/// Becomes the container. Never returns; a failure is reported to the parent, or after creation to the report FIFO.
pub(crate) fn run(setup: BundleSetup<'_>) -> ! {
    process::reset_signals();
    let mut parent = fs::File::from(setup.parent);
    let console = setup.console.as_ref().map(AsFd::as_fd);
    let keep: Vec<BorrowedFd<'_>> = [parent.as_fd()].into_iter().chain(console).collect();
    let closed = process::close_from_all_but(3 + setup.kept, &keep);
    let plan = setup.plan;
    let prepared = closed
        .context("close inherited file descriptors")
        .and_then(|()| {
            let [start, report] = [setup.start, setup.report]
                .map(|path| open_fifo(path).context(format_args!("open {}", path.display())));
            let pipes = (start?, report?);
            // The parent sends this byte after it has written the ID mappings.
            if parent.read_exact(&mut [0]).is_err() {
                process::exit_now(255);
            }
            let cgroup = setup.cgroup.existing();
            let unprotected = build(plan, &cgroup, &setup.state, setup.no_pivot, &mut parent)?;
            let user = settle(plan, console, setup.own_keyring)?;
            unprotected.protect()?;
            // Report a missing command as early as possible.
            exec::find(&plan.process.args[0], &plan.process.env)?;
            Ok((pipes, user))
        });
    let ((start, mut report), user) = match prepared {
        Ok(prepared) => prepared,
        Err(failure) => fail(&failure, &mut parent),
    };
    ask(&mut parent, READY);
    drop(parent);
    let Err(failure) = begin(plan, &setup.state, setup.kept, &start, &mut report, &user);
    fail(&failure, &mut report)
}

/// Sends a byte to the parent and waits for the reply. Exits if the parent is gone, because nothing
/// would track this process.
pub(super) fn ask(parent: &mut fs::File, byte: u8) {
    let answered = parent
        .write_all(&[byte])
        .and_then(|()| parent.read_exact(&mut [0]));
    if answered.is_err() {
        process::exit_now(255);
    }
}

/// Builds the root and enters it.
fn build(
    plan: &BundlePlan,
    cgroup: &Cgroup,
    state: &HookState<'_>,
    no_pivot: bool,
    parent: &mut fs::File,
) -> Result<rootfs::DeferredReadOnly, ChildFailure> {
    let container = &plan.container;
    rustix::process::setsid().context("create a session")?;
    join_v1(cgroup)?;
    if container.namespaces.cgroup {
        unshare(CloneFlags::CLONE_NEWCGROUP).context("create a cgroup namespace")?;
    }
    let sources = sources::sources(&container.mounts)?;
    let devices = devices::Devices::prepare(
        devices::are_needed(&container.mounts),
        &container.devices,
        plan.mappings.is_some() || crate::is_in_user_namespace(),
    )?;
    let groups = rootfs::clone_cgroups(&container.mounts, cgroup, &container.namespaces)?;
    rootfs::make_private()?;
    mount_root(&plan.root)?;
    if plan.mappings.is_some() {
        process::set_ids(0, 0, &[]).context("become root of the user namespace")?;
    }
    names(container)?;
    let root = in_root::open_directory(Path::new(".")).context("open the root")?;
    let unprotected =
        rootfs::mount_all(root.as_fd(), &container.mounts, &sources, &groups, &|_| {
            false
        })?;
    devices.add_to(root.as_fd())?;
    if hooks::has_any_before_pivot(&plan.hooks) {
        ask(parent, HOOKS);
    }
    let of_container = plan.hooks.create_container().as_deref();
    run_hooks("createContainer", of_container, state)?;
    if no_pivot {
        rmount::mount_move(".", "/").context("move the root")?;
        rustix::process::chroot(".").context("change the root")?;
        rustix::process::chdir("/").context("enter the new root")?;
    } else {
        rootfs::pivot(Path::new("."))?;
    }
    Ok(unprotected)
}

/// Mounts a directory over itself, with what is mounted below it, and enters it.
fn mount_root(path: &Path) -> Result<(), ChildFailure> {
    let what = format_args!("mount the root {}", path.display());
    let flags = CLONE | OpenTreeFlags::AT_RECURSIVE;
    let place = in_root::open_directory(path).context(what)?;
    let tree = rmount::open_tree(CWD, path, flags).context(what)?;
    set_attributes(tree.as_fd(), MountAttributes::PRIVATE, true).context(what)?;
    in_root::attach_to(tree.as_fd(), place.as_fd()).context(what)?;
    rustix::process::fchdir(tree).context(what)
}

fn run_hooks(
    name: &'static str,
    list: Option<&[oci_spec::runtime::Hook]>,
    state: &HookState<'_>,
) -> Result<(), ChildFailure> {
    let own = state.of(std::process::id());
    hooks::run(name, list.unwrap_or_default(), &own)
        .map_err(|error| ChildFailure::new(error.to_string()))
}

/// Performs the remaining privileged setup, after entering the root.
fn settle(
    plan: &BundlePlan,
    console: Option<BorrowedFd<'_>>,
    own_keyring: bool,
) -> Result<user::User, ChildFailure> {
    let container = &plan.container;
    // The caller attaches networks before this point.
    sysctl::write(&container.sysctls, None, false)?.map_or(Ok(()), sysctl::Deferred::write)?;
    if container.namespaces.owns(libc::CLONE_NEWNET) {
        process::loopback_up().context("bring up the loopback interface")?;
    }
    let cwd = &plan.process.cwd;
    let made = fs::create_dir_all(cwd);
    let user = user::of_numbers(&plan.process);
    if let Some(console) = console {
        terminal::make_for_caller(console, plan.process.terminal_size, true)?;
        give_terminal(&user)?;
    }
    rootfs::hide(&container.readonly_paths, &container.masked_paths)?;
    if let Some(flags) = plan.propagation {
        let flags = rmount::MountPropagationFlags::from_bits_retain(
            u32::try_from(flags).expect("mount flags fit 32 bits"),
        );
        rmount::mount_change("/", flags).context("set the root's propagation")?;
    }
    if container.readonly_root {
        rootfs::protect_root()?;
    }
    if !Path::new(cwd).is_dir() {
        made.context(format_args!("create working directory {cwd:?}"))?;
    }
    if own_keyring {
        process::new_session_keyring(&format!("_ses.{}", container.id))
            .context("create a session keyring")?;
    }
    // The program's path may be relative to the working directory.
    enter_cwd(cwd)?;
    Ok(user)
}

/// Lets the program's user open its terminal again.
pub(super) fn give_terminal(user: &user::User) -> Result<(), ChildFailure> {
    let owner = Some(rustix::fs::Uid::from_raw(user.uid));
    rustix::fs::fchown(rustix::stdio::stdin(), owner, None)
        .context("change the owner of the terminal")
}

/// Waits for the start and becomes the program.
fn begin(
    plan: &BundlePlan,
    state: &HookState<'_>,
    kept: u32,
    mut start: &fs::File,
    report: &mut fs::File,
    user: &user::User,
) -> Result<Infallible, ChildFailure> {
    start
        .read_exact(&mut [0])
        .context("wait for the start signal")?;
    let hooks = plan.hooks.start_container().as_deref();
    let state = HookState {
        status: "created",
        ..*state
    };
    run_hooks("startContainer", hooks, &state)?;
    confine(&plan.process, plan.container.seccomp.as_ref(), user, kept)?;
    exec::become_program(&plan.process, user, report)
}
