//! Forks: isolated copies of a project, which expire.
//!
//! 1. `plan` checks the request, and finds the data with `search`.
//! 2. One command stores the fork's record. From then on, `stacks` cleans up after any failure.
//! 3. The nodes capture the data as for a restore point, and keep it under the fork's names.
//!    The data of an earlier point is `restored` under those names instead.
//! 4. One command installs the project's `objects` under those names.
//!
//! [`shoal_types::fork`] has the rules of the isolation. Only `run` and `restored` perform IO.
//!
//! The name of a fork stays isolated until its data is gone. Backups, retirements and the list of
//! problems leave its services and volumes out.

mod exclusion;
mod objects;
mod plan;
mod request;
mod restored;
mod run;
mod search;
mod sources;
#[cfg(test)]
mod tests;

pub use self::{exclusion::is_in_fork, request::Request};
pub(crate) use self::{exclusion::without_forks, run::Jobs, sources::waits_for_node};

#[cfg(test)]
pub(crate) use self::plan::plan;
