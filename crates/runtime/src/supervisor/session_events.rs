//! Handles the requests and events of the sessions that [`super::session`] creates.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::epoll;

use super::container::{UNKNOWN_CODE, Waiter};
use super::log::note;
use super::server::{Server, Source};
use super::session::{EventSource, Session, make, recorded};
use super::spawn::{Report, failed, reap};
use crate::plan::SessionPlan;
use crate::process_info::{code_of_wait_status, status_of_other};
use crate::protocol::{Failure, Reply, SessionId};
use crate::sys::process;

/// How long an exit code is kept.
const RETENTION: Duration = Duration::from_mins(1);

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
            let Some(code) = reap(pidfd, "an exec process") else {
                return;
            };
            code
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
        sessions.any(|session| session.starting.is_some())
    }

    /// Kills the sessions that would delay an upgrade, such as a process that never executes its command.
    pub(super) fn kill_starting_sessions(&self) {
        let sessions = self.sessions.values();
        sessions
            .filter(|session| session.starting.is_some())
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
