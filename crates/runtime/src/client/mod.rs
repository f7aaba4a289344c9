//! The daemon's side: a handle that finds, starts and follows the supervisor.

mod attach;
mod connection;
mod data;
mod dropped;
mod error;
mod exec;
mod fake;
mod host_mount;
mod layers;
mod link;
mod living;
mod logs;
mod renew;
mod resources;
mod root;
mod runtime;
mod session;
mod streams;
mod unmount;
mod watches;

pub use attach::ContainerOutput;
pub use data::{Keep, Places};
pub use error::{
    CreateError, DeleteError, ExecError, HostMountError, LogError, OpenError, OperationError,
    SignalError, StartError, WaitError,
};
pub use exec::{ExecOutcome, ExecSpec};
pub use fake::FakeSupervisor;
pub use host_mount::{HostMount, own_mounts_below};
pub use living::{LivingSupervisor, living_supervisors};
pub use logs::{LogLine, LogOptions};
pub use root::Population;
pub use runtime::{CreateRequest, Runtime, RuntimeConfig, Sandbox};
pub use session::{ExecStart, ExecStreams, ExecTerminal, RunningExec};
pub use streams::{InputWriter, TerminalSize};
