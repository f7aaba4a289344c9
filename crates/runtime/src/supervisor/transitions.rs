//! Handles two events of a container: it becomes ready, or it exits.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use rustix::event::epoll;
use rustix::process::{Signal, pidfd_send_signal};

use super::container::{Container, Ending, Stage, UNKNOWN_CODE};
use super::log::note;
use super::pool::RESERVE;
use super::server::Server;
use super::spawn::reap;
use super::{create, directories};
use crate::child::{ChildFailure, READY};
use crate::plan::Layer;
use crate::process_info::{self, code_of_wait_status, status_of_other};
use crate::protocol::{Failure, Reply};
use crate::state::{ExitStatus, Stream};

/// How long to wait for the daemon to report the exit status of a process that exited while no supervisor was running.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a container's remaining processes to die after its first process has exited.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the final output of an exited container may take to arrive.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
const UNSEEN: &str =
    "the exit code is unknown because the supervisor died before the container exited";

impl Server {
    /// Reads the reports that a container's process sends before it executes its command.
    pub(super) fn report_ready(&mut self, key: u64) {
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        let Some(report) = &container.report else {
            return;
        };
        let mut buffer = [0; 4096];
        let ended = loop {
            match rustix::io::read(report, &mut buffer) {
                Ok(0) => break true,
                Ok(count) => container.reported.extend_from_slice(&buffer[..count]),
                Err(rustix::io::Errno::INTR) => {}
                Err(_) => break false,
            }
        };
        if container.stage == Stage::Creating && container.reported.first() == Some(&READY) {
            container.reported.remove(0);
            self.made(key);
        } else if ended {
            self.close_report(key);
            let Some(container) = self.containers.get_mut(&key) else {
                return;
            };
            // Only success is handled here. A process that reported a failure exits, and the waiting requests are answered
            // then.
            if container.stage == Stage::Starting && container.reported.is_empty() {
                container.stage = Stage::Running;
                let waiters = std::mem::take(&mut container.starting);
                if let Some(started) = container.started() {
                    self.reply_all(waiters, &Reply::Started(started));
                }
            }
        }
    }

    fn close_report(&mut self, key: u64) {
        if let Some(report) = self
            .containers
            .get_mut(&key)
            .and_then(|container| container.report.take())
        {
            let _ = epoll::delete(&self.epoll, &report);
        }
    }

    fn made(&mut self, key: u64) {
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        if container.record.kept {
            let first = container.paths.first_process();
            container.record.first =
                first.and_then(|pid| Some((pid, process_info::start_time(pid)?)));
            if container.record.first.is_none()
                && let Some(keeper) = &container.pidfd
            {
                // Kill the keeper (the helper process for an external runtime). Its exit is then reported as a failure to
                // create the container.
                let _ = pidfd_send_signal(keeper, Signal::KILL);
                return;
            }
        }
        container.stage = Stage::Created;
        container.record.ready = true;
        container.save();
        for waiter in std::mem::take(&mut container.creating) {
            self.answer(waiter, self.created(key));
        }
    }

    pub(super) fn process_ended(&mut self, key: u64) {
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        let Some(pidfd) = &container.pidfd else {
            return;
        };
        let status = if container.is_child {
            let what = format_args!("container {}", container.record.id);
            let Some(code) = reap(pidfd, what) else {
                return;
            };
            Some(code)
        } else {
            adopted_status(container).map(code_of_wait_status)
        };
        if let Some(code) = status {
            self.ended(key, code, None);
        } else {
            // The exit status is not available yet. Stop watching the pidfd, which would stay readable, and poll for the status
            // on a timer.
            let _ = epoll::delete(&self.epoll, pidfd);
            container.lost_since.get_or_insert_with(Instant::now);
        }
    }

    /// Polls for the statuses of adopted processes, until a timeout.
    pub(super) fn poll_lost_statuses(&mut self) {
        let mut found = Vec::new();
        for (key, container) in &self.containers {
            let Some(since) = container.lost_since else {
                continue;
            };
            // Check whether the process was reaped before reading its status, because the kernel may provide the status only
            // after reaping.
            let record = &container.record;
            let is_reaped = process_info::start_time(record.pid) != Some(record.start_time);
            match adopted_status(container) {
                Some(status) => found.push((*key, code_of_wait_status(status), None)),
                None if is_reaped && container.pidfd.is_some()
                    || since.elapsed() > STATUS_TIMEOUT =>
                {
                    found.push((*key, UNKNOWN_CODE, Some(UNSEEN.to_owned())));
                }
                None => {}
            }
        }
        for (key, code, reason) in found {
            self.ended(key, code, reason);
        }
    }

    /// Accepts an exit status from the daemon, for a container that exited while no supervisor ran. The daemon reads the status
    /// through its pidfd.
    pub(super) fn accept_status(&mut self, id: &str, status: i32) {
        let Some(key) = self.by_id.get(id).copied() else {
            return;
        };
        if self
            .containers
            .get(&key)
            .is_some_and(|container| container.lost_since.is_some())
        {
            self.ended(key, code_of_wait_status(status), None);
        }
    }

    /// Handles the exit of the first process. In a private pid namespace, all other processes have exited too.
    fn ended(&mut self, key: u64, code: i32, reason: Option<String>) {
        self.report_ready(key);
        self.close_report(key);
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        if let Some(pidfd) = container.pidfd.take() {
            let _ = epoll::delete(&self.epoll, &pidfd);
        }
        container.lost_since = None;
        container.ending = Some(Ending {
            code,
            reason,
            since: Instant::now(),
        });
        // Read the remaining output even if a client is slow. The amount is bounded, because the process has exited.
        self.listen_to(key);
        self.conclude(key);
        if let Some(container) = self.containers.get_mut(&key)
            && let Some(Ending { code, .. }) = container.ending
        {
            // Store the status now. The process was reaped, so the kernel no longer has it.
            container.record.code = Some(code);
            container.save();
        }
    }

    /// Continues the cleanup of containers whose first process has exited.
    pub(super) fn poll_endings(&mut self) {
        let ending =
            |(key, container): (&u64, &Container)| container.ending.is_some().then_some(*key);
        let keys: Vec<u64> = self.containers.iter().filter_map(ending).collect();
        for key in keys {
            self.conclude(key);
        }
    }

    /// Reads the final output of a container whose processes have exited, and reports its exit status.
    pub(super) fn conclude(&mut self, key: u64) {
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        let Some(ending) = &container.ending else {
            return;
        };
        if container.record.shares_pids && container.cgroup.is_populated() {
            if ending.since.elapsed() < EXIT_TIMEOUT {
                // Kill the processes again, because without `cgroup.kill` a process may have forked while the others were being
                // killed.
                let _ = container.cgroup.kill();
                return;
            }
            let id = &container.record.id;
            note(&format!(
                "processes of container {id} did not exit after SIGKILL"
            ));
        }
        // The terminal relay may still be delivering output. It closes the stream when it is done.
        if container.record.terminal && container.fifos[Stream::Stdout as usize].is_some() {
            if ending.since.elapsed() < OUTPUT_TIMEOUT {
                return;
            }
            let id = &container.record.id;
            note(&format!(
                "the terminal of container {id} is still open after the container exited"
            ));
        }
        let Some(Ending { code, reason, .. }) = container.ending.take() else {
            return;
        };
        for stream in Stream::BOTH {
            self.drain(key, stream);
            self.close_output(key, stream);
        }
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        container.refresh_groups(&self.cgroups);
        let failure = serde_json::from_slice::<ChildFailure>(&container.reported).ok();
        let made = container.stage != Stage::Creating;
        let was_starting = container.stage == Stage::Starting;
        container.stage = Stage::Exited;
        container.paused = false;
        if !made {
            let failure = match failure {
                Some(failure) if failure.is_lasting => failure.into(),
                Some(transient) => Failure::Step(transient.message),
                None => Failure::Step(format!(
                    "the container's process exited with code {code} before it was ready"
                )),
            };
            return self.creation_failed(key, failure);
        }
        let code = failure.as_ref().map_or(code, |failure| failure.exit_code);
        let reason = failure
            .as_ref()
            .map(|failure| failure.message.clone())
            .or(reason);
        let oom_killed = container.cgroup.oom_killed() || container.paths.oom_killed().exists();
        let status = ExitStatus {
            code,
            oom_killed,
            node_ran_out: oom_killed
                && (container.cgroup.stayed_within_memory_limit()
                    || std::fs::read(container.paths.oom_killed())
                        .is_ok_and(|cause| !cause.is_empty())),
            started_at: container.record.started_at,
            cpu_nanos: container.cgroup.cpu_nanos(),
            at: Timestamp::now(),
            reason,
        };
        container.record.exit = Some(status.clone());
        container.save();
        let starting = std::mem::take(&mut container.starting);
        let waiting = std::mem::take(&mut container.waiting);
        let started = container.started();
        let reply = match (failure, started) {
            (Some(failure), _) => Reply::Failed(failure.into()),
            (None, Some(started)) if was_starting => Reply::Started(started),
            (None, _) => {
                Reply::Failed(Failure::state("the container was killed before it started"))
            }
        };
        self.reply_all(starting, &reply);
        self.reply_all(waiting, &Reply::Exited(status));
        self.release_clients(key);
        // The cgroups are no longer needed. Any that are still busy are removed with the container.
        if let Some(container) = self.containers.get(&key) {
            let _ = container.cgroup.remove(Duration::ZERO);
        }
        self.delete_if_asked(key);
    }

    fn creation_failed(&mut self, key: u64, failure: Failure) {
        let Some(container) = self.containers.remove(&key) else {
            return;
        };
        self.by_id.remove(&container.record.id);
        create::remove(&container);
        self.reply_all(container.creating, &Reply::Failed(failure));
        self.reply_all(container.deleting, &Reply::Done);
        self.reply_all(container.waiting, &Reply::Failed(Failure::NotFound));
        self.reply_all(container.starting, &Reply::Failed(Failure::NotFound));
    }

    /// Removes an exited container if its deletion was requested.
    pub(super) fn delete_if_asked(&mut self, key: u64) {
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        if container.stage != Stage::Exited || container.deleting.is_empty() {
            return;
        }
        let waiters = std::mem::take(&mut container.deleting);
        let errors = directories::remove(&container.paths, &container.cgroup);
        if errors.is_empty() {
            let id = container.record.id.clone();
            if container.record.layer == Layer::Kept {
                // The daemon flushes the records of such containers before it creates the next one.
                // With a sandbox beyond the reserve, that start need not wait for a refill.
                self.allow_pool(key, RESERVE + 1);
            }
            self.containers.remove(&key);
            self.by_id.remove(&id);
            self.reply_all(waiters, &Reply::Done);
        } else {
            self.reply_all(waiters, &Reply::Failed(Failure::Step(errors.join("; "))));
        }
    }
}

fn adopted_status(container: &Container) -> Option<i32> {
    let pidfd = container.pidfd.as_ref()?;
    status_of_other(container.record.pid, container.record.start_time, pidfd)
}
