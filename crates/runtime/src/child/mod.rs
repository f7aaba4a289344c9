//! Sets up a container from inside its process, between clone3(2) and the exec of its command.
//!
//! The process is a copy of the single-threaded supervisor, already in its namespaces and v2 cgroup. It sets up the
//! container in the order below, reports readiness on the report FIFO, drops its privileges, waits for one byte from the
//! start FIFO and executes the program. If its filter would forbid waiting, it drops its privileges after the wait. Both
//! FIFOs are held open read-write, so a supervisor that dies meanwhile can be replaced.
//!
//! Ordering constraints:
//! - cgroups before the cgroup namespace, whose root is its creator's current cgroup;
//! - the v1 cgroups and the state directory are used only after the supervisor has opened the [`Gate`];
//! - host paths (bind sources, FIFOs, layers) are opened before `pivot_root`;
//! - sysctls and the working directory before `/proc/sys` and the root become read-only;
//! - a user namespace is entered after all mounts, which need the host's capabilities;
//! - without `no_new_privileges` a filter needs `CAP_SYS_ADMIN`, so it comes before capabilities are dropped; with it, as late as
//!   possible, so that it need not allow what the runtime itself does.

mod bundle;
mod container;
mod copy;
mod devices;
mod directories;
mod enter;
mod exec;
mod external_runtime;
mod failure;
mod files;
mod gate;
mod hooks;
mod in_root;
mod init;
mod join;
mod layers;
mod loader;
mod overlay;
mod populate;
mod procfs;
mod rootfs;
mod sandbox;
mod setup;
mod sources;
mod stage;
mod sysctl;
mod target;
mod terminal;
mod user;
mod user_namespace;
mod vfs;

pub(crate) use bundle::{BundleSetup, run as become_bundle};
pub(crate) use container::run;
pub(crate) use enter::{ExecSetup, Streams, enter};
pub(crate) use external_runtime::{KeeperSetup, keep};
pub(crate) use failure::{ChildFailure, READY};
pub(crate) use gate::Gate;
pub use in_root::open_subpath;
pub(crate) use join::{BundleExecSetup, join};
pub use populate::{needs_population, recover_population};
pub(crate) use rootfs::{ETC, make_base, mount_detached};
pub(crate) use sandbox::{SandboxSetup, WARM, wait};
pub(crate) use sources::copy_up;
pub(crate) use user_namespace::UserNamespace;
pub(crate) use vfs::write_changes;
