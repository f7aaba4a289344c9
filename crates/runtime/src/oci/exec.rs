//! Runs an additional process in a container.

use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use oci_spec::runtime::Process;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::error::{BundleError, Context};
use super::parent::{self, Console, ConsoleSockets, NamespaceGuard, SpawnedProcess, told};
use super::record::{BundleStatus, Containers, Record};
use crate::child::{BundleExecSetup, join};
use crate::plan::BundleProcess;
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
        let (place, record) = self.find(id)?;
        let refused = |text: &str| Err(BundleError::State(text.to_owned()));
        match record.status(&place) {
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
        let mut process = BundleProcess::new(&options.process)?;
        let kept = parent::keep(options.preserve_fds, &mut process)?;
        let way = ConsoleSockets::open(&options.console, process.plan.terminal)?;
        if !process.plan.terminal && !record.own_users {
            parent::hand_over_streams(process.plan.uid);
        }
        let (mut socket, made) = clone_process(&record, &process, way, kept)?;
        let (terminal, made) = made;
        parent::hear(&mut socket)?;
        parent::set_limits(made.pid, &process)?;
        let terminal = terminal.terminal()?;
        if let Some(file) = &options.pid_file {
            parent::write_pid(file, made.pid)?;
        }
        parent::answer(&mut socket)?;
        let mut text = Vec::new();
        socket
            .read_to_end(&mut text)
            .context(|| "wait for the program".to_owned())?;
        if !text.is_empty() {
            return Err(BundleError::Process(told(&text)));
        }
        Ok(SpawnedProcess { terminal, ..made })
    }
}

fn clone_process(
    record: &Record,
    plan: &BundleProcess,
    mut way: ConsoleSockets,
    kept: u32,
) -> Result<(File, (ConsoleSockets, SpawnedProcess)), BundleError> {
    let first = record.process.ok_or(BundleError::Missing)?;
    let number = i32::try_from(first.pid).ok().and_then(Pid::from_raw);
    let number = number.ok_or(BundleError::Missing)?;
    let container = pidfd_open(number, PidfdFlags::empty())
        .context(|| "open the container's process".to_owned())?;
    if !first.is_alive() {
        let text = "cannot exec in a stopped container";
        return Err(BundleError::State(text.to_owned()));
    }
    let (_, group) = record.groups()?;
    let group = group.of_process(first.pid);
    let directory = group.open_v2()?;
    // The container's processes can see the child immediately, and its memory is a copy of ours.
    process::set_not_dumpable().context(|| "make the runtime non-dumpable".to_owned())?;
    let (own, other) = UnixStream::pair().context(|| "create a socket".to_owned())?;
    let visit = NamespaceGuard::pids_of(container.as_fd())?;
    let cloned = clone_child(0, directory.as_ref().map(AsFd::as_fd));
    if matches!(cloned, Ok(Cloned::Child)) {
        join(BundleExecSetup {
            process: plan,
            seccomp: record.seccomp.as_ref(),
            container,
            other_users: record.own_users,
            cgroup: &group,
            maker: other.into(),
            console: way.console.take(),
            kept,
        })
    }
    visit.end()?;
    way.console = None;
    match cloned.context(|| "clone the process".to_owned())? {
        Cloned::Parent { pid, pidfd } => {
            let made = SpawnedProcess {
                pid,
                pidfd,
                terminal: None,
                warnings: Vec::new(),
            };
            Ok((File::from(OwnedFd::from(own)), (way, made)))
        }
        Cloned::Child => unreachable!("the child has become the process"),
    }
}
