//! Handles the requests, events and timeouts of the commands that [`super::exec`] creates.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::epoll;
use rustix::process::{WaitId, WaitIdOptions, waitid};

use super::container::{Stage, Waiter};
use super::exec::{EventSource, Exec, make};
use super::log::note;
use super::server::{Server, Source};
use super::spawn::{confinement, failed, reap};
use crate::errors::chain;
use crate::plan::ExecPlan;
use crate::protocol::Failure;

/// How often the cgroup of an exited process is polled until it is empty.
const EMPTY_INTERVAL: Duration = Duration::from_millis(2);
/// The timeout for the cgroup to become empty. Killed processes may hang in the kernel.
const EMPTY_TIMEOUT: Duration = Duration::from_secs(2);

impl Server {
    /// Starts a process in a running container. The reply is sent when it exits.
    pub(super) fn exec(
        &mut self,
        waiter: Waiter,
        id: &str,
        plan: &ExecPlan,
    ) -> Result<(), Failure> {
        let key = self.key(id)?;
        if self.upgrade.is_some() {
            return Err(Failure::Interrupted);
        }
        let container = self.containers.get_mut(&key).ok_or(Failure::NotFound)?;
        container.refresh_groups(&self.cgroups);
        if container.stage != Stage::Running {
            return Err(Failure::state("the container is not running"));
        }
        let first = container.first_process()?;
        let confinement = confinement(&container.paths)?;
        let number = self.next_key;
        self.next_key += 1;
        let groups = container.cgroup.make_exec(number)?;
        let own = groups.own_part();
        let exec = make(waiter, &first, &groups, &confinement, plan).inspect_err(|_| {
            let _ = own.remove(Duration::ZERO);
        })?;
        let watched = self.watch_exec(number, &exec);
        self.execs.insert(number, exec);
        if let Err(error) = watched {
            // The process cannot be monitored without events.
            self.kill_now(number);
            return Err(failed("watch the process", error));
        }
        Ok(())
    }

    fn watch_exec(&self, key: u64, exec: &Exec) -> io::Result<()> {
        let add = |fd: &OwnedFd, part| Source::Exec(key, part).watch(&self.epoll, fd);
        add(&exec.pidfd, EventSource::Process)?;
        add(&exec.report.socket, EventSource::Report)?;
        exec.output
            .iter()
            .try_for_each(|fd| add(fd, EventSource::Output))
    }

    /// Kills the process and blocks until it has exited.
    fn kill_now(&mut self, key: u64) {
        if let Some(exec) = self.execs.remove(&key) {
            exec.kill();
            let _ = waitid(WaitId::PidFd(exec.pidfd.as_fd()), WaitIdOptions::EXITED);
            let _ = exec.group.remove(EMPTY_TIMEOUT);
        }
    }

    pub(super) fn exec_ready(&mut self, key: u64, part: EventSource) {
        let Some(exec) = self.execs.get_mut(&key) else {
            return;
        };
        match part {
            EventSource::Output => {
                if !exec.read_output()
                    && let Some(output) = exec.output.take()
                {
                    let _ = epoll::delete(&self.epoll, &output);
                }
            }
            EventSource::Report => {
                if !exec.report.read() {
                    let _ = epoll::delete(&self.epoll, &exec.report.socket);
                }
            }
            EventSource::Process => {
                let Some(code) = reap(&exec.pidfd, "an exec process") else {
                    return;
                };
                let _ = epoll::delete(&self.epoll, &exec.pidfd);
                exec.ended = Some((code, Instant::now()));
                // Kill its background processes.
                if let Err(error) = exec.group.kill() {
                    note(&chain(&error));
                }
                self.finish_exec(key);
            }
        }
    }

    /// Sends the reply for an exited process once its cgroup is empty.
    fn finish_exec(&mut self, key: u64) {
        let Some(exec) = self.execs.get_mut(&key) else {
            return;
        };
        let Some((code, at)) = exec.ended else {
            return;
        };
        let late = at.elapsed() > EMPTY_TIMEOUT;
        if exec.group.is_populated() && !late {
            // Without `cgroup.kill`, a process may have forked while the others were killed.
            let _ = exec.group.kill();
            return;
        }
        // All writers have exited, so one read drains the pipe and the second detects the end of the stream.
        exec.read_output();
        exec.read_output();
        exec.report.read();
        if exec.group.remove(Duration::ZERO).is_err() && !late {
            // Dying processes keep the cgroup busy a little longer.
            return;
        }
        if let Some(exec) = self.execs.remove(&key) {
            let waiter = exec.waiter;
            let reply = exec.answer(code);
            self.reply(waiter, &reply, Vec::new());
        }
    }

    /// Kills commands that have timed out, and sends the replies for those that have exited.
    pub(super) fn poll_execs(&mut self) {
        let now = Instant::now();
        let mut ending = Vec::new();
        for (key, exec) in &mut self.execs {
            if exec.ended.is_some() {
                ending.push(*key);
            } else if exec.deadline.take_if(|deadline| *deadline <= now).is_some() {
                exec.timed_out = true;
                exec.kill();
            }
        }
        for key in ending {
            self.finish_exec(key);
        }
    }

    /// Kills the selected commands, whose results are no longer needed.
    pub(super) fn kill_execs(&mut self, which: impl Fn(&Exec) -> bool) {
        for exec in self.execs.values_mut().filter(|exec| which(exec)) {
            exec.interrupted = true;
            exec.deadline = None;
            exec.kill();
        }
    }

    /// How long until [`Self::poll_execs`] has something to do.
    pub(super) fn execs_timeout(&self) -> Option<Duration> {
        let now = Instant::now();
        let of = |exec: &Exec| match (exec.ended, exec.deadline) {
            (Some(_), _) => Some(EMPTY_INTERVAL),
            (None, deadline) => deadline.map(|at| at.saturating_duration_since(now)),
        };
        self.execs.values().filter_map(of).min()
    }
}
