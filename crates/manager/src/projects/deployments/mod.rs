//! The cluster's side of `shoal deploy`. All functions are pure.
//!
//! 1. The client acquires the lease of its stack, and renews it every few seconds.
//! 2. Each of its writes is committed together with `Change::UseLease`. After another deployment
//!    has taken over, or the stack was removed, `apply` rejects those writes.
//! 3. The client releases the lease. A successful deployment replaces it with a record.
//!
//! If the client gives up or disappears after a write, its lease stays. It is listed as a problem
//! until another deployment finishes. A lease for another action, such as a restart, only
//! excludes other clients.

pub mod configs;
pub mod data;
pub mod events;
pub mod facts;
mod history;
mod lease;
mod migrations;
mod promotion;
pub mod recipe;
mod records;
mod retention;
#[cfg(test)]
mod tests;

pub use self::{
    history::{Outcome, Report, follows_restore, history},
    lease::{deployer, is_running},
    migrations::unmigrated_volumes,
    promotion::promotion,
    records::{add_logins, record_of, records},
};
pub(crate) use self::{
    lease::{acquire, lease_of, marks, record_restore, release, set_renewal},
    records::images,
    retention::maintenance,
};
