//! The state of a container between commands: a directory with its record and its FIFOs.
//!
//! The record lists what was created, and the kernel is queried for whether it runs. A container is waiting to be started
//! while its process has the start FIFO open.

use std::fs::{self, File};
use std::io;
use std::io::ErrorKind::NotFound;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use oci_spec::runtime::{Hooks, Process};
use rustix::fs::{CWD, FileType, FlockOperation, Mode, OFlags};
use serde::{Deserialize, Serialize};
use shoal_fs::Durability;

use super::error::{BundleError, Context};
use super::hooks::HookState;
use crate::cgroup::{Cgroup, CgroupHost};
use crate::errors::ignore;
use crate::plan::DeviceRule;
use crate::process_info;
use crate::seccomp::SeccompFilter;

/// The status of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum BundleStatus {
    /// It is being created.
    Creating,
    /// It waits to be started.
    Created,
    /// Its program runs.
    Running,
    /// Its processes are frozen.
    Paused,
    /// It has no process.
    Stopped,
}

/// The state of a container, with the same fields as in runc.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BundleState {
    /// The OCI version of its spec.
    pub oci_version: String,
    /// Its id.
    pub id: String,
    /// Its first process; 0 when that has ended.
    pub pid: u32,
    /// Its status.
    pub status: BundleStatus,
    /// The directory of its spec.
    pub bundle: PathBuf,
    /// Its root on the host.
    pub rootfs: PathBuf,
    /// When it was created.
    pub created: String,
    /// The annotations of its spec.
    #[serde(skip_serializing_if = "serde_json::Value::is_null")]
    pub annotations: serde_json::Value,
    /// The user that created it.
    pub owner: String,
}

/// Identifies a process. It is unique until the next reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessId {
    pub(super) pid: u32,
    start_time: u64,
}

impl ProcessId {
    /// Returns `None` if the process has exited and was reaped.
    pub(super) fn of(pid: u32) -> Option<Self> {
        process_info::start_time(pid).map(|start_time| Self { pid, start_time })
    }

    pub(super) fn is_alive(self) -> bool {
        let is_over = |state| matches!(state, 'Z' | 'X');
        Self::of(self.pid) == Some(self)
            && process_info::stat_field(self.pid, 3).is_some_and(|state| !is_over(state))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: String,
    pub(super) id: String,
    pub(super) bundle: PathBuf,
    pub(super) rootfs: PathBuf,
    pub(super) created: String,
    pub(super) annotations: serde_json::Value,
    /// The cgroup path, relative to the root of each hierarchy.
    pub(super) cgroup: String,
    /// The unit of systemd that the cgroup belongs to.
    pub(super) unit: Option<String>,
    pub(super) maker: ProcessId,
    /// `None` until the container is created.
    pub(super) process: Option<ProcessId>,
    pub(super) own_pids: bool,
    pub(super) own_users: bool,
    /// The settings that later processes inherit from the first one.
    pub(super) spec: Process,
    pub(super) seccomp: Option<SeccompFilter>,
    pub(super) hooks: Hooks,
    /// The spec's device rules. Releases up to 0.2.0 did not record them.
    #[serde(default)]
    pub(super) devices: Option<Vec<DeviceRule>>,
}

impl Record {
    pub(super) fn hook_state<'a>(&'a self, status: &'a str) -> HookState<'a> {
        HookState {
            version: &self.version,
            id: &self.id,
            status,
            bundle: &self.bundle,
            annotations: &self.annotations,
        }
    }

    /// The trees of the machine, and the container's groups in them.
    pub(super) fn groups(&self) -> Result<(CgroupHost, Cgroup), BundleError> {
        let (host, name) = CgroupHost::of_path(&self.cgroup)?;
        let group = host.of(&name).existing();
        Ok((host, group))
    }

    pub(super) fn state(&self, state_dir: &StateDirectory) -> BundleState {
        let status = self.status(state_dir);
        let has_ended = status == BundleStatus::Stopped;
        let process = self.process.filter(|_| !has_ended);
        BundleState {
            oci_version: self.version.clone(),
            id: self.id.clone(),
            pid: process.map_or(0, |process| process.pid),
            status,
            bundle: self.bundle.clone(),
            rootfs: self.rootfs.clone(),
            created: self.created.clone(),
            annotations: self.annotations.clone(),
            owner: "root".to_owned(),
        }
    }

    pub(super) fn status(&self, state_dir: &StateDirectory) -> BundleStatus {
        match self.process {
            None if self.maker.is_alive() => BundleStatus::Creating,
            None => BundleStatus::Stopped,
            Some(process) if !process.is_alive() => BundleStatus::Stopped,
            Some(_) if self.groups().is_ok_and(|(_, group)| group.is_frozen()) => {
                BundleStatus::Paused
            }
            Some(_) if state_dir.open_start().is_ok() => BundleStatus::Created,
            Some(_) => BundleStatus::Running,
        }
    }
}

/// The directory of a container.
#[derive(Clone, Debug)]
pub(super) struct StateDirectory(PathBuf);

impl StateDirectory {
    pub(super) fn start(&self) -> PathBuf {
        self.0.join("start")
    }

    pub(super) fn report(&self) -> PathBuf {
        self.0.join("report")
    }

    fn record(&self) -> PathBuf {
        self.0.join("state.json")
    }

    /// Opens the start FIFO. Fails if no process is waiting on it.
    pub(super) fn open_start(&self) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(rustix::fs::open(self.start(), flags, Mode::empty())?.into())
    }

    pub(super) fn save(&self, record: &Record) -> Result<(), BundleError> {
        let path = self.record();
        let save = || -> io::Result<()> {
            let temporary = self.0.join("state.json.new");
            let json = serde_json::to_vec(record)?;
            shoal_fs::replace_via(&path, &temporary, 0o666, &json, Durability::Volatile)
        };
        save().context(format_args!("write {}", path.display()))
    }

    fn read(&self) -> Result<Record, BundleError> {
        let path = self.record();
        let text = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(BundleError::Missing);
            }
            other => other.context(format_args!("read {}", path.display()))?,
        };
        serde_json::from_slice(&text).map_err(|error| {
            let source = shoal_go_json::ReadError::Syntax(error);
            BundleError::Config { path, source }
        })
    }

    /// Removes the container's state.
    pub(super) fn remove(&self) -> Result<(), BundleError> {
        // The record is removed first, so the container is gone even if this process is killed
        // midway.
        for path in [self.record(), self.start(), self.report()] {
            let _ = fs::remove_file(path);
        }
        ignore(NotFound, fs::remove_dir_all(&self.0))
            .context(format_args!("remove {}", self.0.display()))
    }
}

/// Keeps other commands from changing the container until it is dropped.
pub(super) struct Lock {
    _directory: File,
}

/// All containers of one root directory.
#[derive(Clone, Debug)]
pub struct Containers {
    root: PathBuf,
    pub(super) uses_systemd: bool,
}

impl Containers {
    /// `root` is created when needed. With `uses_systemd`, systemd creates the cgroups, and a spec's cgroup path has the form
    /// `slice:prefix:name`.
    pub fn new(root: PathBuf, uses_systemd: bool) -> Self {
        Self { root, uses_systemd }
    }

    pub(super) fn state_dir(&self, id: &str) -> Result<StateDirectory, BundleError> {
        check_id(id)?;
        Ok(StateDirectory(self.root.join(id)))
    }

    pub(super) fn find(&self, id: &str) -> Result<(StateDirectory, Record), BundleError> {
        let state_dir = self.state_dir(id)?;
        let record = state_dir.read()?;
        Ok((state_dir, record))
    }

    /// Finds a container and locks it against concurrent changes.
    pub(super) fn lock(&self, id: &str) -> Result<(StateDirectory, Record, Lock), BundleError> {
        let state_dir = self.state_dir(id)?;
        let what = format_args!("lock {}", state_dir.0.display());
        let directory = match File::open(&state_dir.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(BundleError::Missing);
            }
            other => other.context(what)?,
        };
        rustix::fs::flock(&directory, FlockOperation::LockExclusive).context(what)?;
        // The previous holder of the lock may have removed the container.
        let record = state_dir.read()?;
        let lock = Lock {
            _directory: directory,
        };
        Ok((state_dir, record, lock))
    }

    /// Creates the directory of a container with its first record.
    pub(super) fn begin(&self, record: &Record) -> Result<StateDirectory, BundleError> {
        let state_dir = self.state_dir(&record.id)?;
        let fresh = StateDirectory(self.root.join(format!(".new-{}", std::process::id())));
        let make = || -> io::Result<()> {
            let mut builder = fs::DirBuilder::new();
            builder.mode(0o700);
            builder.recursive(true).create(&self.root)?;
            builder.recursive(false).create(&fresh.0)?;
            for path in [fresh.start(), fresh.report()] {
                let mode = Mode::from_raw_mode(0o600);
                rustix::fs::mknodat(CWD, path, FileType::Fifo, mode, 0)?;
            }
            Ok(())
        };
        let made = make()
            .context(format_args!("create {}", fresh.0.display()))
            .and_then(|()| fresh.save(record))
            .and_then(|()| match fs::rename(&fresh.0, &state_dir.0) {
                // It replaces an empty directory, which a killed command may have left.
                Err(error) if is_taken(&error) => Err(BundleError::Exists),
                other => other.context(format_args!("create {}", state_dir.0.display())),
            });
        if made.is_err() {
            let _ = fs::remove_dir_all(&fresh.0);
        }
        made.map(|()| state_dir)
    }

    /// All containers, by their ids.
    pub fn list(&self) -> Result<Vec<BundleState>, BundleError> {
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other.context(format_args!("read {}", self.root.display()))?,
        };
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let mut names: Vec<String> = names.filter(|name| check_id(name).is_ok()).collect();
        names.sort_unstable();
        let mut states = Vec::new();
        for name in names {
            match self.state(&name) {
                Err(BundleError::Missing) => {}
                state => states.push(state?),
            }
        }
        Ok(states)
    }

    /// Returns the state of a container.
    pub fn state(&self, id: &str) -> Result<BundleState, BundleError> {
        let (state_dir, record) = self.find(id)?;
        Ok(record.state(&state_dir))
    }

    /// Returns the spec of the container's first process, as a template for additional processes.
    pub fn process(&self, id: &str) -> Result<Process, BundleError> {
        Ok(self.find(id)?.1.spec)
    }
}

fn is_taken(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EEXIST | libc::ENOTEMPTY | libc::ENOTDIR)
    )
}

/// Accepts the same characters as runc.
fn check_id(id: &str) -> Result<(), BundleError> {
    let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let is_valid = id.starts_with(is_word)
        && id.len() <= 255
        && id
            .chars()
            .all(|letter| is_word(letter) || "+-.".contains(letter));
    if is_valid {
        return Ok(());
    }
    Err(BundleError::Id(id.to_owned()))
}

/// Canonicalizes a path, for [`Record::rootfs`] and similar fields.
pub(super) fn absolute(path: &Path) -> Result<PathBuf, BundleError> {
    fs::canonicalize(path).context(format_args!("open {}", path.display()))
}
