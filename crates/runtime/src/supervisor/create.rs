//! Creates a container's directories, cgroups and process, and removes them.

use std::fs;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, OFlags, RenameFlags, renameat_with};
use rustix::process::{Signal, WaitId, WaitIdOptions, pidfd_send_signal, waitid};

use super::container::{self, Container, Record, Stage};
use super::journal::Output;
use super::pool::Sandbox;
use super::spawn::clone_inside;
use super::{adopt, note, relay};
use crate::Stream;
use crate::cgroup::{Cgroup, CgroupHost};
use crate::child::{self, ETC};
use crate::paths::{ContainerPaths, Paths};
use crate::plan::{Confinement, Layer, Plan, Rlimit};
use crate::protocol::Failure;
use crate::sys::process::{Cloned, clone_child};

/// How long dying processes may keep a cgroup busy.
const CGROUP_PATIENCE: Duration = Duration::from_millis(500);

/// Creates the directories, cgroups and process, or takes them from the sandbox. On failure, removes everything
/// that was created, including the sandbox.
pub(super) fn make(
    plan: &Plan,
    paths: &Paths,
    cgroups: &mut CgroupHost,
    descriptors: &Rlimit,
    sandbox: Option<Sandbox>,
) -> Result<Container, Failure> {
    let own = paths.container(&plan.id);
    // This id is unknown, so an existing bundle is a leftover or could not be adopted.
    if own.bundle.exists() {
        adopt::discard(&plan.id, paths, cgroups);
    }
    let mut sandbox = sandbox;
    let data = sandbox.as_mut().and_then(Sandbox::take_data);
    let (made_state, of_request) = match make_state(plan, &own, data) {
        Ok(made) => made,
        Err(failure) => {
            if let Some(sandbox) = sandbox {
                sandbox.retire();
            }
            return Err(failure);
        }
    };
    let moved = sandbox.and_then(|sandbox| {
        let moved = move_in(plan, &own, cgroups, descriptors, made_state, sandbox);
        let failed = |failure: &Failure| {
            note(&format!(
                "failed to create the container in a sandbox: {failure:?}"
            ));
        };
        moved.inspect_err(failed).ok()
    });
    // A container in a sandbox needs these files only when it starts.
    let written = if of_request {
        Ok(())
    } else {
        write_etc(plan, &own)
    };
    let result = match (written, moved) {
        (Ok(()), Some(container)) => Ok(container),
        // Retry without the sandbox, which may just have been killed. An error in the plan will
        // occur again.
        (Ok(()), None) => {
            let state = if of_request {
                Ok(())
            } else {
                renew_state(&own)
            };
            state.and_then(|()| make_at_once(plan, &own, cgroups, descriptors, made_state))
        }
        (Err(failure), moved) => {
            if let Some(container) = moved {
                abandon(&container);
            }
            Err(failure)
        }
    };
    if result.is_err() {
        let groups = cgroups.of(&own.group());
        let _ = groups.kill();
        let _ = groups.remove(CGROUP_PATIENCE);
        let _ = fs::remove_dir_all(&own.bundle);
        if made_state {
            let _ = fs::remove_dir_all(&own.state);
        }
    }
    result
}

/// Creates a container without a sandbox.
fn make_at_once(
    plan: &Plan,
    own: &ContainerPaths,
    cgroups: &mut CgroupHost,
    descriptors: &Rlimit,
    made_state: bool,
) -> Result<Container, Failure> {
    make_bundle(own)?;
    let mut record = record(plan, made_state);
    write_records(plan, own, &record, descriptors)?;
    let mut name = plan.group.clone();
    if plan.other.is_some() {
        name = Some(cgroups.name_of_inner(name.as_ref().unwrap_or(&plan.id)));
    }
    if let Some(group) = &name {
        fs::write(own.group_name(), group).map_err(step("write", &own.group_name()))?;
    }
    let name = name.as_ref().unwrap_or(&plan.id);
    let group = cgroups.create(name, &plan.limits, &plan.device_rules);
    let group = group.map_err(|error| match plan.group {
        // The user chose the cgroup path and must resolve the conflict.
        Some(_) => Failure::Start {
            message: chain(&error),
            exit_code: 128,
        },
        None => Failure::Step(chain(&error)),
    })?;
    let report =
        container::open_reader(&own.report_fifo()).map_err(step("open", &own.report_fifo()))?;
    let (output, outputs) = open_output(plan, own)?;
    let relay = if plan.process.terminal {
        Some(relay::start(own).map_err(step("relay the terminal of", &own.bundle))?)
    } else {
        None
    };
    let directory = match plan.other {
        Some(_) => group.open_keeper(),
        None => group.open_v2(),
    };
    let directory = directory.map_err(|error| Failure::Step(chain(&error)))?;
    // An external runtime creates the container's namespaces itself.
    let flags = match plan.other {
        Some(_) => u64::from(libc::CLONE_NEWNS.cast_unsigned()),
        None => plan.namespaces.clone_flags,
    };
    let directory = directory.as_ref().map(AsFd::as_fd);
    let cloned = match &plan.namespaces.pids_of {
        Some(path) if plan.other.is_none() => {
            // Opening the path must not block the supervisor.
            let open = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let namespace = rustix::fs::open(path, open, Mode::empty())
                .map_err(|errno| step("open", path)(errno.into()))?;
            clone_inside(namespace.as_fd(), flags, directory)?
        }
        _ => clone_child(flags, directory),
    };
    let cloned = cloned.map_err(|error| {
        Failure::Step(format!("failed to clone the container's process: {error}"))
    })?;
    let Cloned::Parent { pid, pidfd } = cloned else {
        match &plan.other {
            None => child::run(plan, own, &group, descriptors, relay),
            Some(other) => child::keep(child::KeeperSetup {
                plan,
                other,
                paths: own,
                cgroup: &group,
                group: name.into(),
                descriptors,
                relay,
            }),
        }
    };
    record.pid = pid;
    record.start_time = container::start_time(pid).unwrap_or(0);
    let made = CreatedProcess {
        record,
        group,
        pidfd,
        report,
    };
    Ok(container(own, made, output, outputs))
}

/// Turns a sandbox into a container. Until its bundle is renamed, it is still a sandbox and is cleaned up as one.
///
/// Its process works in parallel with the remaining steps. The container is ready only once the supervisor has read its
/// report.
fn move_in(
    plan: &Plan,
    own: &ContainerPaths,
    cgroups: &CgroupHost,
    descriptors: &Rlimit,
    made_state: bool,
    mut sandbox: Sandbox,
) -> Result<Container, Failure> {
    let mut record = record(plan, made_state);
    record.version = container::record_version(plan, true);
    record.pid = sandbox.pid;
    record.start_time = sandbox.start_time;
    let relay = plan.process.terminal.then(|| relay::start(&sandbox.paths));
    let moved = relay
        .transpose()
        .map_err(step("relay the terminal of", &sandbox.paths.bundle))
        .and_then(|relay| {
            let given = sandbox.give(plan, relay);
            given.map_err(step("send the container's plan to", &sandbox.paths.bundle))
        })
        .and_then(|()| write_records(plan, &sandbox.paths, &record, descriptors))
        .and_then(|()| {
            cgroups
                .limit(&sandbox.cgroup, &plan.limits)
                .map_err(|error| Failure::Step(chain(&error)))
        })
        .and_then(|()| {
            fs::rename(&sandbox.paths.bundle, &own.bundle).map_err(step("create", &own.bundle))
        });
    if let Err(failure) = moved {
        sandbox.retire();
        return Err(failure);
    }
    sandbox.paths = own.clone();
    match open_output(plan, own) {
        Ok((output, outputs)) => {
            let made = CreatedProcess {
                record,
                group: sandbox.cgroup,
                pidfd: sandbox.pidfd,
                report: sandbox.report,
            };
            Ok(container(own, made, output, outputs))
        }
        Err(failure) => {
            sandbox.retire();
            Err(failure)
        }
    }
}

/// Creates the container's state directory, from `data` if that was prepared. Returns whether the directory is new, and
/// whether the `/etc` files are already written.
fn make_state(
    plan: &Plan,
    own: &ContainerPaths,
    data: Option<SandboxData>,
) -> Result<(bool, bool), Failure> {
    if !plan.rootfs.layers_dir.is_dir() {
        let missing = io::Error::from(io::ErrorKind::NotFound);
        return Err(step("open layers directory", &plan.rootfs.layers_dir)(
            missing,
        ));
    }
    if data.is_some_and(|data| data.become_of(own)) {
        return Ok((true, false));
    }
    let made = match mkdir(&own.state, 0o710) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
        Err(error) => return Err(step("create", &own.state)(error)),
    };
    let filled = fill_state(plan, own, made);
    if filled.is_err() && made {
        let _ = fs::remove_dir_all(&own.state);
    }
    filled.map(|()| (made, true))
}

fn fill_state(plan: &Plan, own: &ContainerPaths, made: bool) -> Result<(), Failure> {
    if !made {
        remove_etc(own)?;
        renew_layer(own, plan.layer)?;
    }
    make_directories(own)?;
    write_etc(plan, own)
}

/// Removes the `/etc` files of an earlier start, which may have any size and mode.
fn remove_etc(own: &ContainerPaths) -> Result<(), Failure> {
    let files = ETC.map(|name| fs::remove_file(own.state.join(name)));
    for removed in files
        .into_iter()
        .chain([fs::remove_dir_all(own.legacy_etc())])
    {
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(step("remove the /etc files in", &own.state)(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Prepares an earlier container's writable layer for reuse. A volatile layer is never flushed to disk, so it is discarded
/// after a reboot, and the kernel refuses to mount one with its old work directory.
fn renew_layer(own: &ContainerPaths, layer: Layer) -> Result<(), Failure> {
    let of_this_boot =
        || fs::read_to_string(own.boot()).is_ok_and(|boot| boot == container::boot_id());
    let is_whole = layer == Layer::Kept || of_this_boot();
    let outdated = [Some(own.work()), (!is_whole).then(|| own.upper())];
    for directory in outdated.into_iter().flatten() {
        match fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(step("remove", &directory)(error));
            }
            _ => {}
        }
    }
    if layer == Layer::Kept {
        // The container's process checks that the layer is not mounted elsewhere.
        match mkdir(&own.trial(), 0o700) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(step("create", &own.trial())(error));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Runs `work` on the layer of a container that is not running and may not exist yet. On failure, any newly created
/// state is removed.
pub(crate) fn with_layer<T>(
    own: &ContainerPaths,
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let made = match mkdir(&own.state, 0o710) {
        Ok(()) => true,
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
        Err(error) => return Err(step("create", &own.state)(error)),
    };
    let done = renew_layer(own, Layer::Kept)
        .and_then(|()| make_directories(own))
        .and_then(|()| work());
    if made && done.is_err() {
        let _ = fs::remove_dir_all(&own.state);
    }
    done
}

/// Resets the data of a dead sandbox for a container that is created without one.
fn renew_state(own: &ContainerPaths) -> Result<(), Failure> {
    // Without this file, the layer's contents are discarded.
    fs::remove_file(own.boot()).map_err(step("remove", &own.boot()))?;
    renew_layer(own, Layer::Volatile)?;
    make_directories(own)
}

/// Creates the contents of a container's state directory.
fn make_directories(own: &ContainerPaths) -> Result<(), Failure> {
    for directory in [own.upper(), own.work()] {
        match mkdir(&directory, 0o755) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(step("create", &directory)(error));
            }
            _ => {}
        }
    }
    fs::write(own.boot(), container::boot_id()).map_err(step("write", &own.boot()))
}

/// Writes the container's `/etc` files, which may be mounted already. They are empty or missing, and are not truncated
/// because that would flush them to disk on close (`auto_da_alloc`, ext4(5)).
fn write_etc(plan: &Plan, own: &ContainerPaths) -> Result<(), Failure> {
    let etc = &plan.etc;
    for (name, content) in ETC
        .iter()
        .zip([&etc.hostname, &etc.hosts, &etc.resolv_conf])
    {
        let path = own.state.join(name);
        let file = fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path);
        file.and_then(|mut file| file.write_all(content))
            .map_err(step("write", &path))?;
    }
    Ok(())
}

/// The state directory that a sandbox prepares for its container. Removed on drop, unless a container has taken it.
pub(super) struct SandboxData(Option<ContainerPaths>);

impl SandboxData {
    pub(super) fn make(paths: &ContainerPaths) -> Result<Self, Failure> {
        mkdir(&paths.state, 0o710).map_err(step("create", &paths.state))?;
        let data = Self(Some(paths.clone()));
        make_directories(paths)?;
        for name in ETC {
            let path = paths.state.join(name);
            fs::write(&path, "").map_err(step("create", &path))?;
        }
        Ok(data)
    }

    /// Moves the directory to the container. Returns `false` if the container already has one.
    fn become_of(mut self, own: &ContainerPaths) -> bool {
        let rename = |data: &mut ContainerPaths| {
            renameat_with(CWD, &data.state, CWD, &own.state, RenameFlags::NOREPLACE).is_ok()
        };
        self.0.take_if(rename).is_some()
    }
}

impl Drop for SandboxData {
    fn drop(&mut self) {
        if let Some(paths) = &self.0 {
            let _ = fs::remove_dir_all(&paths.state);
        }
    }
}

/// Creates the directory of a container or sandbox, with the FIFOs of its process.
pub(super) fn make_bundle(own: &ContainerPaths) -> Result<(), Failure> {
    let parent = own.bundle.parent().filter(|parent| !parent.exists());
    if let Some(parent) = parent {
        // The exec root was emptied. Recreate it, so that the next supervisor finds new containers.
        super::make_private(parent).map_err(|error| Failure::Step(chain(&error)))?;
    }
    for directory in [&own.bundle, &own.rootfs()] {
        mkdir(directory, 0o700).map_err(step("create", directory))?;
    }
    let fifos = [
        own.fifo(Stream::Stdout),
        own.fifo(Stream::Stderr),
        own.input(),
        own.start_fifo(),
        own.report_fifo(),
    ];
    for path in &fifos {
        rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o600), 0)
            .map_err(|errno| step("create", path)(errno.into()))?;
    }
    Ok(())
}

fn record(plan: &Plan, made_state: bool) -> Record {
    Record {
        version: container::record_version(plan, false),
        id: plan.id.clone(),
        pid: 0,
        start_time: 0,
        boot_id: container::boot_id(),
        ready: false,
        made_state,
        started_at: None,
        exit: None,
        code: None,
        log: plan.log.clone(),
        terminal: plan.process.terminal,
        layer: plan.layer,
        // A keeper may be killed before its container.
        shares_pids: !plan.namespaces.owns(libc::CLONE_NEWPID) || plan.other.is_some(),
        kept: plan.other.is_some(),
        first: None,
    }
}

/// Saves the state that another supervisor needs to adopt the container.
fn write_records(
    plan: &Plan,
    place: &ContainerPaths,
    record: &Record,
    descriptors: &Rlimit,
) -> Result<(), Failure> {
    container::save(place, record).map_err(step("write", &place.record()))?;
    let confinement = Confinement {
        process: plan.process.clone(),
        seccomp: plan.seccomp.clone(),
        descriptors: descriptors.clone(),
    };
    let confinement = serde_json::to_vec(&confinement).expect("plain data always becomes JSON");
    fs::write(place.confinement(), confinement).map_err(step("write", &place.confinement()))
}

type Outputs = [Option<OwnedFd>; 2];

fn open_output(plan: &Plan, own: &ContainerPaths) -> Result<(Output, Outputs), Failure> {
    let output = Output::open(&plan.id, own, &plan.log).map_err(step("open log", &own.log()))?;
    let outputs = container::open_outputs(own).map_err(step("open", &own.bundle))?;
    Ok((output, outputs))
}

/// The first process of a container, with its record and handles.
struct CreatedProcess {
    record: Record,
    group: Cgroup,
    pidfd: OwnedFd,
    report: OwnedFd,
}

fn container(
    own: &ContainerPaths,
    made: CreatedProcess,
    output: Output,
    outputs: Outputs,
) -> Container {
    let container = Container::new(
        own.clone(),
        made.record,
        made.group,
        output,
        Stage::Creating,
    );
    Container {
        pidfd: Some(made.pidfd),
        fifos: outputs,
        report: Some(made.report),
        ..container
    }
}

/// Kills a newly created container, waits for its process and removes its resources.
pub(super) fn abandon(container: &Container) {
    if let Some(pidfd) = &container.pidfd {
        let _ = pidfd_send_signal(pidfd, Signal::KILL);
        let _ = waitid(WaitId::PidFd(pidfd.as_fd()), WaitIdOptions::EXITED);
    }
    for error in remove(&container.paths, &container.cgroup) {
        note(&error);
    }
    if container.record.made_state {
        let _ = fs::remove_dir_all(&container.paths.state);
    }
}

/// Removes the bundle and the cgroups of a container whose processes have exited. Continues after
/// errors.
pub(super) fn remove(paths: &ContainerPaths, cgroup: &Cgroup) -> Vec<String> {
    let mut errors = Vec::new();
    if let Err(error) = cgroup.remove_with_keeper(CGROUP_PATIENCE) {
        errors.push(chain(&error));
    }
    match fs::remove_dir_all(&paths.bundle) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            errors.push(format!(
                "failed to remove {}: {error}",
                paths.bundle.display()
            ));
        }
        _ => {}
    }
    errors
}

fn mkdir(path: &Path, mode: u32) -> io::Result<()> {
    fs::DirBuilder::new().mode(mode).create(path)
}

fn step(what: &str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::Step(format!("failed to {what} {}: {error}", path.display()))
}

/// Formats an error with its causes, for a reply.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
