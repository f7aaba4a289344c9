//! The types that make up a plan, which is the validated description of a container to create.

use std::path::PathBuf;

use oci_spec::runtime::Spec;
use serde::{Deserialize, Serialize};

use super::file::ContainerFile;
use super::hooks::HookPlan;
use crate::id_map::IdMap;
use crate::seccomp::SeccompFilter;
use crate::sys::mount::MountAttributes;
use crate::sys::process::CapabilitySets;
use crate::sys::terminal::TerminalSize;

/// A validated description of a container to create.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) id: String,
    pub(crate) rootfs: Rootfs,
    pub(crate) layer: Layer,
    #[serde(default)]
    pub(crate) storage: StorageDriver,
    pub(crate) readonly_root: bool,
    pub(crate) namespaces: Namespaces,
    pub(crate) hostname: Option<String>,
    pub(crate) domainname: Option<String>,
    pub(crate) mounts: Vec<MountPlan>,
    pub(crate) devices: Vec<DeviceNode>,
    pub(crate) masked_paths: Vec<String>,
    pub(crate) readonly_paths: Vec<String>,
    /// The sysctls to set: paths below `/proc/sys`, and their values.
    pub(crate) sysctls: Vec<(String, String)>,
    #[serde(default)]
    pub(crate) hooks: Vec<HookPlan>,
    /// The path of the container's cgroups, if they are not below the parent group that containers normally share.
    #[serde(default)]
    pub(crate) group: Option<String>,
    pub(crate) limits: Limits,
    pub(crate) device_rules: Vec<DeviceRule>,
    pub(crate) seccomp: Option<SeccompFilter>,
    pub(crate) process: ProcessPlan,
    pub(crate) etc: EtcFiles,
    pub(crate) files: Vec<ContainerFile>,
    pub(crate) log: LogConfig,
    /// The external runtime that creates the container, if any.
    #[serde(default)]
    pub(crate) other: Option<ExternalRuntime>,
}

/// The image's layers, under the container's writable layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rootfs {
    /// The directory that the names in `lower` are relative to.
    pub layers_dir: PathBuf,
    /// The layer directories, top layer first. The names are short and relative so that many layers fit into the one page of
    /// mount(2) options.
    pub lower: Vec<String>,
}

/// The contents of the per-container files that are bind mounted into `/etc`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcFiles {
    /// `/etc/hostname`.
    pub hostname: Vec<u8>,
    /// `/etc/hosts`.
    pub hosts: Vec<u8>,
    /// `/etc/resolv.conf`.
    pub resolv_conf: Vec<u8>,
}

/// Controls how much of the container's output is kept, like the options of Docker's `json-file` driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogConfig {
    /// The size in bytes at which the log is rotated; `None` for no rotation (Docker's default).
    pub max_size: Option<u64>,
    /// How many files are kept, the current one included; at least 1.
    pub max_files: u32,
    /// The container's owner has not chosen `max_size`, so `reserve` applies, and readers are told
    /// when lines are missing.
    pub has_default_limit: bool,
    /// A log without its own `max_size` stops growing when fewer bytes than this are free on its disk.
    pub reserve: u64,
    /// Read and discard the output, like Docker's `none` driver.
    pub discard: bool,
    /// Attributes that are written to the `attrs` field of every log entry.
    pub attributes: std::collections::BTreeMap<String, String>,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            max_size: None,
            max_files: 1,
            has_default_limit: false,
            reserve: 0,
            discard: false,
            attributes: std::collections::BTreeMap::new(),
        }
    }
}

/// The lifetime of a container's writable layer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layer {
    /// The layer is discarded after a reboot, and `fsync` has no effect on it.
    #[default]
    Volatile,
    /// The layer is kept across exits, restarts and reboots until it is deleted.
    Kept,
}

/// How a container's root is created from its image's layers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageDriver {
    /// The layers are mounted with overlayfs.
    #[default]
    Overlay,
    /// The layers are copied.
    Vfs,
}

impl StorageDriver {
    /// Returns Docker's name for the driver.
    pub fn name(self) -> &'static str {
        match self {
            Self::Overlay => "overlay2",
            Self::Vfs => "vfs",
        }
    }
}

/// The program's standard input. With a terminal, the input is always the terminal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// No input. The program reads `/dev/null`.
    #[default]
    Nothing,
    /// The program reads the data written with [`crate::Runtime::input`], and never sees end of file.
    Open,
    /// Like `Open`, but the input ends when the writer is dropped.
    Once,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Namespaces {
    /// The `CLONE_NEW*` flags to pass to `clone`. The cgroup namespace is created later, once the process is in its cgroup.
    pub(crate) clone_flags: u64,
    pub(crate) cgroup: bool,
    /// Existing namespaces that the process joins, each with its `CLONE_NEW*` flag.
    pub(crate) joined: Vec<(u64, PathBuf)>,
    /// The PID namespace in which to create the process. A running process cannot change its PID namespace.
    pub(crate) pids_of: Option<PathBuf>,
    /// The mapping of the container's user namespace, or `None` for the host's user namespace.
    #[serde(default)]
    pub(crate) remap: Option<IdMap>,
}

impl Namespaces {
    /// Returns whether the container has a private namespace of the type that the `CLONE_NEW*` flag names.
    pub(crate) fn owns(&self, flag: libc::c_int) -> bool {
        self.clone_flags & u64::from(flag.cast_unsigned()) != 0
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ProcessPlan {
    pub(crate) args: Vec<String>,
    pub(crate) env: Vec<String>,
    pub(crate) cwd: String,
    /// The user in Docker's syntax. If empty, `uid` and `gid` apply.
    pub(crate) user: String,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Group names or numbers added to those of the user.
    pub(crate) groups: Vec<String>,
    pub(crate) umask: u32,
    pub(crate) capabilities: CapabilitySets,
    pub(crate) rlimits: Vec<Rlimit>,
    pub(crate) no_new_privileges: bool,
    /// The AppArmor profile. With `None`, the process inherits the daemon's, which is usually
    /// unconfined.
    #[serde(default)]
    pub(crate) apparmor: Option<String>,
    pub(crate) oom_score_adj: Option<i32>,
    /// Run as the child of a small init that reaps orphans and forwards signals.
    pub(crate) init: bool,
    /// Whether to allocate a terminal.
    #[serde(default)]
    pub(crate) terminal: bool,
    /// The initial size of the terminal.
    #[serde(default)]
    pub(crate) terminal_size: Option<TerminalSize>,
    /// The standard input if there is no terminal.
    #[serde(default)]
    pub(crate) input: Input,
}

/// The settings that exec processes inherit from a container's first process. They are saved next to the container's record, so
/// that they survive a restart of the supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Confinement {
    pub(crate) process: ProcessPlan,
    pub(crate) seccomp: Option<SeccompFilter>,
    /// The default open file limit.
    pub(crate) descriptors: Rlimit,
    /// See [`Namespaces::remap`].
    #[serde(default)]
    pub(crate) remap: Option<IdMap>,
}

/// An additional process in a running container. Fields that are `None` are inherited from the first
/// process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ExecPlan {
    pub(crate) args: Vec<String>,
    /// Overrides the container's environment.
    pub(crate) env: Vec<String>,
    pub(crate) user: Option<String>,
    pub(crate) cwd: Option<String>,
    /// The timeout in milliseconds, after which the process and its descendants are killed.
    pub(crate) timeout_ms: Option<u64>,
    /// How many bytes to keep from the start of the output.
    pub(crate) output_limit: usize,
}

/// A process that a user starts in a running container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SessionPlan {
    /// The process to run. Its timeout and output limit are ignored.
    pub(crate) exec: ExecPlan,
    /// Whether the process gets all capabilities.
    pub(crate) privileged: bool,
    pub(crate) terminal: bool,
    pub(crate) size: Option<TerminalSize>,
    /// Whether stdin, stdout and stderr are attached. Applies only without a terminal.
    pub(crate) streams: [bool; 3],
}

impl Confinement {
    /// Returns the container's process settings with the overrides of `plan` applied.
    pub(crate) fn process_of(&self, plan: &ExecPlan) -> ProcessPlan {
        let mut process = self.process.clone();
        process.args.clone_from(&plan.args);
        (process.init, process.terminal) = (false, false);
        for entry in &plan.env {
            let key = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
            let own = key(entry);
            process.env.retain(|known| key(known) != own);
            // A name without a value only removes the variable.
            if entry.contains('=') {
                process.env.push(entry.clone());
            }
        }
        if let Some(user) = &plan.user {
            process.user.clone_from(user);
            (process.uid, process.gid) = (0, 0);
        }
        if let Some(cwd) = &plan.cwd {
            process.cwd.clone_from(cwd);
        }
        process
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Rlimit {
    pub(crate) resource: u32,
    pub(crate) soft: u64,
    pub(crate) hard: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountPlan {
    pub(crate) target: String,
    pub(crate) kind: MountKind,
    pub(crate) attributes: MountAttributes,
    /// Whether the attributes also apply to submounts, as with `rro`.
    pub(crate) recursive_attributes: bool,
    /// The attribute bits that apply to the top mount only, even if `recursive_attributes` is set.
    #[serde(default)]
    pub(crate) top_only: u64,
    /// Copy the image's contents at the target into a new tmpfs, or into the mounted directory if it is
    /// empty.
    pub(crate) copy_up: bool,
    /// In a remapped container, idmap the bind mount if its file system supports that.
    #[serde(default)]
    pub(crate) remap: bool,
}

impl MountPlan {
    pub(crate) fn is_read_only_tmpfs(&self) -> bool {
        matches!(&self.kind, MountKind::Filesystem { kind, .. } if kind == "tmpfs")
            && self.attributes.set & crate::sys::mount::RDONLY != 0
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MountKind {
    Bind {
        source: PathBuf,
        recursive: bool,
    },
    /// A path below a directory. Links cannot lead out of the directory.
    Within {
        directory: PathBuf,
        path: String,
        recursive: bool,
    },
    /// A path inside an image. The layers are listed top first, in the same form as those of the root.
    Image {
        lower: Vec<String>,
        path: String,
    },
    Filesystem {
        kind: String,
        source: String,
        data: String,
    },
    /// The container's view of its cgroups, built from the host's cgroup mounts.
    Cgroup,
}

impl MountKind {
    /// Whether the source is on the host.
    pub(crate) fn is_bind(&self) -> bool {
        matches!(
            self,
            Self::Bind { .. } | Self::Within { .. } | Self::Image { .. }
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeviceNode {
    pub(crate) path: String,
    /// `S_IFCHR`, `S_IFBLK` or `S_IFIFO`, with the permission bits.
    pub(crate) mode: u32,
    pub(crate) major: u32,
    pub(crate) minor: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// A rule of the device cgroup. A field that is `None` matches any value. Later rules take precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct DeviceRule {
    pub(crate) allow: bool,
    pub(crate) kind: Option<DeviceKind>,
    pub(crate) major: Option<u32>,
    pub(crate) minor: Option<u32>,
    pub(crate) read: bool,
    pub(crate) write: bool,
    pub(crate) mknod: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum DeviceKind {
    Block,
    Character,
}

/// Resource limits in the units of the OCI spec. `None` keeps the kernel's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    /// The memory limit in bytes, or -1 for no limit. `swap` limits memory and swap together.
    pub(crate) memory: Option<i64>,
    pub(crate) memory_reservation: Option<i64>,
    pub(crate) swap: Option<i64>,
    pub(crate) swappiness: Option<u64>,
    pub(crate) disable_oom_killer: bool,
    /// The relative CPU weight as cgroup v1 shares, from 2 to 262144.
    pub(crate) cpu_shares: Option<u64>,
    /// Microseconds of CPU time in each period; -1 is unlimited.
    pub(crate) cpu_quota: Option<i64>,
    pub(crate) cpu_period: Option<u64>,
    #[serde(default)]
    pub(crate) cpu_burst: Option<u64>,
    #[serde(default)]
    pub(crate) cpu_idle: Option<i64>,
    pub(crate) cpuset_cpus: Option<String>,
    pub(crate) cpuset_mems: Option<String>,
    /// The maximum number of processes, or -1 for no limit.
    pub(crate) pids: Option<i64>,
    /// The relative block I/O weight, from 10 to 1000.
    pub(crate) blkio_weight: Option<u16>,
    /// The weights of individual devices, by major and minor number.
    #[serde(default)]
    pub(crate) device_weights: Vec<(i64, i64, u16)>,
    pub(crate) throttles: Vec<Throttle>,
    /// The huge page limits. Each has a page size, such as `2MB`, and a limit in bytes.
    #[serde(default)]
    pub(crate) huge_pages: Vec<(String, u64)>,
    /// Raw cgroup v2 settings: file names and their values.
    pub(crate) unified: Vec<(String, String)>,
}

impl Limits {
    /// Returns the optional cgroup v1 controllers that these limits need.
    pub(crate) fn extra_controllers(&self) -> Vec<&'static str> {
        let mut needed = Vec::new();
        if self.cpuset_cpus.is_some() || self.cpuset_mems.is_some() {
            needed.push("cpuset");
        }
        if self.blkio_weight.is_some()
            || !self.throttles.is_empty()
            || !self.device_weights.is_empty()
        {
            needed.push("blkio");
        }
        needed
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Throttle {
    pub(crate) major: i64,
    pub(crate) minor: i64,
    pub(crate) rate: u64,
    pub(crate) kind: ThrottleKind,
}

/// What a limit on a block device counts, per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ThrottleKind {
    ReadBytes,
    WriteBytes,
    ReadOperations,
    WriteOperations,
}

/// Another program that creates and starts a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ExternalRuntime {
    pub(crate) program: PathBuf,
    pub(crate) spec: Spec,
}
