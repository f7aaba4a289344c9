//! Makes a directory on another node an exact copy of a local one, sending only the blocks that differ.
//!
//! A pass has two halves, so it needs one round trip however many files there are. The receiver first lists the digest of
//! every block that it has. The sender then walks its tree depth first, and sends every entry and the blocks whose digests differ.
//! Modification times are copied, but never used to skip a file.
//!
//! A live pass tolerates concurrent writes, so its result may be inconsistent. The final pass fails if a file changes while it is
//! read, and verifies every block. If both sides remember the live pass, the final one covers only the entries that have changed
//! since; see `baseline`.

mod baseline;
mod channel;
mod digest;
mod error;
mod hasher;
mod local;
mod lookahead;
mod message;
mod pages;
mod passes;
mod receive;
mod send;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use self::{
    baseline::Baseline,
    channel::Channel,
    digest::digest,
    error::TransferError,
    hasher::Hasher,
    local::{copy, copy_baseline, copy_changes, copy_file},
    lookahead::{Version, version},
    passes::{send, send_baseline, send_changes, send_file},
    receive::{accept_key, receive, receive_changes},
};
