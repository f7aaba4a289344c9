//! Counts the requests and the resources of projects, and keeps them in files of a bounded size.
//!
//! ```text
//! router ── Recorder ──┐                 ┌── requests: stay on the node
//!                      ├──► Ledger ──────┤
//! containers ── Meter ─┘   (each node)   └── usage: the leader copies it to every manager
//! ```
//!
//! The crate knows projects, services and nodes only by their names. It has no clock and no async
//! code, and all times are seconds since the epoch unless their name says otherwise.

mod latency;
mod ledger;
mod meter;
mod path;
pub mod protocol;
mod recorder;
pub mod requests;
mod shelf;
pub mod slowdown;
pub mod usage;

pub use self::{
    latency::Latency,
    ledger::Ledger,
    meter::{Meter, Reading, VolumeSize},
    recorder::{Recorder, Request},
    shelf::{Retention, Sum},
};
