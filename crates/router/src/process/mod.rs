//! The processes that run the router on a node.
//!
//! ```text
//! daemon ──starts──► holder ──starts and restarts──► worker
//!    └───────── tables and status, to each of them ────┘
//! ```
//!
//! The *holder* runs as root and never reads from a client. It keeps the listening sockets and the last table, so connections
//! wait in the listen queue while it restarts the worker. The *worker* serves clients, without privileges or files.
//!
//! Each process has its own control socket and its own copy of the listening sockets, so any two of the three may be killed
//! without closing a port. An upgrade and the death of a holder are handled alike: the daemon starts a new holder with the same
//! sockets, and retires the old worker once the new one serves.
//!
//! Private keys are part of the table, and exist only in memory.

mod client;
mod holder;
mod log;
mod protocol;
mod spawn;
mod worker;

pub use shoal_process::Hooks;

pub use self::{
    client::{ProcessError, Processes},
    holder::holder_main,
    log::rotated_log,
    spawn::{HOLDER, WORKER},
    worker::worker_main,
};
