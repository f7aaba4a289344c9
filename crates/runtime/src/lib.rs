//! Runs containers from OCI specs.
//!
//! A daemon holds a [`Runtime`], a client of one small *supervisor* process per node. The supervisor creates the
//! containers, is their parent, writes their logs and records their exit statuses ([`supervisor_main`]). This crate
//! guarantees:
//!
//! - Containers outlive the daemon and the supervisor; a new supervisor adopts them with their output and exit statuses.
//! - Every part of a spec is applied or rejected by name ([`InvalidSpec`]); none is silently ignored.
//! - Every operation is idempotent by container id, and a failed one leaves nothing behind: no process, mount, cgroup,
//!   FIFO or directory.
//! - A container's mounts live in its own mount namespace and disappear with it.
//! - Clients that read a container's output or run processes in it can slow down only that container.
//!
//! The crate has no concept of tasks, services, nodes, registries or networks. Callers attach a network between
//! [`Runtime::create`] and [`Runtime::start`], through the network namespace in [`Sandbox`].

mod capability;
mod cgroup;
mod child;
mod client;
mod errors;
mod id_map;
mod idle_memory;
mod log_view;
mod mountinfo;
pub mod oci;
mod paths;
mod plan;
mod process_info;
mod protocol;
mod quota;
mod seccomp;
mod state;
mod supervisor;
mod sys;

pub use capability::capability_names;
pub use cgroup::{
    Allowance, BlockStatistic, CpuStatistics, Detail, Footprint, LimitSupport, MemoryStatistics,
    Statistics,
};
pub use child::{needs_population, open_subpath, recover_population};
pub use client::{Changes, ContainerOutput, ContainerRoot, FakeSupervisor, Population};
pub use client::{
    CreateError, DataPaths, DeleteError, ExecError, ExecSpec, ExecStart, ExecStreams, ExecTerminal,
    HostMount, HostMountError, InputWriter, Keep, LogError, LogLine, LogOptions, OpenError,
    OperationError, RunningExec, RunningSupervisor, Runtime, RuntimeConfig, Sandbox, StartError,
    open_log, own_mounts_below, running_supervisors,
};
pub use id_map::{FileOwnerGuard, IdMap, IdRanges, InvalidRanges, UnmappedId};
pub use idle_memory::release_idle_memory;
pub use log_view::LogView;
pub use paths::{CONTINUES_LOG, rotated};
pub use plan::{
    ContainerFile, CreateRequest, EtcFiles, Input, InvalidSpec, Layer, LogConfig, Rootfs,
    StorageDriver, ThrottleKind, default_spec,
};
pub use process_info::boot_id;
pub use quota::{QuotaError, set_quota};
pub use seccomp::{
    ProfileError, SeccompError, SeccompFilter, default_seccomp, docker_profile, section_of_default,
    section_of_profile,
};
pub use shoal_fs::{remove_tree, tree_size};
pub use shoal_process::{is_in_user_namespace, mapped_groups, mapped_owner};
pub use state::{ContainerState, ExecOutcome, ExitStatus, Phase, Started, Stream};
pub use supervisor::supervisor_main;
pub use sys::mount::kernel_is_new_enough;
pub use sys::process::signal;
pub use sys::terminal::TerminalSize;

/// A signal that can be sent to a container.
pub use rustix::process::Signal;
