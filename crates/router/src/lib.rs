//! The HTTP router: a reverse proxy that runs in its own processes on each node.

pub mod process;
pub mod table;
