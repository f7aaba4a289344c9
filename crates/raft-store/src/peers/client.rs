//! The clients that openraft uses to reach other members, and their connections.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use openraft::{
    errors::{NetworkError, RPCError, Unreachable},
    impls::BasicNode,
    network::{RPCOption, RaftNetworkFactory},
};
use parking_lot::Mutex;
use shoal_transport::codec;
use shoal_types::RaftId;
use tokio::time::Instant;

use super::{
    message::{Envelope, Request, Response},
    transport::{Lane, Line, Peer, PeerError, Peers},
};
use crate::{
    config::RaftTuning,
    raft::{LogId, TypeConfig},
    stalls::{SharedStalls, Stalls},
    wal::Wal,
};

/// Looks up a member's address in the group's membership.
type AddressLookup = Box<dyn Fn(u64) -> Option<String> + Send + Sync>;

/// Implements openraft's network interface.
#[derive(Clone)]
pub(crate) struct Network {
    me: u64,
    /// The function that looks up member addresses. It is unset until the Raft group is known.
    address_lookup: Arc<OnceLock<AddressLookup>>,
    /// The log, from which the number that identifies the Raft group is read.
    wal: Wal,
    pub(super) peers: Arc<dyn Peers>,
    min_timeout: Duration,
    pub(crate) stalls: SharedStalls,
    pub(super) snapshot_idle: Duration,
}

impl Network {
    pub(crate) fn new(me: u64, wal: Wal, peers: Arc<dyn Peers>, tuning: &RaftTuning) -> Self {
        Self {
            me,
            address_lookup: Arc::default(),
            wal,
            peers,
            min_timeout: tuning.election_max,
            stalls: Arc::new(Mutex::new(Stalls::new(tuning))),
            snapshot_idle: tuning.snapshot_idle,
        }
    }

    /// Returns the timeout for a message. Giving up on a slow peer closes the connection, and each
    /// new TLS handshake adds to its load.
    pub(super) fn timeout(&self) -> Duration {
        self.min_timeout
            .max(self.stalls.lock().timeout(Instant::now()))
    }

    /// Sets the function that looks up a member's address. Only the first call has an effect.
    pub(crate) fn follow(&self, find: impl Fn(u64) -> Option<String> + Send + Sync + 'static) {
        // Ignore the error of a second call, which would set the same function.
        let _ = self.address_lookup.set(Box::new(find));
    }

    pub(super) fn client(&self, target: u64, node: &BasicNode, lane: Lane) -> Client {
        Client {
            network: self.clone(),
            peer: peer(target, node, lane),
            line: Mutex::default(),
            is_missed: false,
        }
    }

    /// Returns a client for pre-vote requests.
    pub(crate) fn voting_client(&self, target: u64, node: &BasicNode) -> Client {
        self.client(target, node, Lane::Heartbeat)
    }

    /// Returns the ID of this member's last log entry.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.wal.last().map(Into::into)
    }

    pub(crate) async fn is_gone(&self, target: u64, node: &BasicNode) -> bool {
        let peer = peer(target, node, Lane::Heartbeat);
        self.peers.is_gone(&peer).await
    }
}

fn peer(target: u64, node: &BasicNode, lane: Lane) -> Peer {
    Peer {
        id: RaftId(target),
        addr: node.addr.clone(),
        lane,
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Client {
        self.client(target, node, Lane::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Client {
        self.client(target, node, Lane::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> Client {
        self.client(target, node, Lane::Snapshot)
    }
}

/// openraft's client for one other member.
pub(crate) struct Client {
    pub(super) network: Network,
    pub(super) peer: Peer,
    /// The idle connection from the previous replication stream, for reuse.
    pub(super) line: Mutex<Option<Box<dyn Line>>>,
    /// Whether the last connection attempt failed.
    is_missed: bool,
}

/// The error for a request that received no response or an invalid one.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("failed to encode a request to raft member {id}")]
    Encode {
        id: RaftId,
        #[source]
        source: codec::EncodeError,
    },
    #[error("failed to decode the response of raft member {id}")]
    Decode {
        id: RaftId,
        #[source]
        source: codec::DecodeError,
    },
    #[error("raft member {id} sent a response of the wrong type")]
    Mismatch { id: RaftId },
    #[error(transparent)]
    Peer(#[from] PeerError),
}

impl Client {
    /// Refreshes the peer's address. openraft keeps a client even if its member's address changes.
    pub(super) fn find_peer(&mut self) {
        let find = self.network.address_lookup.get();
        let Some(addr) = find.and_then(|find| find(self.peer.id.0)) else {
            return;
        };
        if addr != self.peer.addr {
            self.peer.addr = addr;
            *self.line.get_mut() = None;
        }
    }

    pub(super) fn envelope(&self, request: Request) -> Result<Vec<u8>, CallError> {
        let envelope = Envelope {
            from: self.network.me,
            to: self.peer.id.0,
            // The default group number is never sent, because a member without a group has no peers.
            group: self.network.wal.marks().group.unwrap_or_default(),
            request,
        };
        codec::encode(&envelope).map_err(|source| CallError::Encode {
            id: self.peer.id,
            source,
        })
    }

    pub(super) fn response(&self, bytes: &[u8]) -> Result<Response, CallError> {
        codec::decode(bytes).map_err(|source| CallError::Decode {
            id: self.peer.id,
            source,
        })
    }

    pub(super) async fn call(
        &mut self,
        request: Request,
        option: &RPCOption,
    ) -> Result<Response, CallError> {
        self.find_peer();
        // openraft passes one heartbeat interval, which is too short for a slow disk or a throttled
        // CPU. It still accepts a later response.
        let limit = match &request {
            Request::Append(_) => self.network.timeout(),
            _ => option
                .soft_ttl()
                .max(self.network.stalls.lock().timeout(Instant::now()) / 4),
        };
        let request = self.envelope(request)?;
        let answer = self.network.peers.call(&self.peer, request, limit).await?;
        self.response(&answer)
    }

    pub(super) async fn line(&mut self) -> Result<Box<dyn Line>, CallError> {
        self.find_peer();
        let line = self.line.get_mut();
        if let Some(line) = line.take() {
            return Ok(line);
        }
        let limit = self.network.timeout();
        let opened = self.network.peers.open(&self.peer, limit).await;
        let was_missed = std::mem::replace(&mut self.is_missed, opened.is_err());
        let Peer { id, addr, .. } = &self.peer;
        match &opened {
            Err(error) if !was_missed => {
                let error: &(dyn std::error::Error + 'static) = error;
                tracing::warn!(raft.member = %id, addr, error, "raft member is unreachable");
            }
            Ok(_) if was_missed => {
                tracing::info!(raft.member = %id, addr, "raft member is reachable again");
            }
            _ => {}
        }
        Ok(opened?)
    }

    pub(super) fn keep(&mut self, line: Box<dyn Line>) {
        *self.line.get_mut() = Some(line);
    }

    pub(super) fn mismatch(&self) -> RPCError<TypeConfig> {
        CallError::Mismatch { id: self.peer.id }.into()
    }
}

impl From<CallError> for RPCError<TypeConfig> {
    fn from(error: CallError) -> Self {
        match &error {
            // The message may have been lost, so retry immediately.
            CallError::Peer(PeerError::Timeout { .. }) => Self::Network(NetworkError::new(&error)),
            _ => Self::Unreachable(Unreachable::new(&error)),
        }
    }
}
