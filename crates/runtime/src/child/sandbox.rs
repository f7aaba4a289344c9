//! A sandbox: a process with the setup that all containers share, created before a container is requested.
//!
//! The process that will be the container's builds its namespaces' standard mounts on a root of its own, which shows nothing
//! of the host but the layers and the containers' state, and waits. When a plan comes it goes on as [`super::run`] does,
//! with what is left: what the user mounts, the names, the limits of the process, and the overlay unless it is mounted
//! already, for the layers that were last asked for. A sandbox is used once.

use std::fs;
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns};
use rustix::event::{PollFd, PollFlags, poll};

use super::overlay::PremountedOverlay;
use super::procfs::Procfs;
use super::rootfs::{self, RootDirectories};
use super::{ChildFailure, Context, Pipes, fail, in_root, open_fifo};
use crate::cgroup::Cgroup;
use crate::paths::ContainerPaths;
use crate::plan::{Plan, Rlimit, Shape};
use crate::sys::{fdpass, process};

/// The byte that says a sandbox waits for its container.
pub(crate) const WARM: u8 = b'W';

/// Where on the waiting root the host's directories are, and where the container's root is to be.
const LAYERS: &str = "/layers";
const STATES: &str = "/states";
const BASE: &str = "/base";
const ROOT: &str = "/root";

/// The inputs of a sandbox's process.
pub(crate) struct SandboxSetup<'a> {
    pub(crate) shape: &'a Shape,
    /// The layers its container is expected to have.
    pub(crate) lower: &'a [String],
    pub(crate) paths: &'a ContainerPaths,
    pub(crate) cgroup: &'a Cgroup,
    /// The limit of open files unless the plan has one.
    pub(crate) descriptors: &'a Rlimit,
    /// The supervisor's mount namespace: what users mount is looked up there, when it is mounted.
    pub(crate) host: OwnedFd,
    /// Holds the plan, as JSON, as soon as a byte comes from `wake`. Its end is the sandbox's.
    pub(crate) plan: fs::File,
    /// Brings the way to the relay of the container's terminal, too, if it has one.
    pub(crate) wake: UnixStream,
}

/// What has been made.
pub(super) struct Stage {
    /// How many of the plan's mounts: the first ones.
    pub(super) mounts: usize,
    /// `/proc/sys` from before it was write-protected.
    pub(super) sysctls: Procfs,
    host: OwnedFd,
    own: OwnedFd,
    /// The container's root, if it could be mounted ahead.
    pub(super) overlay: Option<PremountedOverlay>,
}

/// Waits for a plan and becomes its container. Never returns; a failure is written to the report FIFO.
pub(crate) fn wait(waiting: SandboxSetup<'_>) -> ! {
    let keep = [
        waiting.host.as_fd(),
        waiting.plan.as_fd(),
        waiting.wake.as_fd(),
    ];
    let opened =
        process::close_all_but(&keep).and_then(|()| open_fifo(&waiting.paths.report_fifo()));
    let Ok(mut report) = opened else {
        process::exit_now(128)
    };
    let Err(failure) = go_on(waiting, &mut report);
    fail(&failure, &mut report)
}

fn go_on(
    mut waiting: SandboxSetup<'_>,
    report: &mut fs::File,
) -> Result<std::convert::Infallible, ChildFailure> {
    let mut pipes = Pipes::open(waiting.paths)?;
    super::settle(&waiting.shape.namespaces, waiting.cgroup)?;
    let states = waiting.paths.state.parent().expect("a state has a parent");
    let stage = build(&waiting, states)?;
    super::set_oom_score(0);
    report
        .write_all(&[WARM])
        .context(|| "report readiness".to_owned())?;
    let mut fds = Vec::new();
    let _ = poll(&mut [PollFd::new(&waiting.wake, PollFlags::IN)], None);
    if !fdpass::receive(waiting.wake.as_fd(), &mut [0], &mut fds).is_ok_and(|count| count > 0) {
        // The supervisor has gone, or wants no sandbox any more.
        process::exit_now(0);
    }
    pipes.relay = fds.pop();
    let plan = read_plan(&mut waiting.plan).context(|| "read the plan".to_owned())?;
    let view = view(waiting.paths, plan.id.as_ref());
    let (cgroup, descriptors) = (waiting.cgroup, waiting.descriptors);
    super::complete(
        &plan,
        &view,
        cgroup,
        descriptors,
        Some(stage),
        &pipes,
        report,
    )
}

/// What is where on the waiting root, for a container whose state has this name.
fn view(paths: &ContainerPaths, name: &Path) -> RootDirectories {
    let state = Path::new(STATES).join(name);
    let of_state = |path: PathBuf| state.join(path.file_name().expect("a name below the state"));
    RootDirectories {
        layers: LAYERS.into(),
        upper: of_state(paths.upper()),
        work: of_state(paths.work()),
        trial: of_state(paths.trial()),
        etc: state.clone(),
        base: BASE.into(),
        root: ROOT.into(),
        files: "/files".into(),
    }
}

fn read_plan(file: &mut fs::File) -> io::Result<Plan> {
    let mut text = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut text)?;
    Ok(serde_json::from_slice(&text)?)
}

/// Leaves the host's tree for a root that has only what is needed.
fn build(waiting: &SandboxSetup<'_>, states: &Path) -> Result<Stage, ChildFailure> {
    let (shape, place) = (waiting.shape, waiting.paths.rootfs());
    let groups = rootfs::clone_cgroups(&shape.mounts, waiting.cgroup, &shape.namespaces)?;
    rootfs::make_private()?;
    rustix::mount::mount(
        "tmpfs",
        &place,
        "tmpfs",
        rustix::mount::MountFlags::NOSUID | rustix::mount::MountFlags::NODEV,
        c"mode=0700",
    )
    .context(|| "mount the sandbox's root".to_owned())?;
    let root = in_root::open_directory(&place).context(|| "open the sandbox's root".to_owned())?;
    rootfs::show(root.as_fd(), &shape.layers_dir, LAYERS)?;
    rootfs::show(root.as_fd(), states, STATES)?;
    rootfs::show(root.as_fd(), &waiting.paths.base, BASE)?;
    rootfs::mount_staged(root.as_fd(), &shape.mounts, &groups)?;
    rootfs::pivot(&place)?;
    fs::create_dir(ROOT).context(|| format!("create {ROOT}"))?;
    let sysctls = Procfs::sysctls().context(|| "open /proc/sys".to_owned())?;
    let own =
        fs::File::open("/proc/self/ns/mnt").context(|| "open the mount namespace".to_owned())?;
    rootfs::hide(&shape.readonly_paths, &shape.masked_paths)?;
    process::loopback_up().context(|| "bring up the loopback interface".to_owned())?;
    let host = waiting
        .host
        .try_clone()
        .context(|| "duplicate the host's mount namespace descriptor".to_owned())?;
    let state = waiting.paths.state.file_name().expect("a state has a name");
    let view = view(waiting.paths, state.as_ref());
    Ok(Stage {
        mounts: shape.mounts.len(),
        sysctls,
        host,
        own: own.into(),
        overlay: PremountedOverlay::ahead(waiting.lower, &view)?,
    })
}

impl Stage {
    /// Does something where the host's paths mean what they mean now.
    pub(super) fn on_host<T>(
        &self,
        work: impl FnOnce() -> Result<T, ChildFailure>,
    ) -> Result<T, ChildFailure> {
        let enter = |namespace: &OwnedFd| {
            setns(namespace, CloneFlags::CLONE_NEWNS)
                .context(|| "change the mount namespace".to_owned())
        };
        enter(&self.host)?;
        let result = work();
        enter(&self.own)?;
        result
    }
}
