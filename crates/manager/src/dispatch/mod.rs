//! The dispatcher: sends assignments to agents, and commits their reports.

pub(crate) mod assignments;
mod networks;
mod ports;
pub(crate) mod reports;
mod session;
mod stops;
#[cfg(test)]
mod tests;

pub(crate) use assignments::managers;
pub use assignments::{SharedParts, assignments, assignments_with};
pub use session::assignment_message;
pub(crate) use session::{Caller, SessionEnd, not_a_member, serve};
pub use stops::{Confirmed, Stops};
