//! Runs a command in a container, collects its output, and kills it on timeout.
//!
//! Each command is a child of the supervisor, in its own cgroup below the container's. The reply is sent once the process
//! is reaped and the cgroup is empty, so its descendants have exited too. If the supervisor dies, the next one kills the
//! commands through their cgroups (`adopt`). An upgrade waits until all have exited, because an unreaped child would keep
//! its container's pid namespace alive.

use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, pidfd_send_signal};

use super::container::Waiter;
use super::log::note;
use super::spawn::{Report, clone_inside, failed};
use crate::cgroup::Cgroup;
use crate::child::{self, ExecSetup, Streams};
use crate::errors::chain;
use crate::plan::{Confinement, ExecPlan};
use crate::protocol::{Failure, Reply};
use crate::state::ExecOutcome;
use crate::sys::process::Cloned;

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
    pub(super) group: Cgroup,
    pub(super) pidfd: OwnedFd,
    pub(super) output: Option<OwnedFd>,
    captured: Vec<u8>,
    limit: usize,
    truncated: bool,
    pub(super) report: Report,
    /// When it is killed.
    pub(super) deadline: Option<Instant>,
    pub(super) timed_out: bool,
    /// It was killed because its result is no longer needed.
    pub(super) interrupted: bool,
    /// Its exit code and exit time. Once set, only its cgroup still has to become empty.
    pub(super) ended: Option<(i32, Instant)>,
}

impl Exec {
    /// Kills the process and its descendants.
    pub(super) fn kill(&self) {
        // Covers a child that has not yet joined a v1 group.
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);
        if let Err(error) = self.group.kill() {
            note(&chain(&error));
        }
    }

    /// Reads the available output. Returns `false` if no writer is left or reading failed.
    pub(super) fn read_output(&mut self) -> bool {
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

    pub(super) fn answer(self, code: i32) -> Reply {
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

/// Creates the process.
pub(super) fn make(
    waiter: Waiter,
    container: &OwnedFd,
    groups: &Cgroup,
    confinement: &Confinement,
    plan: &ExecPlan,
) -> Result<Exec, Failure> {
    let (output, output_writer) =
        pipe_with(PipeFlags::CLOEXEC).map_err(|errno| failed("create a pipe", errno))?;
    let (report, their_report) = Report::pair()?;
    // Only our end is non-blocking: the command expects an ordinary pipe.
    rustix::io::ioctl_fionbio(&output, true).map_err(|errno| failed("configure a pipe", errno))?;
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
            report: their_report,
        })
    };
    // The child exits unless it receives this byte, so it never runs untracked.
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
