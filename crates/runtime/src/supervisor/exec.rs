//! Runs a command in a container, collects its output, and kills it on timeout.
//!
//! Each is a child of the supervisor in a cgroup of its own below the container's. Its answer is sent when its process has
//! been waited for and its group is empty: whatever it started has ended by then. Those of a dead supervisor are killed by
//! the next one through their groups (`adopt`); an upgrade waits until all are gone, since a child that nobody waits for
//! would keep its container's pid namespace from ending.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::event::epoll;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, WaitId, WaitIdOptions, pidfd_send_signal, waitid};

use super::container::{Stage, Waiter};
use super::server::{Server, exec_data};
use super::spawn::{Report, clone_inside, confinement, failed, open_group};
use super::{create, note};
use crate::cgroup::Cgroup;
use crate::child::{self, ExecSetup, Streams};
use crate::plan::{Confinement, ExecPlan};
use crate::protocol::{ExecResult, Failure, Reply};
use crate::sys::process::{self, Cloned};

/// How often the group of an ended process is looked at until it is empty.
const EMPTY_INTERVAL: Duration = Duration::from_millis(2);
/// How long it may take; killed processes that hang in the kernel are not waited for longer.
const EMPTY_PATIENCE: Duration = Duration::from_secs(2);
/// How much is read at once, so that one loud process keeps nobody waiting.
const READ: usize = 64 * 1024;
/// The most output that is kept, whatever is asked for.
const OUTPUT_LIMIT: usize = 16 << 20;

/// The descriptor that an event came from.
#[derive(Clone, Copy)]
pub(super) enum EventSource {
    Process,
    Output,
    Report,
}

/// One process and what it is known by.
pub(super) struct Exec {
    pub(super) asker: Waiter,
    /// Only the part that is its own.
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
    /// Killed because nobody is to have its answer.
    interrupted: bool,
    /// Its exit code and when it ended; then only its group is waited for.
    ended: Option<(i32, Instant)>,
}

impl Exec {
    /// Kills everything of it.
    fn kill(&self) {
        // Covers a child that has not yet joined a v1 group.
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);
        if let Err(error) = self.group.kill() {
            note(&create::chain(&error));
        }
    }

    /// Reads what is there. `false`: there is no writer left, or reading makes no sense any more.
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
        Reply::Executed(ExecResult {
            code,
            output: self.captured,
            truncated: self.truncated,
            timed_out: self.timed_out,
        })
    }
}

impl Server {
    /// Starts a process in a running container. The asker is answered when it has ended.
    pub(super) fn exec(&mut self, asker: Waiter, id: &str, plan: &ExecPlan) -> Result<(), Failure> {
        let key = self.key(id)?;
        if self.upgrade.is_some() {
            return Err(Failure::Interrupted);
        }
        let container = self
            .containers
            .get_mut(&key)
            .expect("both maps name the same containers");
        container.look_for_groups(&self.cgroups);
        if container.stage != Stage::Running {
            return Err(Failure::State("the container is not running".to_owned()));
        }
        let first = container.first_process()?;
        let confinement = confinement(&container.paths)?;
        let number = self.next_key;
        self.next_key += 1;
        let groups = container
            .cgroup
            .make_exec(number)
            .map_err(|error| Failure::Step(create::chain(&error)))?;
        let own = groups.own_part();
        let exec = make(asker, &first, &groups, &confinement, plan).inspect_err(|_| {
            let _ = own.remove(Duration::ZERO);
        })?;
        let watched = self.watch_exec(number, &exec);
        self.execs.insert(number, exec);
        if let Err(error) = watched {
            // Without events it could not be followed.
            self.kill_now(number);
            return Err(Failure::Step(format!(
                "failed to watch the process: {error}"
            )));
        }
        Ok(())
    }

    fn watch_exec(&self, key: u64, exec: &Exec) -> Result<(), rustix::io::Errno> {
        let add = |fd: &OwnedFd, part| {
            epoll::add(&self.epoll, fd, exec_data(key, part), epoll::EventFlags::IN)
        };
        add(&exec.pidfd, EventSource::Process)?;
        add(&exec.report.socket, EventSource::Report)?;
        exec.output
            .iter()
            .try_for_each(|fd| add(fd, EventSource::Output))
    }

    /// Kills and waits here and now.
    fn kill_now(&mut self, key: u64) {
        if let Some(exec) = self.execs.remove(&key) {
            exec.kill();
            let _ = waitid(WaitId::PidFd(exec.pidfd.as_fd()), WaitIdOptions::EXITED);
            let _ = exec.group.remove(EMPTY_PATIENCE);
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
                // What it left in the background ends with it.
                if let Err(error) = exec.group.kill() {
                    note(&create::chain(&error));
                }
                self.finish_exec(key);
            }
        }
    }

    /// Answers for a process whose group is empty.
    fn finish_exec(&mut self, key: u64) {
        let Some(exec) = self.execs.get_mut(&key) else {
            return;
        };
        let Some((code, at)) = exec.ended else {
            return;
        };
        let late = at.elapsed() > EMPTY_PATIENCE;
        if exec.group.is_populated() && !late {
            // Without `cgroup.kill` a process may have been started while the others were killed.
            let _ = exec.group.kill();
            return;
        }
        // All writers are gone: what is in the pipe is all there is, and that is not more than one reading takes; with the
        // second one it is known that it is the end.
        exec.read_output();
        exec.read_output();
        exec.report.read();
        if let Err(error) = exec.group.remove(Duration::ZERO)
            && !late
        {
            // Dying processes are counted a moment longer.
            let _ = error;
            return;
        }
        if let Some(exec) = self.execs.remove(&key) {
            let asker = exec.asker;
            let reply = exec.answer(code);
            self.reply(asker, &reply, Vec::new());
        }
    }

    /// Kills what has had its time, and answers for what has gone.
    pub(super) fn look_after_execs(&mut self) {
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

    /// Kills those for whose answer nobody waits.
    pub(super) fn kill_execs(&mut self, which: impl Fn(&Exec) -> bool) {
        for exec in self.execs.values_mut().filter(|exec| which(exec)) {
            exec.interrupted = true;
            exec.deadline = None;
            exec.kill();
        }
    }

    /// How long until [`Self::look_after_execs`] has something to do.
    pub(super) fn patience_with_execs(&self) -> Option<Duration> {
        let now = Instant::now();
        let of = |exec: &Exec| match (exec.ended, exec.deadline) {
            (Some(_), _) => Some(EMPTY_INTERVAL),
            (None, deadline) => deadline.map(|at| at.saturating_duration_since(now)),
        };
        self.execs.values().filter_map(of).min()
    }
}

/// Makes the process.
fn make(
    asker: Waiter,
    container: &OwnedFd,
    groups: &Cgroup,
    confinement: &Confinement,
    plan: &ExecPlan,
) -> Result<Exec, Failure> {
    let (output, output_writer) =
        pipe_with(PipeFlags::CLOEXEC).map_err(|errno| failed("create a pipe", errno))?;
    let (report, their_report) =
        UnixStream::pair().map_err(|error| failed("create a socket", error))?;
    // Only our end: what the program writes to may block, as any pipe.
    rustix::io::ioctl_fionbio(&output, true).map_err(|errno| failed("configure a pipe", errno))?;
    report
        .set_nonblocking(true)
        .map_err(|error| failed("configure a socket", error))?;
    let errors = output_writer
        .try_clone()
        .map_err(|error| failed("duplicate a pipe", error))?;
    let directory = open_group(groups)?;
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
    // It ends at once when it does not get this byte: nobody would know it.
    let report = Report::new(report.into());
    let _ = rustix::io::write(&report.socket, &[1]);
    let limit = plan.output_limit.min(OUTPUT_LIMIT);
    let timeout = plan.timeout_ms.map(Duration::from_millis);
    Ok(Exec {
        asker,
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
