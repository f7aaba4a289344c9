//! Ends the deployments that are cancelled, or whose client has gone.
//!
//! 1. A cancellation is stored in the lease. Its holder learns of it at the next renewal, confirms
//!    that, and undoes the deployment.
//! 2. If the holder does not confirm or stops renewing, the leader starts the confined process that
//!    also deploys followed projects. That process examines the project, and rolls it back if the
//!    deployment was cancelled or has broken something.
//!
//! No step is stored. The process plans from the last record and the current services, so a new
//! leader simply starts it again. `run` and `abort` perform the IO, and `plan` is pure.

mod abort;
pub(super) mod plan;
mod run;

pub use self::plan::is_pending;
pub(crate) use self::run::run;
