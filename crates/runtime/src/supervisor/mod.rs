//! The supervisor: one small single-threaded process per node that creates containers, is their parent, writes their
//! logs and records their exit statuses.
//!
//! It is a fresh run of the daemon's executable that initializes nothing else, because containers are cloned from it:
//! creating six namespaces takes 0.6 ms from a small process and 4.3 ms from a large one. The daemon is its client and
//! may restart at any time. If the supervisor dies, containers keep running (their output is buffered in FIFOs that they
//! hold open) and the next supervisor adopts them.

mod adopt;
mod attached;
mod broadcast;
mod container;
mod create;
mod directories;
pub(crate) mod dropped;
mod exec;
mod exec_events;
mod journal;
mod log;
mod output;
mod pool;
pub(crate) mod protect;
mod refill;
mod relay;
mod remap;
pub(crate) mod replay;
mod requests;
mod sandbox;
mod server;
mod session;
mod session_events;
mod spawn;
mod startup;
mod streams;
mod transitions;

pub(crate) use directories::with_layer;
pub use startup::supervisor_main;
pub(crate) use startup::{ALREADY_RUNNING, TRY_AGAIN, arguments, whole_file_lock};
