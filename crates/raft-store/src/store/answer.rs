//! Handles requests from other members.

use std::{io, sync::atomic::Ordering};

use futures_util::future::BoxFuture;
use openraft::{
    ServerState,
    async_runtime::WatchReceiver,
    raft::{VoteRequest, VoteResponse},
};
use shoal_transport::codec::{self, DecodeError, EncodeError};
use shoal_types::RaftId;
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::Instant,
};

use super::handle::Store;
use crate::{
    peers::{Envelope, Request, Response},
    raft::{TypeConfig, Vote},
    seal::FileKey,
    snapshot::{Incoming, Snapshot, SnapshotFile},
    stored::{Ballot, SnapshotHead},
    wal::Done,
};

const CHUNK_BYTES: usize = 1 << 20;

/// The reason why a request from another member failed.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    #[error("failed to decode the request of another raft member")]
    Decode(#[source] DecodeError),
    #[error("failed to encode the response to another raft member")]
    Encode(#[source] EncodeError),
    #[error("a request for raft member {meant} reached member {me}")]
    OtherMember { meant: RaftId, me: RaftId },
    /// One of the two members was forced into a new group.
    #[error(
        "raft member {from} belongs to group {theirs:016x}, this member to {}; a member of another \
         group can only join with an empty directory and a new id",
        mine.map_or_else(|| "none".to_owned(), |mine| format!("{mine:016x}"))
    )]
    OtherGroup {
        from: RaftId,
        theirs: u64,
        mine: Option<u64>,
    },
    #[error("unexpected request type")]
    Unexpected,
    #[error("raft has stopped on this manager: {reason}")]
    Stopped { reason: String },
    #[error("failed to receive a raft snapshot")]
    Snapshot(#[source] io::Error),
}

impl Store {
    /// Handles a request from another member's `Peers::call`. The transport must already have authorized that member.
    pub fn answer<'a>(&'a self, request: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, AnswerError>> {
        Box::pin(async move {
            let raft = &self.0.raft;

            let response = match self.open_envelope(request).await? {
                Request::Append(append) => {
                    self.0
                        .stalls
                        .lock()
                        .record_message(append.vote.term, Instant::now());
                    let answer = raft.append_entries(append.into()).await;
                    Response::Append(answer.map_err(|e| stopped(e.unwrap_fatal()))?.into())
                }
                Request::Vote(mut ask) => {
                    // Ignore the lease of a leader that has exited.
                    ask.transfer |= self.leader_is_gone();
                    if !ask.transfer {
                        self.0.stalls.lock().record_vote(Instant::now());
                    }

                    let answer = raft.vote(ask.into_request(self.vote())).await;
                    Response::Vote(answer.map_err(|e| stopped(e.unwrap_fatal()))?.into())
                }
                Request::PreVote(ask) => {
                    let ask = ask.into_request(self.vote());
                    let answer = if ask.leadership_transfer_from.is_some() {
                        self.would_follow(&ask)
                    } else {
                        let answer = raft.pre_vote(ask).await;
                        answer.map_err(|e| stopped(e.unwrap_fatal()))?
                    };
                    Response::Vote(answer.into())
                }
                Request::Transfer(transfer) => {
                    self.0.stalls.lock().forget_leader();
                    let answer = raft.handle_transfer_leader(transfer.into()).await;
                    Response::Transfer(answer.map_err(stopped)?.into())
                }
                Request::Snapshot { .. } => return Err(AnswerError::Unexpected),
            };
            codec::encode(&response).map_err(AnswerError::Encode)
        })
    }

    /// Receives a snapshot from another member's `Peers::send_snapshot`. An incomplete snapshot is discarded.
    pub fn receive_snapshot<'a>(
        &'a self,
        request: &'a [u8],
        body: Box<dyn AsyncRead + Unpin + Send + 'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, AnswerError>> {
        Box::pin(async move {
            let Request::Snapshot {
                vote,
                head,
                bytes,
                key,
            } = self.open_envelope(request).await?
            else {
                return Err(AnswerError::Unexpected);
            };
            let snapshot = self.store_snapshot(&head, key, bytes, body).await;
            let snapshot = snapshot.map_err(AnswerError::Snapshot)?;
            let meta = head.meta();
            let raft = &self.0.raft;
            let installed = raft.install_full_snapshot(vote.into(), Snapshot { meta, snapshot });
            let answer = installed.await.map_err(stopped)?;
            let response = Response::Snapshot(Ballot::from(&answer.vote));
            codec::encode(&response).map_err(AnswerError::Encode)
        })
    }

    async fn open_envelope(&self, request: &[u8]) -> Result<Request, AnswerError> {
        let envelope: Envelope = codec::decode(request).map_err(AnswerError::Decode)?;
        if envelope.to != self.0.id.0 {
            return Err(AnswerError::OtherMember {
                meant: RaftId(envelope.to),
                me: self.0.id,
            });
        }
        let other = |mine| AnswerError::OtherGroup {
            from: RaftId(envelope.from),
            theirs: envelope.group,
            mine,
        };
        let mine = self.0.wal.marks().group;
        if mine == Some(envelope.group) {
            return Ok(envelope.request);
        }
        // A member gets a group only from a leader that adds it, and only if it has none yet.
        let is_leaders = matches!(
            envelope.request,
            Request::Append(_) | Request::Snapshot { .. }
        );
        if !is_leaders || envelope.group == 0 {
            return Err(other(mine));
        }
        match self.join_group(envelope.group).await {
            Ok(true) => Ok(envelope.request),
            Ok(false) => {
                if self.0.rival.swap(envelope.group, Ordering::Relaxed) != envelope.group {
                    tracing::error!(
                        raft.from = envelope.from,
                        "the leader of another cluster lists this manager as a member: --force-new-cluster split the cluster in two; run swarm leave --force on the managers of one of them"
                    );
                }
                Err(other(mine))
            }
            Err(error) => Err(stopped(error)),
        }
    }

    /// Reports that a connection from another member has closed, which triggers a check of the leader.
    pub fn hung_up(&self) {
        self.0.leader_exit.hung_up.notify_one();
    }

    fn vote(&self) -> Vote {
        self.0.raft.metrics().borrow_watched().vote
    }

    /// Whether this member has seen that the leader it follows is gone.
    fn leader_is_gone(&self) -> bool {
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.state != ServerState::Leader
            && *self.0.leader_exit.gone.borrow() == metrics.current_term
    }

    /// Answers a pre-vote from a member that saw the leader exit. It can be granted only if this member saw that too.
    fn would_follow(&self, ask: &VoteRequest<TypeConfig>) -> VoteResponse<TypeConfig> {
        let knows = self.leader_is_gone();
        if !knows {
            self.hung_up();
        }
        let vote = self.vote();
        let last = self.0.wal.last().map(Into::into);
        let granted = knows && ask.vote > vote && ask.last_log_id >= last;
        VoteResponse::new(vote, last, granted)
    }

    /// Durably joins the group, unless this member already belongs to another.
    pub(super) async fn join_group(&self, group: u64) -> io::Result<bool> {
        let (done, written) = Done::channel();
        if !self.0.wal.join_group(group, done)? {
            return Ok(false);
        }
        written.await.map(|()| true)
    }

    async fn store_snapshot(
        &self,
        head: &SnapshotHead,
        key: FileKey,
        bytes: u64,
        mut body: Box<dyn AsyncRead + Unpin + Send + '_>,
    ) -> io::Result<SnapshotFile> {
        let snapshots = &self.0.snapshots;
        let mut incoming = snapshots.receive(key)?;
        let mut received = 0;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let mut part = (&mut body).take(CHUNK_BYTES as u64);
            if part.read_to_end(&mut chunk).await? == 0 {
                break;
            }
            received += chunk.len() as u64;
            if received > bytes {
                break;
            }
            let write = move || -> io::Result<Incoming> {
                incoming.write(&chunk)?;
                Ok(incoming)
            };
            incoming = snapshots.run(write).await?;
        }
        if received != bytes {
            let text = format!("received {received} bytes, expected {bytes}");
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        let snapshot = snapshots.run(|| incoming.finish()).await?;
        if snapshot.received_head() == Some(head) {
            Ok(snapshot)
        } else {
            let text = "the snapshot does not match its metadata";
            Err(io::Error::new(io::ErrorKind::InvalidData, text))
        }
    }
}

fn stopped(reason: impl ToString) -> AnswerError {
    let reason = reason.to_string();
    AnswerError::Stopped { reason }
}
