//! The cgroups of containers: `<mount>/<parent>/<id>` in the v2 tree and in every v1 hierarchy that the host mounts. A
//! group's name may also be a path from the mount, `/<any>/<id>`, if the user chose the parent.
//!
//! - Each container has a v2 directory whenever a v2 tree is mounted, with or without controllers: `cgroup.kill`,
//!   `cgroup.freeze`, `CLONE_INTO_CGROUP` and device programs work on any v2 tree.
//! - Creation writes no foreign pid to `cgroup.procs`, which takes a global lock and an RCU grace period (5 ms). The child
//!   is cloned into its v2 group and writes `0` into the `tasks` file of each v1 group itself (0.2 ms).
//! - Directories are found from the id alone, so whatever a dead supervisor left can be removed.

mod allowance;
mod background;
mod custom_path;
mod device;
mod error;
mod group;
mod host;
mod oom_log;
mod statistics;
mod support;
mod write;

pub use self::allowance::{Allowance, Footprint};
pub(crate) use self::error::CgroupError;
pub(crate) use self::group::Cgroup;
pub(crate) use self::host::CgroupHost;
pub use self::statistics::{BlockStatistic, CpuStatistics, Detail, MemoryStatistics, Statistics};
pub use self::support::LimitSupport;
pub(crate) use self::write::{io_weight, shares_to_weight, with_current};
