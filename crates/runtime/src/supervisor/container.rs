//! The supervisor's state of one container.
//!
//! ```text
//! Creating ──ready──▶ Created ──start──▶ Starting ──exec──▶ Running ──▶ Exited
//!      └──────────── failure or death of the process ─────────────────────▲
//! ```
//! The record on disk is written before each step that it describes, so that a new supervisor can take over at any point.
//! The report FIFO shows whether the command has been executed: it has a writer until then.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Instant;

use jiff::Timestamp;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use shoal_fs::Durability;

use super::journal::Output;
use super::log::note;
use crate::cgroup::{Cgroup, CgroupHost};
use crate::paths::ContainerPaths;
use crate::plan::{Layer, LogConfig};
use crate::process_info;
use crate::protocol::Failure;
use crate::state::{ContainerState, ExitStatus, Phase, Started, Stream};

/// The version of the record format. A supervisor does not adopt a container whose record has a
/// later version, because it could misread it.
pub(super) const RECORD_VERSION: u32 = 5;

/// A container's state on disk. Records of other versions must stay readable, so new fields have defaults.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(default)]
    pub(super) version: u32,
    pub(super) id: String,
    pub(super) pid: u32,
    /// The process's start time in clock ticks since boot. Together with the pid, it identifies the
    /// process.
    pub(super) start_time: u64,
    /// The boot that this record is valid for.
    pub(super) boot_id: String,
    pub(super) ready: bool,
    /// The state directory was created for this container, so a failed creation removes it.
    #[serde(default)]
    pub(super) made_state: bool,
    #[serde(default)]
    pub(super) started_at: Option<Timestamp>,
    #[serde(default)]
    pub(super) exit: Option<ExitStatus>,
    /// The exit code of the first process, saved while other processes or the final output are
    /// pending.
    #[serde(default)]
    pub(super) code: Option<i32>,
    #[serde(default)]
    pub(super) log: LogConfig,
    /// Its output comes through a relay.
    #[serde(default)]
    pub(super) terminal: bool,
    #[serde(default)]
    pub(super) layer: Layer,
    /// The container shares a pid namespace, so its processes do not exit with the first one.
    #[serde(default)]
    pub(super) shares_pids: bool,
    /// An external runtime created the container, and `pid` is its keeper
    /// (`child::external_runtime`).
    #[serde(default)]
    pub(super) kept: bool,
    /// The pid and start time of the first process, if there is a keeper.
    #[serde(default)]
    pub(super) first: Option<(u32, u64)>,
}

impl Record {
    /// Returns the pid and start time of the container's first process.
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
    /// Its processes are frozen.
    pub(super) paused: bool,
    /// `None` once the process has been reaped.
    pub(super) pidfd: Option<OwnedFd>,
    pub(super) is_child: bool,
    /// The read ends of the output FIFOs, until the container has ended.
    pub(super) fifos: [Option<OwnedFd>; 2],
    pub(super) output: Output,
    pub(super) report: Option<OwnedFd>,
    pub(super) reported: Vec<u8>,
    /// When an adopted process was found to have exited, while its status is still unknown.
    pub(super) lost_since: Option<Instant>,
    /// Set when the first process has exited and cleanup is pending.
    pub(super) ending: Option<Ending>,
    /// When to retry each stream after a failed read.
    pub(super) retries: [Option<Instant>; 2],
    /// Whether epoll watches each stream.
    pub(super) listening: [bool; 2],
    /// The clients that read its output; see `attached`.
    pub(super) clients: Vec<u64>,
    /// Reading its output is suspended because a client is too slow.
    pub(super) held_back: bool,
    /// When a log error was last reported.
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
    /// Creates a container without a process or streams.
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

    /// Returns a pidfd of the container's first process, which gives access to its namespaces.
    pub(super) fn first_process(&self) -> Result<OwnedFd, Failure> {
        let ended = || Failure::state("the container is not running");
        let keeper = self.pidfd.as_ref().ok_or_else(ended)?;
        let failed = |error: io::Error| {
            Failure::Step(format!("failed to find the container's process: {error}"))
        };
        if !self.record.kept {
            return keeper.try_clone().map_err(failed);
        }
        let (pid, start_time) = self.record.first.ok_or_else(ended)?;
        let found = process_info::process_of(pid, start_time, &self.record.boot_id);
        found.map_err(failed)?.ok_or_else(ended)
    }

    /// Looks up the container's cgroups again; see [`CgroupHost::again`].
    pub(super) fn refresh_groups(&mut self, cgroups: &CgroupHost) {
        if let Some(group) = cgroups.again(&self.cgroup) {
            self.cgroup = group;
        }
    }

    /// Replaces the record on disk atomically, and logs a failure.
    pub(super) fn save(&self) {
        if let Err(error) = save(&self.paths, &self.record) {
            let id = &self.record.id;
            note(&format!(
                "failed to save the record of container {id}: {error}"
            ));
        }
    }
}

pub(super) fn save(paths: &ContainerPaths, record: &Record) -> io::Result<()> {
    let json = serde_json::to_vec(record)?;
    shoal_fs::replace(&paths.record(), &json, Durability::Volatile)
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

/// The exit code of a container whose status was lost.
pub(super) const UNKNOWN_CODE: i32 = 255;
