//! Creates a container's directories, cgroups and process, and removes them.

use std::fs;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use super::container::{self, Container, Record, Stage};
use super::directories::{
    self, CGROUP_TIMEOUT, fill_state, make_bundle, make_state, renew_state, step, write_etc,
};
use super::journal::Output;
use super::log::note;
use super::sandbox::Sandbox;
use super::spawn::{clone_inside, failed};
use super::{adopt, relay, remap};
use crate::cgroup::{CgroupError, CgroupHost};
use crate::child::{Gate, UserNamespace};
use crate::errors::chain;
use crate::paths::{ContainerPaths, Paths};
use crate::plan::{Confinement, Plan, Rlimit};
use crate::protocol::Failure;
use crate::sys::process::{self, Cloned, clone_child};
use crate::{child, process_info};

/// Creates the directories, cgroups and process, or takes them from the sandbox. On failure, removes everything
/// that was created, including the sandbox.
pub(super) fn make(
    plan: &Plan,
    paths: &Paths,
    cgroups: &mut CgroupHost,
    descriptors: &Rlimit,
    mut sandbox: Option<Sandbox>,
) -> Result<Container, Failure> {
    let own = paths.container(&plan.id);
    // This id is unknown, so an existing bundle is a leftover or could not be adopted.
    if own.bundle.exists() {
        adopt::discard(&plan.id, paths, cgroups);
    }
    let data = sandbox.as_mut().and_then(|sandbox| sandbox.data.take());
    let (made_state, is_prepared) =
        make_state(plan, &own, data).inspect_err(|_| sandbox.iter().for_each(Sandbox::destroy))?;

    let fill = || fill_state(plan, &own, made_state);
    let create = || {
        let Some(sandbox) = sandbox else {
            return create_directly(plan, &own, cgroups, descriptors, made_state, &fill);
        };
        if !is_prepared {
            fill().inspect_err(|_| sandbox.destroy())?;
        }
        match create_in_sandbox(plan, &own, cgroups, descriptors, made_state, sandbox) {
            Ok(container) => {
                // A container in a sandbox needs these files only when it starts.
                if is_prepared {
                    write_etc(plan, &own).inspect_err(|_| abandon(&container))?;
                }
                Ok(container)
            }
            // Retry without the sandbox, which may just have been killed. An error in the plan will
            // occur again.
            Err(failure) => {
                note(&format!(
                    "failed to create the container in a sandbox: {failure:?}"
                ));
                if is_prepared {
                    write_etc(plan, &own)?;
                    renew_state(&own)?;
                }
                create_directly(plan, &own, cgroups, descriptors, made_state, &|| Ok(()))
            }
        }
    };

    let result = create();
    if result.is_err() {
        let groups = cgroups.of(&own.group());
        let _ = groups.kill();
        let _ = groups.remove_with_keeper(CGROUP_TIMEOUT);
        let _ = fs::remove_dir_all(&own.bundle);
        if made_state {
            let _ = crate::remove_tree(&own.state);
        }
    }
    result
}

/// Creates a container without a sandbox. The v1 cgroups are created while its process starts up,
/// and `fill` completes the state directory while the process joins them.
fn create_directly(
    plan: &Plan,
    own: &ContainerPaths,
    cgroups: &mut CgroupHost,
    descriptors: &Rlimit,
    made_state: bool,
    fill: &dyn Fn() -> Result<(), Failure>,
) -> Result<Container, Failure> {
    make_bundle(own)?;
    let mut record = record(plan, made_state);
    write_record(own, &record)?;

    let mut name = plan.group.clone();
    if plan.other.is_some() {
        name = Some(cgroups.name_of_inner(name.as_ref().unwrap_or(&plan.id)));
    }
    if let Some(group) = &name {
        fs::write(own.group_name(), group).map_err(step("write", &own.group_name()))?;
    }
    let name = name.as_ref().unwrap_or(&plan.id);
    let refused = |error: CgroupError| match plan.group {
        // The user chose the cgroup path and must resolve the conflict.
        Some(_) => Failure::Start {
            message: chain(&error),
            exit_code: 128,
        },
        None => error.into(),
    };
    let partial = cgroups.make_v2(name, &plan.device_rules).map_err(refused)?;
    let report =
        container::open_reader(&own.report_fifo()).map_err(step("open", &own.report_fifo()))?;
    let relay = if plan.process.terminal {
        Some(relay::start(own).map_err(step("start the terminal relay in", &own.bundle))?)
    } else {
        None
    };
    let directory = match plan.other {
        Some(_) => partial.all.open_keeper()?,
        None => partial.all.open_v2()?,
    };

    let gate = Gate::new().map_err(|error| failed("create a pipe", error))?;
    let (cloned, users) = clone_process(plan, directory.as_ref().map(AsFd::as_fd))?;
    let Cloned::Parent { pid, pidfd } = cloned else {
        let gate = gate.in_child();
        let Some(other) = &plan.other else {
            child::run(plan, own, partial.all, descriptors, relay, users, gate)
        };
        let group = gate.await_cgroups(partial.all);
        gate.await_files();
        child::keep(child::KeeperSetup {
            plan,
            other,
            paths: own,
            cgroup: &group,
            group: name.into(),
            descriptors,
            relay,
        })
    };

    let open_gate = || {
        gate.open()
            .map_err(|error| failed("write to a pipe", error))
    };
    let finish = || -> Result<_, Failure> {
        let needed = plan.limits.extra_controllers();
        let group = cgroups.make_v1(partial, needed).map_err(refused)?;
        cgroups.limit(&group, &plan.limits).map_err(refused)?;
        open_gate()?;

        fill()?;
        if !record.kept {
            open_gate()?;
        }
        write_confinement(plan, own, descriptors)?;
        let output = open_output(plan, own)?;
        // A keeper starts last, because killing it would leave the external runtime's state behind.
        if record.kept {
            open_gate()?;
        }
        Ok((group, output))
    };
    let (group, (output, fifos)) =
        finish().inspect_err(|_| process::kill_and_reap(pidfd.as_fd()))?;

    record.pid = pid;
    record.start_time = process_info::start_time(pid).unwrap_or(0);
    Ok(Container {
        pidfd: Some(pidfd),
        fifos,
        report: Some(report),
        ..Container::new(own.clone(), record, group, output, Stage::Creating)
    })
}

/// Clones the container's first process, or its keeper, into the v2 cgroup `directory`.
fn clone_process(
    plan: &Plan,
    directory: Option<BorrowedFd<'_>>,
) -> Result<(Cloned, Option<UserNamespace>), Failure> {
    remap::clone_with(&plan.namespaces, &|flags| {
        let cloned = match &plan.namespaces.pids_of {
            // An external runtime creates the container's namespaces itself.
            _ if plan.other.is_some() => {
                clone_child(libc::CLONE_NEWNS.cast_unsigned().into(), directory)
            }
            Some(path) => {
                // Opening the path must not block the supervisor.
                let namespace = container::open_reader(path).map_err(step("open", path))?;
                clone_inside(namespace.as_fd(), flags, directory)?
            }
            None => clone_child(flags, directory),
        };
        cloned.map_err(|error| failed("clone the container's process", error))
    })
}

/// Turns a sandbox into a container. Until its bundle is renamed, it is still a sandbox and is cleaned up as one.
///
/// Its process works in parallel with the remaining steps. The container is ready only once the supervisor has read its
/// report.
fn create_in_sandbox(
    plan: &Plan,
    own: &ContainerPaths,
    cgroups: &CgroupHost,
    descriptors: &Rlimit,
    made_state: bool,
    mut sandbox: Sandbox,
) -> Result<Container, Failure> {
    let mut record = record(plan, made_state);
    record.pid = sandbox.pid;
    record.start_time = sandbox.start_time;
    let relay = plan.process.terminal.then(|| relay::start(&sandbox.paths));
    let moved = relay
        .transpose()
        .map_err(step("start the terminal relay in", &sandbox.paths.bundle))
        .and_then(|relay| {
            let given = sandbox.give(plan, relay);
            given.map_err(step("send the container's plan to", &sandbox.paths.bundle))
        })
        .and_then(|()| write_record(&sandbox.paths, &record))
        .and_then(|()| write_confinement(plan, &sandbox.paths, descriptors))
        .and_then(|()| {
            cgroups
                .limit(&sandbox.cgroup, &plan.limits)
                .map_err(Failure::from)
        })
        .and_then(|()| {
            fs::rename(&sandbox.paths.bundle, &own.bundle).map_err(step("create", &own.bundle))
        });
    moved.inspect_err(|_| sandbox.destroy())?;
    sandbox.paths = own.clone();
    let (output, fifos) = open_output(plan, own).inspect_err(|_| sandbox.destroy())?;
    Ok(Container {
        pidfd: Some(sandbox.pidfd),
        fifos,
        report: Some(sandbox.report),
        ..Container::new(own.clone(), record, sandbox.cgroup, output, Stage::Creating)
    })
}

fn record(plan: &Plan, made_state: bool) -> Record {
    Record {
        version: container::RECORD_VERSION,
        id: plan.id.clone(),
        boot_id: process_info::boot_id(),
        made_state,
        log: plan.log.clone(),
        terminal: plan.process.terminal,
        layer: plan.layer,
        // A keeper may be killed before its container.
        shares_pids: !plan.namespaces.owns(libc::CLONE_NEWPID) || plan.other.is_some(),
        kept: plan.other.is_some(),
        ..Record::default()
    }
}

/// Saves the state that another supervisor needs to adopt the container.
fn write_record(paths: &ContainerPaths, record: &Record) -> Result<(), Failure> {
    container::save(paths, record).map_err(step("write", &paths.record()))
}

/// Saves the settings that exec processes inherit.
fn write_confinement(
    plan: &Plan,
    paths: &ContainerPaths,
    descriptors: &Rlimit,
) -> Result<(), Failure> {
    let confinement = Confinement {
        process: plan.process.clone(),
        seccomp: plan.seccomp.clone(),
        descriptors: descriptors.clone(),
        remap: plan.namespaces.remap.clone(),
    };
    let confinement = serde_json::to_vec(&confinement).expect("plain data always becomes JSON");
    fs::write(paths.confinement(), confinement).map_err(step("write", &paths.confinement()))
}

fn open_output(
    plan: &Plan,
    own: &ContainerPaths,
) -> Result<(Output, [Option<OwnedFd>; 2]), Failure> {
    let output =
        Output::open(&plan.id, own, &plan.log).map_err(step("open the log", &own.log()))?;
    let outputs = container::open_outputs(own).map_err(step("open", &own.bundle))?;
    Ok((output, outputs))
}

/// Kills a newly created container, waits for its process and removes its resources.
pub(super) fn abandon(container: &Container) {
    if let Some(pidfd) = &container.pidfd {
        process::kill_and_reap(pidfd.as_fd());
    }
    remove(container);
}

/// Removes the resources of a container whose creation failed, and logs any errors.
pub(super) fn remove(container: &Container) {
    for error in directories::remove(&container.paths, &container.cgroup) {
        note(&error);
    }
    if container.record.made_state {
        let _ = crate::remove_tree(&container.paths.state);
    }
}
