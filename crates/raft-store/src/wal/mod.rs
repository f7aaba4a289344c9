//! The write-ahead log. It stores entries, votes, truncations and purges in order.
//!
//! ```text
//! append, vote, … ─► queue ─► writer thread ─► segment files     (one fdatasync per batch)
//!        │                        │
//!        └──────► tail ◄──────────┘ positions
//!                  │
//! readers ◄────────┴ memory, or the file
//! ```
//!
//! Invariants:
//! - Records are written in call order, and a record that was reported as written survives any crash.
//! - An entry is readable as soon as it is appended, even before it is flushed.
//! - Damage is always reported, never skipped. Only a torn final write, which was never acknowledged, is dropped.
//! - After the first failed write, all further writes are refused.
//! - Memory use is bounded: a few dozen bytes per entry, plus a limited cache of the newest entries.

mod config;
#[cfg(test)]
mod damage_tests;
mod device;
#[cfg(test)]
mod faulty;
mod handle;
mod record;
mod recover;
mod segment;
mod spare;
mod tail;
#[cfg(test)]
mod tests;
mod writer;

pub(crate) use self::{
    config::WalConfig,
    device::Kernel,
    handle::{Unopened, Wal},
    writer::Done,
};
