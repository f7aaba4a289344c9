//! The HTTP router: a reverse proxy that runs in its own processes on each node.
//!
//! [`table`] is its configuration, which `routing` indexes for lookups. `serve` takes a request
//! from a `client` to a `backend`, and [`process`] keeps the router running across restarts.
//!
//! "An HTTPS request" in `ARCHITECTURE.md` describes each step and its failures.

mod access_log;
mod backend;
mod client;
mod failure;
mod limits;
mod probe;
pub mod process;
mod router;
mod routing;
mod serve;
mod shared;
pub mod table;
#[cfg(test)]
mod tests;
mod timer;
pub mod traffic;
mod watchdog;

pub use backend::connection::is_local_error;
pub use limits::Limits;
pub use probe::{ping, probe, request_page};
pub use router::{Config, Router};
