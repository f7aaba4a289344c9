//! Sessions: processes that users start in running containers, with streams of their own.
//!
//! The supervisor creates the process and passes its streams to the daemon, so their data bypasses the supervisor. The
//! process runs in the container's cgroups, and its background processes live until the container exits. Its record lets
//! the next supervisor adopt it. Its exit code is kept for a while after it exits.

use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::event::epoll;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use super::container::{Container, Stage, UNKNOWN_CODE, Waiter};
use super::log::note;
use super::server::{Server, Source};
use super::spawn::{Report, clone_inside, confinement, failed};
use crate::child::{self, ExecSetup, Streams};
use crate::paths::ContainerPaths;
use crate::plan::SessionPlan;
use crate::process_info::{self, code_of_wait_status, status_of_other};
use crate::protocol::{Failure, Reply, SessionId};
use crate::sys::process::{self, Cloned};

/// How long an exit code is kept.
const RETENTION: Duration = Duration::from_mins(1);

/// The descriptor that an event came from.
#[derive(Clone, Copy)]
pub(super) enum EventSource {
    Process,
    Report,
}

/// The state that the next supervisor needs to adopt a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    session: SessionId,
    /// The command is running, and the client has been notified.
    started: bool,
    code: Option<i32>,
}

pub(super) struct Session {
    paths: ContainerPaths,
    record: Record,
    /// `None` once the process has been reaped.
    pidfd: Option<OwnedFd>,
    is_child: bool,
    /// The pending request and the client's ends of the streams, until the command runs.
    starting: Option<(Waiter, Vec<OwnedFd>)>,
    report: Option<Report>,
    waiting: Vec<Waiter>,
    ended: Option<Instant>,
}

impl Session {
    fn save(&self) -> io::Result<()> {
        let text = serde_json::to_vec(&self.record)?;
        fs::write(self.paths.session(self.record.session.pid), text)
    }

    fn save_or_log(&self) {
        if let Err(error) = self.save() {
            note(&format!(
                "failed to save the record of an exec process: {error}"
            ));
        }
    }

    /// Removes the record once the client has the exit code.
    fn remove_record(&self) {
        // On failure, the record is removed with its container.
        let _ = fs::remove_file(self.paths.session(self.record.session.pid));
    }

    fn kill(&self) {
        if let Some(pidfd) = &self.pidfd {
            let _ = pidfd_send_signal(pidfd, Signal::KILL);
        }
    }
}

impl Server {
    /// Starts a process in a running container. The reply is sent once its command runs.
    pub(super) fn start_session(
        &mut self,
        waiter: Waiter,
        id: &str,
        plan: &SessionPlan,
    ) -> Result<(), Failure> {
        let owner = self.key(id)?;
        if self.upgrade.is_some() {
            return Err(Failure::Interrupted);
        }
        self.forget_sessions();
        let container = self.containers.get_mut(&owner).ok_or(Failure::NotFound)?;
        container.refresh_groups(&self.cgroups);
        let mut session = make(waiter, container, plan)?;
        let key = self.next_key;
        self.next_key += 1;
        let begun = self
            .watch_session(key, &session)
            .and_then(|()| session.save())
            // The process waits for this byte, so that it never runs without a record.
            .and_then(|()| match &session.report {
                Some(report) => Ok(rustix::io::write(&report.socket, &[1]).map(drop)?),
                None => Ok(()),
            });
        if let Err(error) = begun {
            if let Some(pidfd) = session.pidfd.take() {
                process::kill_and_reap(pidfd.as_fd());
            }
            session.remove_record();
            return Err(failed("watch the process", error));
        }
        self.sessions.insert(key, session);
        Ok(())
    }

    fn watch_session(&self, key: u64, session: &Session) -> io::Result<()> {
        let add = |fd: &OwnedFd, part| Source::Session(key, part).watch(&self.epoll, fd);
        if let Some(pidfd) = &session.pidfd {
            add(pidfd, EventSource::Process)?;
        }
        if let Some(report) = &session.report {
            add(&report.socket, EventSource::Report)?;
        }
        Ok(())
    }

    pub(super) fn session_ready(&mut self, key: u64, part: EventSource) {
        match part {
            EventSource::Report => self.session_reports(key),
            EventSource::Process => self.session_ended(key),
        }
    }

    /// Replies to the start request once the command runs. A failure is reported when the process exits.
    fn session_reports(&mut self, key: u64) {
        let Some(session) = self.sessions.get_mut(&key) else {
            return;
        };
        if session.report.as_mut().is_none_or(Report::read) {
            return;
        }
        let Some(report) = session.report.take() else {
            return;
        };
        let _ = epoll::delete(&self.epoll, &report.socket);
        // A pending upgrade has killed the process, before or after it executed its command.
        if self.upgrade.is_some() || report.failure().is_some() {
            session.report = Some(report);
            return;
        }
        let Some((waiter, mut streams)) = session.starting.take() else {
            return;
        };
        streams.extend(report.fds);
        let reply = Reply::Running(session.record.session);
        self.reply(waiter, &reply, streams);
        let Some(session) = self.sessions.get_mut(&key) else {
            return;
        };
        // Saved only after the reply, because the next supervisor kills sessions that no client
        // knows about.
        session.record.started = true;
        session.save_or_log();
    }

    fn session_ended(&mut self, key: u64) {
        let Some(session) = self.sessions.get_mut(&key) else {
            return;
        };
        let Some(pidfd) = &session.pidfd else {
            return;
        };
        let code = if session.is_child {
            match process::wait(pidfd.as_fd()) {
                Ok(None) => return,
                Ok(Some(code)) => code,
                Err(error) => {
                    note(&format!("failed to wait for an exec process: {error}"));
                    UNKNOWN_CODE
                }
            }
        } else {
            let SessionId { pid, start_time } = session.record.session;
            status_of_other(pid, start_time, pidfd).map_or(UNKNOWN_CODE, code_of_wait_status)
        };
        let _ = epoll::delete(&self.epoll, pidfd);
        session.pidfd = None;
        // It may have both started and exited since the last event.
        self.session_reports(key);
        let Some(session) = self.sessions.get_mut(&key) else {
            return;
        };
        let failure = session.report.take().and_then(|report| report.failure());
        if let Some((waiter, _)) = session.starting.take() {
            let reply = Reply::Failed(failure.unwrap_or(Failure::Interrupted));
            session.remove_record();
            self.sessions.remove(&key);
            return self.reply(waiter, &reply, Vec::new());
        }
        session.record.code = Some(code);
        session.ended = Some(Instant::now());
        let waiting = std::mem::take(&mut session.waiting);
        if waiting.is_empty() {
            session.save_or_log();
        } else {
            session.remove_record();
        }
        self.reply_all(waiting, &Reply::Ended(code));
    }

    /// Returns the saved exit code of a process, or registers a request to be answered when it exits.
    pub(super) fn wait_for_session(
        &mut self,
        waiter: Waiter,
        wanted: SessionId,
    ) -> Result<Option<Reply>, Failure> {
        let mut sessions = self.sessions.values_mut();
        let session = sessions.find(|session| session.record.session == wanted);
        let session = session.ok_or(Failure::NotFound)?;
        match session.record.code {
            Some(_) => session.remove_record(),
            None => session.waiting.push(waiter),
        }
        Ok(session.record.code.map(Reply::Ended))
    }

    /// Drops the requests of a closed connection, and kills the sessions that it was still
    /// starting.
    pub(super) fn leave_sessions(&mut self, connection: u64) {
        for session in self.sessions.values_mut() {
            session.waiting.retain(|waiter| waiter.0 != connection);
            let starting = session.starting.as_ref();
            if starting.is_some_and(|(waiter, _)| waiter.0 == connection) {
                session.kill();
            }
        }
    }

    /// Whether an upgrade now would lose track of a session.
    pub(super) fn is_starting_sessions(&self) -> bool {
        let mut sessions = self.sessions.values();
        sessions.any(|session| {
            session.starting.is_some() || session.pidfd.is_some() && !self.successor_adopts_sessions
        })
    }

    /// Kills the sessions that would delay an upgrade, such as a process that never executes its command.
    pub(super) fn kill_sessions_for(&self, adopts_sessions: bool) {
        let sessions = self.sessions.values();
        sessions
            .filter(|session| session.starting.is_some() || !adopts_sessions)
            .for_each(Session::kill);
    }

    fn forget_sessions(&mut self) {
        self.sessions.retain(|_, session| {
            let old = session.ended.is_some_and(|at| at.elapsed() > RETENTION);
            if old {
                session.remove_record();
            }
            !old
        });
    }

    /// Adopts the sessions of an adopted container.
    pub(super) fn adopt_sessions(&mut self, owner: u64) {
        let Some(container) = self.containers.get(&owner) else {
            return;
        };
        for session in recorded(container) {
            let key = self.next_key;
            self.next_key += 1;
            if let Err(error) = self.watch_session(key, &session) {
                note(&format!("failed to watch an exec process: {error}"));
            }
            self.sessions.insert(key, session);
        }
    }
}

fn recorded(container: &Container) -> Vec<Session> {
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
fn make(waiter: Waiter, container: &Container, plan: &SessionPlan) -> Result<Session, Failure> {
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
    let (report, their_report) =
        UnixStream::pair().map_err(|error| failed("create a socket", error))?;
    report
        .set_nonblocking(true)
        .map_err(|error| failed("configure a socket", error))?;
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
            report: their_report.into(),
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
                report: Some(Report::new(report.into())),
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
