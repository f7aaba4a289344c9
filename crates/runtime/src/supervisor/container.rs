//! One container as its supervisor holds it.
//!
//! ```text
//! Making ──ready──▶ Created ──start──▶ Starting ──exec──▶ Running ──▶ Exited
//!    └──────────── failure or death of the process ─────────────────────▲
//! ```
//! The record on disk is written before each step it tells of, so that a new supervisor can take over at any point; what
//! the record cannot say (has the program been executed?) is asked of the report FIFO: it has a writer until then.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::LazyLock;
use std::time::Instant;

use jiff::Timestamp;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use super::journal::Output;
use crate::cgroup::{Cgroup, CgroupHost};
use crate::paths::ContainerPaths;
use crate::plan::Plan;
use crate::protocol::Failure;
use crate::{ContainerState, ExitStatus, Layer, LogConfig, Phase, Started, Stream};

/// The latest form of records.
pub(super) const RECORD_VERSION: u32 = 4;

/// The oldest form that can hold a record, so that an older supervisor leaves alone only what it would misread: since
/// version 2, the container's cgroups may be named otherwise than by its id; since version 3, its layer may be kept, and a
/// daemon that knows no such containers would delete it; or its processes may outlive the first one; or its cgroups may be
/// anywhere; since version 4, its first process may be another than the supervisor's child.
pub(super) fn record_version(plan: &Plan, in_sandbox: bool) -> u32 {
    match plan {
        _ if plan.other.is_some() => 4,
        _ if plan.layer == Layer::Kept || plan.group.is_some() => 3,
        _ if !plan.namespaces.owns(libc::CLONE_NEWPID) => 3,
        _ if in_sandbox => 2,
        _ => 1,
    }
}

/// What is kept of a container on disk. A record of another version must stay readable: a field that is new has a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(default)]
    pub(super) version: u32,
    pub(super) id: String,
    pub(super) pid: u32,
    /// The process's start time in clock ticks since boot: with the pid, who it is.
    pub(super) start_time: u64,
    /// The boot in which all this is true.
    pub(super) boot_id: String,
    pub(super) ready: bool,
    /// The state directory was made for this container, so a failed creation removes it.
    #[serde(default)]
    pub(super) made_state: bool,
    #[serde(default)]
    pub(super) started_at: Option<Timestamp>,
    #[serde(default)]
    pub(super) exit: Option<ExitStatus>,
    /// The exit code of the first process, while others or the last output are waited for.
    #[serde(default)]
    pub(super) code: Option<i32>,
    #[serde(default)]
    pub(super) log: LogConfig,
    /// Its output comes through a relay.
    #[serde(default)]
    pub(super) terminal: bool,
    #[serde(default)]
    pub(super) layer: Layer,
    /// Its processes do not end with the first one, whose pid namespace is not the container's own.
    #[serde(default)]
    pub(super) shares_pids: bool,
    /// Another runtime made it: the process above is its keeper's (`child::other`).
    #[serde(default)]
    pub(super) kept: bool,
    /// Its first process then, and when that was started.
    #[serde(default)]
    pub(super) first: Option<(u32, u64)>,
}

impl Record {
    /// The container's first process, and when it was started.
    pub(super) fn first_process(&self) -> (u32, u64) {
        self.first.unwrap_or((self.pid, self.start_time))
    }
}

/// A request that waits for its reply: the connection and the sequence number.
pub(super) type Waiter = (u64, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Creating,
    Created,
    Starting,
    Running,
    Exited,
}

pub(super) struct Container {
    pub(super) paths: ContainerPaths,
    pub(super) record: Record,
    pub(super) stage: Stage,
    pub(super) cgroup: Cgroup,
    /// Its processes are stopped where they are.
    pub(super) paused: bool,
    /// Until the process has been waited for.
    pub(super) pidfd: Option<OwnedFd>,
    pub(super) is_child: bool,
    /// The read ends of the output FIFOs, until the container has ended.
    pub(super) fifos: [Option<OwnedFd>; 2],
    pub(super) output: Output,
    pub(super) report: Option<OwnedFd>,
    pub(super) reported: Vec<u8>,
    /// An adopted process has ended, but its status is not yet to be had; until when we ask.
    pub(super) lost_since: Option<Instant>,
    /// Its first process has ended, and the rest is still to come.
    pub(super) ending: Option<Ending>,
    /// When reading a stream, which failed, is tried again.
    pub(super) retries: [Option<Instant>; 2],
    /// epoll tells of the stream.
    pub(super) listening: [bool; 2],
    /// Who reads its output meanwhile; see `attached`.
    pub(super) clients: Vec<u64>,
    /// It is not read, because one of them does not.
    pub(super) held_back: bool,
    /// When a trouble of the log was last noted.
    pub(super) log_noted: Option<Instant>,
    pub(super) creating: Vec<Waiter>,
    pub(super) starting: Vec<Waiter>,
    pub(super) waiting: Vec<Waiter>,
    pub(super) deleting: Vec<Waiter>,
}

/// How the first process of a container ended.
pub(super) struct Ending {
    pub(super) code: i32,
    pub(super) reason: Option<String>,
    pub(super) since: Instant,
}

impl Container {
    /// One that has neither a process nor streams yet.
    pub(super) fn new(
        paths: ContainerPaths,
        record: Record,
        cgroup: Cgroup,
        output: Output,
        stage: Stage,
    ) -> Self {
        Self {
            paths,
            record,
            stage,
            cgroup,
            paused: false,
            pidfd: None,
            is_child: true,
            fifos: [None, None],
            output,
            report: None,
            reported: Vec::new(),
            lost_since: None,
            ending: None,
            retries: [None; 2],
            listening: [true; 2],
            clients: Vec::new(),
            held_back: false,
            log_noted: None,
            creating: Vec::new(),
            starting: Vec::new(),
            waiting: Vec::new(),
            deleting: Vec::new(),
        }
    }

    pub(super) fn state(&self) -> Option<ContainerState> {
        let phase = match (self.stage, &self.record.exit) {
            (Stage::Creating, _) => return None,
            (Stage::Exited, Some(status)) => Phase::Exited(status.clone()),
            (Stage::Running, _) => Phase::Running(self.started()?),
            _ => Phase::Created {
                pid: self.record.first_process().0,
            },
        };
        Some(ContainerState {
            id: self.record.id.clone(),
            phase,
            paused: self.paused,
        })
    }

    pub(super) fn started(&self) -> Option<Started> {
        Some(Started {
            pid: self.record.first_process().0,
            started_at: self.record.started_at?,
        })
    }

    /// The container's first process, by which its namespaces are found.
    pub(super) fn first_process(&self) -> Result<OwnedFd, Failure> {
        let ended = || Failure::State("the container is not running".to_owned());
        let keeper = self.pidfd.as_ref().ok_or_else(ended)?;
        let failed = |error: io::Error| {
            Failure::Step(format!("failed to find the container's process: {error}"))
        };
        if !self.record.kept {
            return keeper.try_clone().map_err(failed);
        }
        let (pid, start_time) = self.record.first.ok_or_else(ended)?;
        let found = super::adopt::process_of(pid, start_time, &self.record.boot_id);
        found.map_err(failed)?.ok_or_else(ended)
    }

    /// Finds out which groups it has; see [`CgroupHost::again`].
    pub(super) fn look_for_groups(&mut self, cgroups: &CgroupHost) {
        if let Some(group) = cgroups.again(&self.cgroup) {
            self.cgroup = group;
        }
    }

    /// Replaces the record on disk as a whole.
    pub(super) fn save(&self) -> io::Result<()> {
        save(&self.paths, &self.record)
    }
}

pub(super) fn save(paths: &ContainerPaths, record: &Record) -> io::Result<()> {
    let path = paths.record();
    let fresh = path.with_extension("new");
    fs::write(&fresh, serde_json::to_vec(record)?)?;
    fs::rename(fresh, path)
}

/// Opens a FIFO's read end without waiting for a writer.
pub(super) fn open_reader(path: &std::path::Path) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?)
}

pub(super) fn open_outputs(paths: &ContainerPaths) -> io::Result<[Option<OwnedFd>; 2]> {
    let open = |stream| open_reader(&paths.fifo(stream)).map(Some);
    Ok([open(Stream::Stdout)?, open(Stream::Stderr)?])
}

/// When a process was started, in clock ticks since boot (field 22 of `proc_pid_stat(5)`).
pub(crate) fn start_time(pid: u32) -> Option<u64> {
    stat_field(pid, 22)
}

/// The parent of a process (field 4).
pub(super) fn parent(pid: u32) -> Option<u32> {
    stat_field(pid, 4)
}

/// The wait status of a process that has ended and that nobody has reaped yet (fields 3, 22 and 52); before Linux 5.17
/// that of its first thread.
pub(super) fn zombie_status(pid: u32, started: u64) -> Option<i32> {
    let stat = stat(pid)?;
    let is_it = field(&stat, 3) == Some('Z') && field(&stat, 22) == Some(started);
    field(&stat, 52).filter(|_| is_it)
}

/// Field `number` of `proc_pid_stat(5)`, one after the name.
pub(crate) fn stat_field<T: std::str::FromStr>(pid: u32, number: usize) -> Option<T> {
    field(&stat(pid)?, number)
}

fn stat(pid: u32) -> Option<String> {
    fs::read_to_string(format!("/proc/{pid}/stat")).ok()
}

fn field<T: std::str::FromStr>(stat: &str, number: usize) -> Option<T> {
    // The name, field 2, is in parentheses and may contain anything, parentheses and spaces too.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split_ascii_whitespace();
    fields.nth(number - 3)?.parse().ok()
}

pub(crate) fn boot_id() -> String {
    static ID: LazyLock<String> = LazyLock::new(|| {
        let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        text.trim().to_owned()
    });
    ID.clone()
}
