//! The interface that a transport between members implements.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use shoal_types::RaftId;
use tokio::io::{AsyncRead, ReadBuf};

use crate::snapshot::SnapshotFile;

/// The recipient of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The transport must verify that the responding member has this ID.
    pub id: RaftId,
    /// The member's address, as passed to `Store::add_member`.
    pub addr: String,
    pub lane: Lane,
}

/// A class of messages. The transport should use a separate connection for each lane, because one lane must not block another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lane {
    Log,
    Heartbeat,
    Snapshot,
}

#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The peer cannot be reached. Wait before retrying.
    #[error("raft member {id} cannot be reached at {addr:?}")]
    Unreachable {
        id: RaftId,
        addr: String,
        #[source]
        source: io::Error,
    },
    /// The message or its answer may have been lost.
    #[error("raft member {id} did not answer in time")]
    Timeout { id: RaftId },
    #[error("no transport is configured to reach raft member {id} at {addr:?}")]
    NoTransport { id: RaftId, addr: String },
    /// The peer received the request but could not handle it.
    #[error("raft member {id} rejected the request: {reason}")]
    Refused { id: RaftId, reason: String },
}

/// Sends messages to other members. The transport must be encrypted, because messages contain plaintext commands and
/// snapshot keys. The two ends may be one release apart.
pub trait Peers: Send + Sync + 'static {
    /// Sends `request` to the peer's `Store::answer` and returns the response, with the timeout `limit`.
    fn call<'a>(
        &'a self,
        to: &'a Peer,
        request: Vec<u8>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>>;

    /// Opens a pipelined connection to the peer, with the timeout `limit`.
    fn open<'a>(
        &'a self,
        to: &'a Peer,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Box<dyn Line>, PeerError>>;

    /// Returns whether the peer's process has definitely exited, which means that its host refuses connections.
    fn is_gone<'a>(&'a self, peer: &'a Peer) -> BoxFuture<'a, bool>;

    /// Sends `request` and all of `body` to the peer's `Store::receive_snapshot`. The transfer has no overall timeout, but must
    /// fail if the peer accepts no data for the duration `idle`.
    fn send_snapshot<'a>(
        &'a self,
        to: &'a Peer,
        request: Vec<u8>,
        body: SnapshotBody,
        idle: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>>;
}

/// A pipelined connection: more requests can be sent before earlier ones are answered. The peer's `Store::answer` handles
/// them in order. The connection is unusable after an error.
pub trait Line: Send {
    /// Sends a request, and waits if the peer is not reading. If this future is dropped early, nothing more can be sent.
    fn say(&mut self, request: Vec<u8>) -> BoxFuture<'_, Result<(), PeerError>>;

    /// Receives the response to the oldest unanswered request. Call this only while a request is unanswered. This method is
    /// cancel safe.
    fn hear(&mut self) -> BoxFuture<'_, Result<Vec<u8>, PeerError>>;
}

/// The transport for a member that is alone in its group.
#[derive(Debug, Clone, Copy)]
pub struct NoPeers;

impl NoPeers {
    fn refuse<'a, T: Send + 'a>(to: &Peer) -> BoxFuture<'a, Result<T, PeerError>> {
        let error = PeerError::NoTransport {
            id: to.id,
            addr: to.addr.clone(),
        };
        Box::pin(std::future::ready(Err(error)))
    }
}

impl Peers for NoPeers {
    fn call<'a>(
        &'a self,
        to: &'a Peer,
        _request: Vec<u8>,
        _limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
        Self::refuse(to)
    }

    fn open<'a>(
        &'a self,
        to: &'a Peer,
        _limit: Duration,
    ) -> BoxFuture<'a, Result<Box<dyn Line>, PeerError>> {
        Self::refuse(to)
    }

    fn is_gone<'a>(&'a self, _peer: &'a Peer) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }

    fn send_snapshot<'a>(
        &'a self,
        to: &'a Peer,
        _request: Vec<u8>,
        _body: SnapshotBody,
        _idle: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
        Self::refuse(to)
    }
}

/// The encrypted records of a snapshot file, read incrementally while they are sent.
#[derive(Debug)]
pub struct SnapshotBody {
    file: SnapshotFile,
    offset: u64,
}

impl SnapshotBody {
    pub(super) fn new(file: SnapshotFile) -> Self {
        Self { file, offset: 0 }
    }

    pub fn len(&self) -> u64 {
        self.file.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Each read blocks on a local file, which is usually in the page cache.
impl AsyncRead for SnapshotBody {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = self
            .file
            .read_at(buffer.initialize_unfilled(), self.offset)?;
        buffer.advance(read);
        self.offset += read as u64;
        Poll::Ready(Ok(()))
    }
}
