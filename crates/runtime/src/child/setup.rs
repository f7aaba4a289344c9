//! The setup steps that all kinds of container processes share.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use nix::sched::{CloneFlags, setns, unshare};

use super::failure::{ChildFailure, Context, explain_unmapped};
use super::user_namespace::UserNamespace;
use super::{procfs, user};
use crate::cgroup::Cgroup;
use crate::paths::ContainerPaths;
use crate::plan::{Namespaces, Plan, ProcessPlan, Rlimit};
use crate::seccomp::SeccompFilter;
use crate::state::Stream;
use crate::sys::process;

pub(super) fn open_fifo(path: &Path) -> io::Result<fs::File> {
    fs::OpenOptions::new().read(true).write(true).open(path)
}

/// The file descriptors that connect the container's process to the supervisor, except for the report FIFO.
pub(super) struct Pipes {
    pub(super) start: fs::File,
    pub(super) null: fs::File,
    pub(super) output: [fs::File; 2],
    /// Two handles to the container's stdin FIFO: the first is read-write, and the second is read-only.
    pub(super) input: [fs::File; 2],
    /// The socket to the terminal relay, if there is a terminal.
    pub(super) relay: Option<OwnedFd>,
    /// The user namespace that the supervisor created for a remapped container.
    pub(super) users: Option<UserNamespace>,
}

impl Pipes {
    pub(super) fn open(paths: &ContainerPaths) -> Result<Self, ChildFailure> {
        let start = open_fifo(&paths.start_fifo()).context("open the start FIFO")?;
        let null = fs::File::open("/dev/null").context("open /dev/null")?;
        let output = [
            open_fifo(&paths.fifo(Stream::Stdout)).context("open the stdout FIFO")?,
            open_fifo(&paths.fifo(Stream::Stderr)).context("open the stderr FIFO")?,
        ];
        // Open the read-only handle second, because opening a FIFO read-only blocks until it has a writer.
        let input = [
            open_fifo(&paths.input()).context("open the stdin FIFO")?,
            fs::File::open(paths.input()).context("open the stdin FIFO")?,
        ];
        Ok(Self {
            start,
            null,
            output,
            input,
            relay: None,
            users: None,
        })
    }
}

/// Creates a session, and joins the cgroups and namespaces.
pub(super) fn settle(namespaces: &Namespaces, cgroup: &Cgroup) -> Result<(), ChildFailure> {
    rustix::process::setsid().context("create a session")?;
    join_v1(cgroup)?;
    if namespaces.cgroup {
        unshare(CloneFlags::CLONE_NEWCGROUP).context("create a cgroup namespace")?;
    }
    for (flag, path) in &namespaces.joined {
        let what = format_args!("join the namespace {}", path.display());
        let namespace = fs::File::open(path).context(what)?;
        // The flag makes the kernel reject a namespace of another type.
        let flag = i32::try_from(*flag)
            .map_err(io::Error::other)
            .context(what)?;
        setns(namespace, CloneFlags::from_bits_retain(flag)).context(what)?;
    }
    Ok(())
}

/// Sets the OOM score. Every container must call this, or it inherits the supervisor's low score. Lowering the score needs
/// `CAP_SYS_RESOURCE`, which a daemon in a container may lack.
pub(super) fn set_oom_score(score: i32) {
    let _ = fs::write("/proc/self/oom_score_adj", score.to_string());
}

pub(super) fn join_v1(cgroup: &Cgroup) -> Result<(), ChildFailure> {
    for (_, group) in &cgroup.v1 {
        let tasks = group.join("tasks");
        fs::write(&tasks, "0").context(format_args!("join cgroup {}", tasks.display()))?;
    }
    Ok(())
}

pub(super) fn names(plan: &Plan) -> Result<(), ChildFailure> {
    if let Some(name) = &plan.hostname {
        nix::unistd::sethostname(name).context(format_args!("set hostname {name:?}"))?;
    }
    if let Some(name) = &plan.domainname {
        rustix::system::setdomainname(name.as_bytes())
            .context(format_args!("set domain name {name:?}"))?;
    }
    Ok(())
}

/// Sets the default open file limit, then the limits of the plan.
pub(super) fn set_rlimits(descriptors: &Rlimit, plan: &ProcessPlan) -> Result<(), ChildFailure> {
    for limit in [descriptors].into_iter().chain(&plan.rlimits) {
        process::set_rlimit_capped(0, limit.resource, limit.soft, limit.hard)
            .context(format_args!("set resource limit {}", limit.resource))?;
    }
    Ok(())
}

/// Tries to enter the working directory, and returns whether that succeeded.
pub(super) fn enter_cwd(cwd: &str) -> Result<bool, ChildFailure> {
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

/// Drops the privileges that the program must not have. The program inherits only stdin, stdout, stderr and the next `kept`
/// file descriptors.
pub(super) fn confine(
    process: &ProcessPlan,
    seccomp: Option<&SeccompFilter>,
    user: &user::User,
    kept: u32,
) -> Result<(), ChildFailure> {
    let load = || match seccomp {
        Some(filter) => {
            process::load_seccomp(&filter.program, filter.flags).context("load the seccomp filter")
        }
        None => Ok(()),
    };
    if let Some(profile) = &process.apparmor {
        // Set the profile now, while this process still owns its `/proc` files and has no seccomp filter. The profile takes
        // effect at exec.
        procfs::set_apparmor_profile(profile)
            .context(format_args!("apply the AppArmor profile {profile:?}"))?;
    }
    // As in runc, try to enter the working directory before switching users, because the new user may lack access.
    let is_in_cwd = enter_cwd(&process.cwd)?;
    // Do this before loading the seccomp filter, which may forbid the system call.
    process::cloexec_from(3 + kept).context("set close-on-exec on file descriptors")?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(process.umask));
    if !process.no_new_privileges {
        load()?;
    }
    process::drop_bounding(process.capabilities.bounding).context("drop bounding capabilities")?;
    rustix::thread::set_keep_capabilities(true).context("keep capabilities")?;
    process::set_ids(user.uid, user.gid, &user.groups)
        .map_err(explain_unmapped)
        .context(format_args!("switch to user {}:{}", user.uid, user.gid))?;
    process::set_capabilities(process.capabilities).context("set capabilities")?;
    if !is_in_cwd {
        rustix::process::chdir(&process.cwd).map_err(|errno| {
            // This message is the same as runc's.
            let action = format!("chdir to cwd ({:?}) set in config.json failed", process.cwd);
            ChildFailure::of_io(&action, &errno.into())
        })?;
        check_cwd(&process.cwd)?;
    }
    if process.no_new_privileges {
        rustix::thread::set_no_new_privs(true).context("set no_new_privs")?;
        load()?;
    }
    Ok(())
}
