//! Runs a command in a container, collects its output, and kills it on timeout.
//!
//! Each command is a child of the supervisor, in its own cgroup below the container's. The reply is sent once the process
//! is reaped and the cgroup is empty, so its descendants have exited too. If the supervisor dies, the next one kills the
//! commands through their cgroups (`adopt`). An upgrade waits until all have exited, because an unreaped child would keep
//! its container's pid namespace alive.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::event::epoll;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, WaitId, WaitIdOptions, pidfd_send_signal, waitid};

use super::container::{Stage, Waiter};
use super::log::note;
use super::server::{Server, Source};
use super::spawn::{Report, clone_inside, confinement, failed};
use crate::cgroup::Cgroup;
use crate::child::{self, ExecSetup, Streams};
use crate::errors::chain;
use crate::plan::{Confinement, ExecPlan};
use crate::protocol::{Failure, Reply};
use crate::state::ExecOutcome;
use crate::sys::process::{self, Cloned};

/// How often the cgroup of an exited process is polled until it is empty.
const EMPTY_INTERVAL: Duration = Duration::from_millis(2);
/// The timeout for the cgroup to become empty. Killed processes may hang in the kernel.
const EMPTY_TIMEOUT: Duration = Duration::from_secs(2);
/// The most bytes read per event, so that a noisy process does not delay other work.
const READ: usize = 64 * 1024;
/// The upper bound on captured output, regardless of the requested limit.
const OUTPUT_LIMIT: usize = 16 << 20;

/// The descriptor that an event came from.
#[derive(Clone, Copy)]
pub(super) enum EventSource {
    Process,
    Output,
    Report,
}

/// A running command and its handles.
pub(super) struct Exec {
    pub(super) waiter: Waiter,
    /// Only the cgroup that was created for this command.
    group: Cgroup,
    pidfd: OwnedFd,
    output: Option<OwnedFd>,
    captured: Vec<u8>,
    limit: usize,
    truncated: bool,
    report: Report,
    /// When it is killed.
    deadline: Option<Instant>,
    timed_out: bool,
    /// It was killed because its result is no longer needed.
    interrupted: bool,
    /// Its exit code and exit time. Once set, only its cgroup still has to become empty.
    ended: Option<(i32, Instant)>,
}

impl Exec {
    /// Kills the process and its descendants.
    fn kill(&self) {
        // Covers a child that has not yet joined a v1 group.
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);
        if let Err(error) = self.group.kill() {
            note(&chain(&error));
        }
    }

    /// Reads the available output. Returns `false` if no writer is left or reading failed.
    fn read_output(&mut self) -> bool {
        let Some(output) = &self.output else {
            return false;
        };
        let mut buffer = [0; 4096];
        let mut left = READ;
        while left > 0 {
            match rustix::io::read(output, &mut buffer) {
                Ok(0) => return false,
                Ok(count) => {
                    let kept = count.min(self.limit - self.captured.len());
                    self.captured.extend_from_slice(&buffer[..kept]);
                    self.truncated |= kept < count;
                    left = left.saturating_sub(count);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::AGAIN) => return true,
                Err(_) => return false,
            }
        }
        true
    }

    fn answer(self, code: i32) -> Reply {
        if self.interrupted {
            return Reply::Failed(Failure::Interrupted);
        }
        if !self.timed_out
            && let Some(failure) = self.report.failure()
        {
            return Reply::Failed(failure);
        }
        Reply::Executed(ExecOutcome {
            status: code,
            output: self.captured,
            truncated: self.truncated,
            timed_out: self.timed_out,
        })
    }
}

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
                let code = match process::wait(exec.pidfd.as_fd()) {
                    Ok(None) => return,
                    Ok(Some(code)) => code,
                    Err(error) => {
                        note(&format!("failed to wait for an exec process: {error}"));
                        255
                    }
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

/// Creates the process.
fn make(
    waiter: Waiter,
    container: &OwnedFd,
    groups: &Cgroup,
    confinement: &Confinement,
    plan: &ExecPlan,
) -> Result<Exec, Failure> {
    let (output, output_writer) =
        pipe_with(PipeFlags::CLOEXEC).map_err(|errno| failed("create a pipe", errno))?;
    let (report, their_report) =
        UnixStream::pair().map_err(|error| failed("create a socket", error))?;
    // Only our end is non-blocking: the command expects an ordinary pipe.
    rustix::io::ioctl_fionbio(&output, true).map_err(|errno| failed("configure a pipe", errno))?;
    report
        .set_nonblocking(true)
        .map_err(|error| failed("configure a socket", error))?;
    let errors = output_writer
        .try_clone()
        .map_err(|error| failed("duplicate a pipe", error))?;
    let directory = groups.open_v2()?;
    let process = confinement.process_of(plan);
    let cloned = clone_inside(container.as_fd(), 0, directory.as_ref().map(AsFd::as_fd))?;
    let Cloned::Parent { pidfd, .. } =
        cloned.map_err(|error| failed("clone the process", error))?
    else {
        child::enter(ExecSetup {
            confinement,
            process: &process,
            container,
            cgroup: groups,
            streams: Streams::Pipes([None, Some(output_writer), Some(errors)]),
            report: their_report.into(),
        })
    };
    // The child exits unless it receives this byte, so it never runs untracked.
    let report = Report::new(report.into());
    let _ = rustix::io::write(&report.socket, &[1]);
    let limit = plan.output_limit.min(OUTPUT_LIMIT);
    let timeout = plan.timeout_ms.map(Duration::from_millis);
    Ok(Exec {
        waiter,
        group: groups.own_part(),
        pidfd,
        output: Some(output),
        captured: Vec::new(),
        limit,
        truncated: false,
        report,
        deadline: timeout.and_then(|timeout| Instant::now().checked_add(timeout)),
        timed_out: false,
        interrupted: false,
        ended: None,
    })
}
