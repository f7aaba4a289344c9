//! Maps openraft's remote calls to this crate's messages.

use std::time::Duration;

use futures_util::{Stream, future::BoxFuture};
use openraft::{
    OptionalSend,
    base::BoxStream,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, stream_append_sequential, v2::RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::time::{Instant, sleep};

use super::{
    client::{CallError, Client},
    message::{Request, Response},
    pipeline,
    transport::{Lane, SnapshotBody},
};
use crate::{
    raft::{TypeConfig, Vote},
    snapshot::{Snapshot, SnapshotFile},
    stored::{Ballot, SnapshotHead},
};

/// The delay before reconnecting to an unreachable member.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The result of `stream_append`: once connected, a stream of responses in request order.
type Answers<'s> = BoxFuture<
    's,
    Result<
        BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>,
        RPCError<TypeConfig>,
    >,
>;

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let (previous, last) = (rpc.prev_log_id, rpc.last_log_id());
        match self.call(Request::Append(rpc.into()), &option).await? {
            Response::Append(answer) => answer
                .into_result(previous, last)
                .ok_or_else(|| self.mismatch()),
            _ => Err(self.mismatch()),
        }
    }

    fn stream_append<S>(&mut self, input: S, option: RPCOption) -> Answers<'_>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.peer.lane != Lane::Log {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            match self.line().await {
                Ok(line) => Ok(pipeline::run(self, line, input)),
                Err(error) => {
                    // Wait before reconnecting. Otherwise openraft would retry in a busy loop, because it backs off only after
                    // a request has been taken from its stream.
                    sleep(RECONNECT_DELAY).await;
                    Err(error.into())
                }
            }
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if rpc.leadership_transfer_from.is_none() {
            self.network.stalls.lock().record_vote(Instant::now());
        }

        match self.call(Request::Vote(rpc.into()), &option).await? {
            Response::Vote(answer) => Ok(answer.into()),
            _ => Err(self.mismatch()),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        if rpc.leadership_transfer_from.is_none()
            && self.network.stalls.lock().awaits_leader(Instant::now())
        {
            let reason = std::io::Error::other("the leader may only be stalled");
            return Err(RPCError::Unreachable(Unreachable::new(&reason)));
        }

        match self.call(Request::PreVote(rpc.into()), &option).await? {
            Response::Vote(answer) => Ok(answer.into()),
            _ => Err(self.mismatch()),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = Request::Transfer((&request).into());
        match self.call(request, &option).await? {
            Response::Transfer(answer) => Ok(answer.into()),
            _ => Err(self.mismatch()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let request = Request::Snapshot {
            vote: Ballot::from(&vote),
            head: SnapshotHead::new(
                snapshot.meta.last_log_id.as_ref(),
                &snapshot.meta.last_membership,
            ),
            bytes: snapshot.snapshot.len(),
            key: snapshot.snapshot.key().clone(),
        };
        self.find_peer();
        let request = self.envelope(request).map_err(RPCError::from)?;
        let body = SnapshotBody::new(snapshot.snapshot);
        let peers = &self.network.peers;
        let idle = self.network.snapshot_idle;
        // The transfer is cancel safe, because the peer discards an incomplete snapshot.
        let answer = tokio::select! {
            answer = peers.send_snapshot(&self.peer, request, body, idle) => answer,
            closed = cancel => return Err(closed.into()),
        };
        let answer = answer.map_err(|error| RPCError::from(CallError::from(error)))?;
        match self.response(&answer).map_err(RPCError::from)? {
            Response::Snapshot(vote) => Ok(SnapshotResponse::new(vote.into())),
            _ => Err(self.mismatch().into()),
        }
    }
}
