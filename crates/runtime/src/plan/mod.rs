//! Plans: OCI specs that are validated and resolved into the values that the supervisor's system calls take.
//!
//! [`Plan::new`] is the only conversion from a spec to a plan. It rejects every unsupported field by name, so that none is
//! silently ignored. A plan is plain data and is sent to the supervisor as JSON.

mod bundle;
mod default;
mod error;
mod external_runtime;
mod file;
mod hooks;
mod limits;
mod mounts;
mod prepare;
mod process;
mod remap;
mod shape;
mod sysctl;
mod types;
mod unsupported;

pub(crate) use bundle::{BundlePlan, Mappings};
pub use default::default_spec;
pub use error::InvalidSpec;
pub(crate) use external_runtime::{HostPaths, PrivateFile};
pub use file::ContainerFile;
pub(crate) use hooks::HookPlan;
pub(crate) use limits::{change, device_rules};
pub use mounts::KNOWN_OPTIONS;
pub use prepare::CreateRequest;
pub(crate) use prepare::check_id;
pub(crate) use shape::{STAGED, Shape};
pub(crate) use types::{
    Confinement, DeviceKind, DeviceNode, DeviceRule, ExecPlan, ExternalRuntime, Limits, MountKind,
    MountPlan, Namespaces, Plan, ProcessPlan, Rlimit, SessionPlan,
};
pub use types::{EtcFiles, Input, Layer, LogConfig, Rootfs, StorageDriver, ThrottleKind};
