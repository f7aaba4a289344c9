//! The dispatcher: sends assignments to agents, and commits their reports.

mod affected;
pub(crate) mod assignments;
mod link;
mod networks;
mod peers;
mod ports;
pub(crate) mod reports;
#[cfg(test)]
mod round_tests;
pub(crate) mod rounds;
mod session;
mod stops;
#[cfg(test)]
mod tests;

pub(crate) use assignments::managers;
pub use assignments::{SharedParts, assignments, assignments_with};
pub use link::assignment_message;
pub(crate) use link::{Link, Update};
pub(crate) use session::{Caller, SessionEnd, not_a_member, serve};
pub use stops::{Confirmed, Stops};
