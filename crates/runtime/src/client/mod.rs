//! The daemon's client of the supervisor.

mod attach;
mod config;
mod connection;
mod data;
mod discard;
mod discovery;
mod dropped;
mod error;
mod exec;
mod executor;
mod fake;
mod host_mount;
mod layers;
mod link;
mod logs;
mod remount;
mod resources;
mod root;
mod runtime;
mod session;
mod storage;
mod streams;
mod unmount;
mod watches;

pub use attach::ContainerOutput;
pub use config::RuntimeConfig;
pub use data::{DataPaths, Keep};
pub use discovery::{RunningSupervisor, running_supervisors};
pub use error::{
    CreateError, DeleteError, ExecError, HostMountError, LogError, OpenError, OperationError,
    StartError,
};
pub use exec::ExecSpec;
pub use fake::FakeSupervisor;
pub use host_mount::{HostMount, own_mounts_below};
pub use logs::{LogLine, LogOptions, open_log};
pub use root::{ContainerRoot, Population};
pub use runtime::{Runtime, Sandbox};
pub use session::{ExecStart, ExecStreams, ExecTerminal, RunningExec};
pub use storage::Changes;
pub use streams::InputWriter;
