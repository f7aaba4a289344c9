//! The paths of a node's and a container's files.

use std::path::{Path, PathBuf};

/// The two roots of a daemon.
#[derive(Clone, Debug)]
pub(crate) struct Paths {
    pub(crate) exec_root: PathBuf,
    pub(crate) state_root: PathBuf,
}

impl Paths {
    /// Creates a value that is valid only for paths below the exec root.
    pub(crate) fn of_exec_root(exec_root: PathBuf) -> Self {
        Self {
            exec_root,
            state_root: PathBuf::new(),
        }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.exec_root.join("supervisor.sock")
    }

    pub(crate) fn lock(&self) -> PathBuf {
        self.exec_root.join("supervisor.lock")
    }

    pub(crate) fn supervisor_log(&self) -> PathBuf {
        self.state_root.join("supervisor.log")
    }

    /// Describes the batch of output being written, whose bytes are in the spool; see
    /// `supervisor::journal`.
    pub(crate) fn journal(&self) -> PathBuf {
        self.exec_root.join("journal")
    }

    pub(crate) fn spool(&self) -> PathBuf {
        self.exec_root.join("spool")
    }

    /// Counters of log lines that could not be stored; see `supervisor::dropped`.
    pub(crate) fn dropped(&self) -> PathBuf {
        self.exec_root.join("dropped")
    }

    pub(crate) fn bundles(&self) -> PathBuf {
        self.exec_root.join("containers")
    }

    /// Sandboxes that wait for a container; see `supervisor::pool`.
    pub(crate) fn sandboxes(&self) -> PathBuf {
        self.exec_root.join("warm")
    }

    /// The paths of a sandbox, laid out like a container's. It has a bundle and no state yet.
    pub(crate) fn sandbox(&self, name: &str) -> ContainerPaths {
        ContainerPaths {
            bundle: self.sandboxes().join(name),
            state: self.states().join(name),
            base: self.base(),
            id: name.to_owned(),
        }
    }

    pub(crate) fn states(&self) -> PathBuf {
        self.state_root.join("containers")
    }

    /// The base layer below every image. It contains the standard mount points, so that they are not created in a
    /// container's writable layer. It is on the same file system as that layer, so that an overlay's files report one
    /// device.
    pub(crate) fn base(&self) -> PathBuf {
        self.state_root.join("base")
    }

    /// Directories that are being deleted. Leftovers from a crash are removed at the next start.
    pub(crate) fn trash(&self) -> PathBuf {
        self.state_root.join("removing")
    }

    pub(crate) fn container(&self, id: &str) -> ContainerPaths {
        ContainerPaths {
            bundle: self.bundles().join(id),
            state: self.states().join(id),
            base: self.base(),
            id: id.to_owned(),
        }
    }
}

/// The directories of one container: the bundle lives as long as the container, the state as long as its data.
#[derive(Clone, Debug)]
pub(crate) struct ContainerPaths {
    pub(crate) bundle: PathBuf,
    pub(crate) state: PathBuf,
    /// See [`Paths::base`].
    pub(crate) base: PathBuf,
    id: String,
}

impl ContainerPaths {
    /// The prefix of the file names of [`Self::session`].
    pub(crate) const SESSION_PREFIX: &'static str = "session-";

    /// The record of a process that was started in the container; see `supervisor::session`.
    pub(crate) fn session(&self, pid: u32) -> PathBuf {
        self.bundle.join(format!("{}{pid}", Self::SESSION_PREFIX))
    }

    pub(crate) fn record(&self) -> PathBuf {
        self.bundle.join("record.json")
    }

    /// The settings that later processes inherit from the container's first one; see
    /// `plan::Confinement`.
    pub(crate) fn confinement(&self) -> PathBuf {
        self.bundle.join("confinement.json")
    }

    /// Contains the name of the container's cgroups if it differs from the id; see [`Self::group`].
    pub(crate) fn group_name(&self) -> PathBuf {
        self.bundle.join("group")
    }

    /// The name of the container's cgroups. A sandbox's cgroups cannot be renamed when a container takes it
    /// over.
    pub(crate) fn group(&self) -> String {
        std::fs::read_to_string(self.group_name()).unwrap_or_else(|_| self.id.clone())
    }

    pub(crate) fn rootfs(&self) -> PathBuf {
        self.bundle.join("rootfs")
    }

    /// The FIFO a container's stream goes through.
    pub(crate) fn fifo(&self, stream: crate::Stream) -> PathBuf {
        self.bundle.join(stream.name())
    }

    /// The FIFO that the container reads its input from.
    pub(crate) fn input(&self) -> PathBuf {
        self.bundle.join("stdin")
    }

    /// The FIFO for resizing the container's terminal, if it has one; see `supervisor::relay`.
    pub(crate) fn sizes(&self) -> PathBuf {
        self.bundle.join("sizes")
    }

    /// Writing one byte to this FIFO starts a created container.
    pub(crate) fn start_fifo(&self) -> PathBuf {
        self.bundle.join("start")
    }

    /// The FIFO on which the container's process reports readiness or a failure.
    pub(crate) fn report_fifo(&self) -> PathBuf {
        self.bundle.join("report")
    }

    /// The mount point of the container's own files during creation, only in its mount namespace.
    pub(crate) fn files(&self) -> PathBuf {
        self.bundle.join("files")
    }

    /// The directory in which bind sources are mounted for an external runtime.
    pub(crate) fn bound(&self) -> PathBuf {
        self.bundle.join("bound")
    }

    /// The file in which an external runtime writes the pid of the container's first process.
    pub(crate) fn pid_file(&self) -> PathBuf {
        self.bundle.join("pid")
    }

    /// Exists if a container of an external runtime was OOM-killed.
    pub(crate) fn oom_killed(&self) -> PathBuf {
        self.bundle.join("oom-killed")
    }

    /// Reads the pid of the first process of an external runtime's container.
    pub(crate) fn first_process(&self) -> Option<u32> {
        let text = std::fs::read_to_string(self.pid_file()).ok()?;
        text.trim().parse().ok()
    }

    /// The latest output, for attached clients; see `supervisor::replay`.
    pub(crate) fn replay(&self) -> PathBuf {
        self.bundle.join("replay")
    }

    /// The incomplete last line of a stream.
    pub(crate) fn partial_line(&self, stream: crate::Stream) -> PathBuf {
        self.bundle.join(format!("{}.partial", stream.name()))
    }

    /// The directory with the container's `hostname`, `hosts` and `resolv.conf`. Programs find their container's id by
    /// `/containers/ID/hostname` in their mount table. It is on disk, because the container may append to the files.
    pub(crate) fn etc(&self) -> PathBuf {
        let legacy = self.legacy_etc();
        if legacy.is_dir() {
            legacy
        } else {
            self.state.clone()
        }
    }

    /// Where a container that was started by release 0.2.0 or earlier has these files.
    pub(crate) fn legacy_etc(&self) -> PathBuf {
        self.state.join("etc")
    }

    pub(crate) fn upper(&self) -> PathBuf {
        self.state.join("upper")
    }

    pub(crate) fn work(&self) -> PathBuf {
        self.state.join("work")
    }

    /// The container's root and its index, if it was created with the `vfs` driver; see `child::vfs`.
    pub(crate) fn copy(&self) -> PathBuf {
        self.state.join("copy")
    }

    /// Exists until it has been checked that the layer is no longer mounted; see `child::overlay`.
    pub(crate) fn trial(&self) -> PathBuf {
        self.state.join("trial")
    }

    /// Contains the boot id (random(4)) from when the writable layer was created.
    pub(crate) fn boot(&self) -> PathBuf {
        self.state.join("boot")
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.state.join(format!("{}-json.log", self.id))
    }
}

/// The mode bit of a log file that continues an earlier file. If the oldest file has it, the start
/// of the log is lost. Linux ignores the sticky bit of a file, and it stays through renames and links.
pub const CONTINUES_LOG: u32 = 0o1000;

/// The `n`-th older file of a log; 0 is the log itself.
pub fn rotated(log: &Path, n: u32) -> PathBuf {
    if n == 0 {
        return log.to_path_buf();
    }
    let mut name = log.as_os_str().to_owned();
    name.push(format!(".{n}"));
    name.into()
}
