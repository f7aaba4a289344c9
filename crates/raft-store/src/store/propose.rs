//! Proposals and linearizable reads.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::{
    ReadPolicy,
    errors::{
        ClientWriteError, Fatal, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError,
    },
};
use shoal_state::{Applied, Command, State};
use shoal_types::RaftId;

use super::{
    error::{ProposeError, ReadError, StorageError},
    handle::Store,
};
use crate::raft::{Proposal, TypeConfig};

/// The retry delay. A new leader, or one whose lease has just expired, accepts requests again after one round trip.
pub(super) const RETRY: Duration = Duration::from_millis(5);

impl Store {
    /// Replicates and applies `command`. Any number of proposals can be in progress; those from one task enter the log in
    /// call order. On `Ok`, `state()` includes the result.
    pub fn propose(&self, command: Command) -> BoxFuture<'_, Result<Applied, ProposeError>> {
        Box::pin(async move {
            let proposal = self.prepare(command)?;
            let bytes = proposal.encoded_len();
            let limit = self.0.tuning.max_command_bytes;
            if bytes > limit {
                return Err(ProposeError::TooLarge { bytes, limit });
            }
            if let Some(error) = self.0.wal.low_on_space() {
                return Err(ProposeError::Storage(StorageError::NoRoom(error)));
            }
            // A failed write stops this member, and no other one could report the cause.
            if self.members().len() == 1
                && let Some(error) = self.0.lock.write_error()
            {
                return Err(ProposeError::Storage(StorageError::Unwritable(error)));
            }
            let result = tokio::time::timeout(self.0.tuning.propose_timeout, async {
                let permits = u32::try_from(bytes).expect("a command is far smaller than 4 GiB");
                let permits = self.0.in_flight.acquire_many(permits).await;
                let _permits = permits.map_err(|_closed| ProposeError::Stopped)?;
                self.write(proposal).await
            });
            result.await.unwrap_or(Err(ProposeError::Timeout))
        })
    }

    /// Encodes `command`. If it needs a higher feature level than the cluster has, it also raises the level, or is
    /// rejected before any member sees it.
    fn prepare(&self, command: Command) -> Result<Proposal, ProposeError> {
        let failed = |error| ProposeError::Storage(StorageError::Encode(error));
        let (proposal, level) = Proposal::with_level(command).map_err(failed)?;
        let Some(raise) = self.state().admit(level)? else {
            return Ok(proposal);
        };
        let mut command = proposal.command().clone();
        command.changes.push(raise);
        Proposal::new(command).map_err(failed)
    }

    async fn write(&self, proposal: Proposal) -> Result<Applied, ProposeError> {
        loop {
            match self.0.raft.client_write(proposal.clone()).await {
                Ok(response) => return Ok(response.data.0?),
                Err(RaftError::Fatal(fatal)) => {
                    let storage = self.fatal(&fatal);
                    return Err(storage.map_or(ProposeError::Stopped, ProposeError::Storage));
                }
                // The command was rejected before it reached the log, so a retry is safe.
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                    if !self.is_transient(&forward) {
                        let leader = forward.leader_id.map(RaftId);
                        return Err(ProposeError::NotLeader { leader });
                    }
                }
                Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => {
                    return Err(ProposeError::Timeout);
                }
                Err(RaftError::APIError(
                    ClientWriteError::ChangeMembershipError(_)
                    | ClientWriteError::PreconditionFailed(_),
                )) => unreachable!("a command has no membership change and no precondition"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns a state that includes every write acknowledged before this call. Only the leader can do this, and it first
    /// confirms its leadership with a majority.
    pub fn read(&self) -> BoxFuture<'_, Result<std::sync::Arc<State>, ReadError>> {
        Box::pin(async move {
            let confirmed = tokio::time::timeout(self.0.tuning.propose_timeout, self.confirm());
            confirmed.await.unwrap_or(Err(ReadError::Timeout))?;
            Ok(self.state())
        })
    }

    async fn confirm(&self) -> Result<(), ReadError> {
        loop {
            // A lease read would avoid this round trip, but it is unsafe: a restarted follower forgets the lease that
            // it granted, and may elect another leader too early.
            match self.0.raft.ensure_linearizable(ReadPolicy::ReadIndex).await {
                Ok(_index) => return Ok(()),
                Err(RaftError::Fatal(fatal)) => {
                    let storage = self.fatal(&fatal);
                    return Err(storage.map_or(ReadError::Stopped, ReadError::Storage));
                }
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                    if !self.is_transient(&forward) {
                        let leader = forward.leader_id.map(RaftId);
                        return Err(ReadError::NotLeader { leader });
                    }
                }
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {}
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns whether the error is transient: this member is the leader, but has not confirmed that yet.
    pub(super) fn is_transient(&self, forward: &ForwardToLeader<TypeConfig>) -> bool {
        matches!(forward.reason, ForwardReason::LeaseExpired)
            || forward.leader_id == Some(self.0.id.0)
    }

    /// Returns the error that stopped the member, or `None` after a normal shutdown.
    pub(super) fn fatal(&self, fatal: &Fatal<TypeConfig>) -> Option<StorageError> {
        match (self.0.wal.failure(), fatal) {
            (Some(error), _) => Some(StorageError::Log(error)),
            (None, Fatal::Stopped) => None,
            (None, Fatal::StorageError(_) | Fatal::Panicked) => Some(StorageError::Stopped {
                reason: fatal.to_string(),
            }),
        }
    }
}
