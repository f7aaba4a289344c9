//! Sandboxes speed up container creation. A sandbox is a process that performs the setup common to all containers before a
//! container is requested.
//!
//! The process creates the standard mounts on a temporary root that exposes only the layers and the containers' state, and then
//! waits. When it receives a plan, it continues like [`super::container::run`] with the user's mounts, the host name and the
//! resource limits. It also mounts the overlay, unless that is already mounted for the same layers. Each sandbox is used for
//! only one container.

use std::fs;
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, poll};

use super::container::complete;
use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context, fail};
use super::overlay::PremountedOverlay;
use super::procfs::Procfs;
use super::setup::{Pipes, open_fifo, set_oom_score, settle};
use super::stage::Stage;
use super::user_namespace::UserNamespace;
use super::{in_root, rootfs};
use crate::cgroup::Cgroup;
use crate::paths::ContainerPaths;
use crate::plan::{Plan, Rlimit, Shape, StorageDriver};
use crate::sys::{fdpass, process};

/// The byte by which a sandbox reports that it is ready.
pub(crate) const WARM: u8 = b'W';

/// The paths at which the host's directories and the container's root appear inside the sandbox's temporary root.
const LAYERS: &str = "/layers";
const STATES: &str = "/states";
const BASE: &str = "/base";
const ROOT: &str = "/root";

/// The inputs of a sandbox's process.
pub(crate) struct SandboxSetup<'a> {
    pub(crate) shape: &'a Shape,
    /// The image layers that the future container is expected to use.
    pub(crate) lower: &'a [String],
    pub(crate) paths: &'a ContainerPaths,
    pub(crate) cgroup: &'a Cgroup,
    /// The open file limit, unless the plan sets one.
    pub(crate) descriptors: &'a Rlimit,
    /// The supervisor's mount namespace. The sources of the user's mounts are resolved in it.
    pub(crate) host: OwnedFd,
    /// The file that holds the plan as JSON. It is complete when a byte arrives on `wake`.
    pub(crate) plan: fs::File,
    /// The socket that wakes the sandbox. If the container has a terminal, the terminal relay's socket is passed over it. The
    /// sandbox exits when this socket is closed.
    pub(crate) wake: UnixStream,
    /// The user namespace, if the shape is remapped.
    pub(crate) users: Option<UserNamespace>,
}

/// Waits for a plan, and then runs that container in this process. Never returns; a failure is written to the report FIFO.
pub(crate) fn wait(sandbox: SandboxSetup<'_>) -> ! {
    let mut keep = vec![
        sandbox.host.as_fd(),
        sandbox.plan.as_fd(),
        sandbox.wake.as_fd(),
    ];
    keep.extend(sandbox.users.iter().map(|users| users.fd.as_fd()));
    let opened =
        process::close_all_but(&keep).and_then(|()| open_fifo(&sandbox.paths.report_fifo()));
    let Ok(mut report) = opened else {
        process::exit_now(128)
    };
    let Err(failure) = prepare_and_run(sandbox, &mut report);
    fail(&failure, &mut report)
}

fn prepare_and_run(
    mut sandbox: SandboxSetup<'_>,
    report: &mut fs::File,
) -> Result<std::convert::Infallible, ChildFailure> {
    let mut pipes = Pipes::open(sandbox.paths)?;
    settle(&sandbox.shape.namespaces, sandbox.cgroup)?;
    if let Some(users) = &sandbox.users {
        users.own_new_files()?;
    }
    let states = sandbox.paths.state.parent().expect("a state has a parent");
    let stage = build(&sandbox, states)?;
    set_oom_score(0);
    report.write_all(&[WARM]).context("report readiness")?;
    let mut fds = Vec::new();
    let _ = poll(&mut [PollFd::new(&sandbox.wake, PollFlags::IN)], None);
    if !fdpass::receive(sandbox.wake.as_fd(), &mut [0], &mut fds).is_ok_and(|count| count > 0) {
        // The supervisor has exited or discarded the sandbox.
        process::exit_now(0);
    }
    pipes.relay = fds.pop();
    pipes.users = sandbox.users.take();
    let plan = read_plan(&mut sandbox.plan).context("read the plan")?;
    let view = view(sandbox.paths, plan.id.as_ref(), plan.storage);
    let (cgroup, descriptors) = (sandbox.cgroup, sandbox.descriptors);
    complete(
        &plan,
        &view,
        cgroup,
        descriptors,
        Some(stage),
        &pipes,
        report,
    )
}

/// Returns a container's directories as seen from the temporary root. `name` is the name of its state directory.
fn view(paths: &ContainerPaths, name: &Path, storage: StorageDriver) -> RootDirectories {
    let state = Path::new(STATES).join(name);
    let of_state = |path: PathBuf| state.join(path.file_name().expect("a name below the state"));
    RootDirectories {
        storage,
        layers: LAYERS.into(),
        upper: of_state(paths.upper()),
        work: of_state(paths.work()),
        copy: of_state(paths.copy()),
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

/// Replaces the host's root with a minimal temporary root.
fn build(sandbox: &SandboxSetup<'_>, states: &Path) -> Result<Stage, ChildFailure> {
    let (shape, root_path) = (sandbox.shape, sandbox.paths.rootfs());
    let groups = rootfs::clone_cgroups(&shape.mounts, sandbox.cgroup, &shape.namespaces)?;
    rootfs::make_private()?;
    rustix::mount::mount(
        "tmpfs",
        &root_path,
        "tmpfs",
        rustix::mount::MountFlags::NOSUID | rustix::mount::MountFlags::NODEV,
        c"mode=0700",
    )
    .context("mount the sandbox's root")?;
    let root = in_root::open_directory(&root_path).context("open the sandbox's root")?;
    rootfs::show(root.as_fd(), &shape.layers_dir, LAYERS)?;
    rootfs::show(root.as_fd(), states, STATES)?;
    rootfs::show(root.as_fd(), &sandbox.paths.base, BASE)?;
    rootfs::mount_staged(root.as_fd(), &shape.mounts, &groups)?;
    rootfs::pivot(&root_path)?;
    if let Some(users) = &sandbox.users {
        users.cover([LAYERS, STATES, BASE].map(Path::new))?;
    }
    fs::create_dir(ROOT).context(format_args!("create {ROOT}"))?;
    let sysctls = Procfs::sysctls().context("open /proc/sys")?;
    let own = fs::File::open("/proc/self/ns/mnt").context("open the mount namespace")?;
    rootfs::hide(&shape.readonly_paths, &shape.masked_paths)?;
    process::loopback_up().context("bring up the loopback interface")?;
    let host = sandbox
        .host
        .try_clone()
        .context("duplicate the host's mount namespace descriptor")?;
    let state = sandbox.paths.state.file_name().expect("a state has a name");
    let view = view(sandbox.paths, state.as_ref(), StorageDriver::Overlay);
    Ok(Stage {
        mounts: shape.mounts.len(),
        sysctls,
        host,
        own: own.into(),
        overlay: PremountedOverlay::ahead(sandbox.lower, &view)?,
    })
}
