//! The HTTP router: a reverse proxy that runs in its own processes on each node.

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

pub use limits::Limits;
pub use probe::probe;
pub use router::{Config, Router};
