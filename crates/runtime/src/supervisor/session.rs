//! Sessions: processes that users start in running containers, with streams of their own.
//!
//! The supervisor creates the process and passes its streams to the daemon, so their data bypasses the supervisor. The
//! process runs in the container's cgroups, and its background processes live until the container exits. Its record lets
//! the next supervisor adopt it. Its exit code is kept for a while after it exits.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Instant;

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use shoal_fs::Durability;

use super::container::{Container, Stage, UNKNOWN_CODE, Waiter};
use super::log::note;
use super::spawn::{Report, clone_inside, confinement, failed};
use crate::child::{self, ExecSetup, Streams};
use crate::paths::ContainerPaths;
use crate::plan::SessionPlan;
use crate::process_info;
use crate::protocol::{Failure, SessionId};
use crate::sys::process::Cloned;

/// The descriptor that an event came from.
#[derive(Clone, Copy)]
pub(super) enum EventSource {
    Process,
    Report,
}

/// The state that the next supervisor needs to adopt a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) session: SessionId,
    /// The command is running, and the client has been notified.
    pub(super) started: bool,
    pub(super) code: Option<i32>,
}

pub(super) struct Session {
    paths: ContainerPaths,
    pub(super) record: Record,
    /// `None` once the process has been reaped.
    pub(super) pidfd: Option<OwnedFd>,
    pub(super) is_child: bool,
    /// The pending request and the client's ends of the streams, until the command runs.
    pub(super) starting: Option<(Waiter, Vec<OwnedFd>)>,
    pub(super) report: Option<Report>,
    pub(super) waiting: Vec<Waiter>,
    pub(super) ended: Option<Instant>,
}

impl Session {
    /// Replaces the record atomically, because the supervisor may be killed during the write.
    pub(super) fn save(&self) -> io::Result<()> {
        let path = self.paths.session(self.record.session.pid);
        // The next supervisor must not read this file as a second record of the session.
        let temporary = self.paths.bundle.join("new-session");
        let json = serde_json::to_vec(&self.record)?;
        shoal_fs::replace_via(&path, &temporary, 0o600, &json, Durability::Volatile)
    }

    pub(super) fn save_or_log(&self) {
        if let Err(error) = self.save() {
            note(&format!(
                "failed to save the record of an exec process: {error}"
            ));
        }
    }

    /// Removes the record once the client has the exit code.
    pub(super) fn remove_record(&self) {
        // On failure, the record is removed with its container.
        let _ = fs::remove_file(self.paths.session(self.record.session.pid));
    }

    pub(super) fn kill(&self) {
        if let Some(pidfd) = &self.pidfd {
            let _ = pidfd_send_signal(pidfd, Signal::KILL);
        }
    }
}

pub(super) fn recorded(container: &Container) -> Vec<Session> {
    let entries = fs::read_dir(&container.paths.bundle).into_iter().flatten();
    let records = entries.flatten().filter_map(|entry| {
        let name = entry.file_name();
        let is_record = name.to_str()?.starts_with(ContainerPaths::SESSION_PREFIX);
        let text = is_record.then(|| fs::read(entry.path()).ok())??;
        serde_json::from_slice::<Record>(&text).ok()
    });
    let session = |mut record: Record| {
        let SessionId { pid, start_time } = record.session;
        let boot = &container.record.boot_id;
        let pidfd = process_info::process_of(pid, start_time, boot)
            .ok()
            .flatten();
        if pidfd.is_none() {
            // It exited while no supervisor ran.
            record.code.get_or_insert(UNKNOWN_CODE);
        }
        let session = Session {
            paths: container.paths.clone(),
            ended: record.code.map(|_| Instant::now()),
            is_child: process_info::parent(pid) == Some(std::process::id()),
            pidfd,
            record,
            starting: None,
            report: None,
            waiting: Vec::new(),
        };
        if !session.record.started {
            // The client's request failed, so the process must not keep running.
            session.kill();
        }
        session
    };
    records.map(session).collect()
}

/// Creates the process, which waits for a byte on its report socket.
pub(super) fn make(
    waiter: Waiter,
    container: &Container,
    plan: &SessionPlan,
) -> Result<Session, Failure> {
    if container.stage != Stage::Running {
        return Err(Failure::state("the container is not running"));
    }
    let first = container.first_process()?;
    if container.paused {
        return Err(Failure::state("the container is paused"));
    }
    let confinement = confinement(&container.paths)?;
    let mut process = confinement.process_of(&plan.exec);
    if plan.privileged {
        let all = rustix::thread::capabilities(None).map_err(io::Error::from);
        let all = all.map_err(|error| failed("read the supervisor's capabilities", error))?;
        process.capabilities.grant(all.permitted.bits());
    }
    let (streams, theirs) = streams(plan)?;
    let (report, their_report) = Report::pair()?;
    let directory = container.cgroup.open_v2()?;
    let mut cloned = clone_inside(first.as_fd(), 0, directory.as_ref().map(AsFd::as_fd))?;
    // The container has created child cgroups, as systemd does, so its own cgroup cannot contain processes.
    if matches!(&cloned, Err(error) if error.raw_os_error() == Some(libc::EBUSY)) {
        let group = container
            .cgroup
            .of_process(container.record.first_process().0);
        let directory = group.open_v2()?;
        cloned = clone_inside(first.as_fd(), 0, directory.as_ref().map(AsFd::as_fd))?;
    }
    match cloned.map_err(|error| failed("clone the process", error))? {
        Cloned::Child => child::enter(ExecSetup {
            confinement: &confinement,
            process: &process,
            container: &first,
            cgroup: &container.cgroup,
            streams: theirs,
            report: their_report,
        }),
        Cloned::Parent { pid, pidfd } => {
            let start_time = process_info::start_time(pid).unwrap_or(0);
            Ok(Session {
                paths: container.paths.clone(),
                record: Record {
                    session: SessionId { pid, start_time },
                    started: false,
                    code: None,
                },
                pidfd: Some(pidfd),
                is_child: true,
                starting: Some((waiter, streams)),
                report: Some(report),
                waiting: Vec::new(),
                ended: None,
            })
        }
    }
}

/// Creates the requested streams, and returns the daemon's ends and the process's ends.
fn streams(plan: &SessionPlan) -> Result<(Vec<OwnedFd>, Streams), Failure> {
    if plan.terminal {
        // The master side arrives with the report.
        return Ok((Vec::new(), Streams::Terminal(plan.size)));
    }
    let (mut ours, mut theirs) = (Vec::new(), [None, None, None]);
    for (index, wanted) in plan.streams.into_iter().enumerate() {
        if !wanted {
            continue;
        }
        let (reader, writer) =
            pipe_with(PipeFlags::CLOEXEC).map_err(|errno| failed("create a pipe", errno))?;
        let is_input = index == 0;
        let (own, other) = if is_input {
            (writer, reader)
        } else {
            (reader, writer)
        };
        ours.push(own);
        theirs[index] = Some(other);
    }
    Ok((ours, Streams::Pipes(theirs)))
}
