//! Runs an additional process in a container.

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use oci_spec::runtime::Process;

use super::error::{BundleError, Context};
use super::lifecycle::open_process;
use super::parent::{
    self, Console, ConsoleSockets, NamespaceGuard, SpawnedProcess, failure_message,
};
use super::record::{BundleStatus, Containers, Record};
use crate::child::{BundleExecSetup, join};
use crate::plan::ProcessPlan;
use crate::sys::process::{self, Cloned, clone_child};

/// The options for running an additional process.
#[derive(Clone, Debug)]
pub struct ExecOptions {
    /// The process to run. [`Containers::process`] returns the container's as a template.
    pub process: Process,
    /// The receiver of its terminal, if it has one.
    pub console: Console,
    /// The file that receives its PID.
    pub pid_file: Option<PathBuf>,
    /// How many descriptors after the standard ones, and after those of systemd, the program keeps.
    pub preserve_fds: u32,
    /// Start it even in a paused container, where it is frozen with the other processes.
    pub ignore_paused: bool,
}

impl Containers {
    /// Starts a process in a container, and waits until its program runs.
    pub fn exec(&self, id: &str, options: &ExecOptions) -> Result<SpawnedProcess, BundleError> {
        let (state_dir, record) = self.find(id)?;
        let refused = |text: &str| Err(BundleError::State(text.to_owned()));
        match record.status(&state_dir) {
            BundleStatus::Stopped => return refused("cannot exec in a stopped container"),
            BundleStatus::Creating => {
                return refused("cannot exec in a container that is being created");
            }
            BundleStatus::Paused if !options.ignore_paused => {
                return refused(
                    "cannot exec in a paused container (use --ignore-paused to override)",
                );
            }
            _ => {}
        }
        let mut process = ProcessPlan::of_bundle(&options.process)?;
        let kept = parent::keep(options.preserve_fds, &mut process)?;
        let mut sockets = ConsoleSockets::open(&options.console, process.terminal)?;
        if !process.terminal && !record.own_users {
            parent::hand_over_streams(process.uid);
        }
        let (mut socket, made) = clone_process(&record, &process, &mut sockets, kept)?;
        parent::read_ready(&mut socket)?;
        parent::set_limits(made.pid, &process)?;
        let terminal = sockets.terminal()?;
        if let Some(file) = &options.pid_file {
            parent::write_pid(file, made.pid)?;
        }
        parent::answer(&mut socket)?;
        let mut text = Vec::new();
        socket
            .read_to_end(&mut text)
            .context("wait for the program")?;
        if !text.is_empty() {
            return Err(BundleError::Process(failure_message(&text)));
        }
        Ok(SpawnedProcess { terminal, ..made })
    }
}

fn clone_process(
    record: &Record,
    plan: &ProcessPlan,
    sockets: &mut ConsoleSockets,
    kept: u32,
) -> Result<(File, SpawnedProcess), BundleError> {
    let first = record.process.ok_or(BundleError::Missing)?;
    let container = open_process(first.pid)?;
    if !first.is_alive() {
        let text = "cannot exec in a stopped container";
        return Err(BundleError::State(text.to_owned()));
    }
    let (_, group) = record.groups()?;
    let group = group.of_process(first.pid);
    let directory = group.open_v2()?;
    // The container's processes can see the child immediately, and its memory is a copy of ours.
    process::set_not_dumpable().context("make the runtime non-dumpable")?;
    let (own, other) = UnixStream::pair().context("create a socket")?;
    let guard = NamespaceGuard::pids_of(container.as_fd())?;
    let cloned = clone_child(0, directory.as_ref().map(AsFd::as_fd));
    if matches!(cloned, Ok(Cloned::Child)) {
        join(BundleExecSetup {
            process: plan,
            seccomp: record.seccomp.as_ref(),
            container,
            other_users: record.own_users,
            cgroup: &group,
            parent: other.into(),
            console: sockets.console.take(),
            kept,
        })
    }
    guard.end()?;
    sockets.console = None;
    let cloned = cloned.context("clone the process")?;
    Ok((OwnedFd::from(own).into(), SpawnedProcess::new(cloned)))
}
