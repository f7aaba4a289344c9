//! The transport between members.
//!
//! [`Peers`] sends bytes to a member and returns its response, and knows nothing about Raft. This crate defines the
//! messages on both ends: [`Network`] sends requests, and `Store::answer` and `Store::receive_snapshot` handle them.

mod client;
mod message;
mod pipeline;
mod rpc;
mod transport;

pub use self::transport::{Lane, Line, NoPeers, Peer, PeerError, Peers, SnapshotBody};
pub(crate) use self::{
    client::Network,
    message::{Envelope, Request, Response},
};
