//! Executes the steps of [`shoal_membership::leave`].

use std::time::Duration;

use shoal_membership::leave::{Step, View, decide};
use shoal_types::{
    spec::Role,
    text::error_chain,
    wire::{Farewell, MemberRequest},
};
use tokio::time::{self, Instant};
use tracing::warn;

use super::{connector::PROBE_TIMEOUT, error::MemberError, state::Member};
use crate::directories::DirectoryError;

/// How long a leaving manager waits for its removal from the Raft group.
const LEAVE_GROUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a demoted manager may take to leave the group and get a worker's certificate.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(10);
const DEMOTION_POLL: Duration = Duration::from_millis(50);
/// The number of attempts to confirm a demotion. Several are needed because a Raft group may briefly have no leader after a
/// change.
const ROLE_ATTEMPTS: u32 = 3;
const ROLE_RETRY: Duration = Duration::from_millis(500);

impl Member {
    /// Leaves the swarm. Returns `false` and changes nothing if the node is a manager and `force` is not set.
    pub(crate) async fn leave(&self, force: bool) -> Result<bool, DirectoryError> {
        let mut previous = None;
        // A promotion must neither be in progress nor start, because the Raft group would gain a voter that is erased.
        let mut transition = self.transition.lock().await;
        while let Some(step) = decide(View {
            force,
            is_manager: self.manager().is_some(),
            previous,
        }) {
            match step {
                Step::AwaitDemotion => {
                    drop(transition);
                    self.await_demotion().await;
                    transition = self.transition.lock().await;
                }
                Step::Refuse => return Ok(false),
                Step::Announce | Step::AnnounceAgain => self.send_farewell(Farewell::Leave).await,
                Step::LeaveGroup => self.leave_group().await,
                Step::Stop => {
                    self.shutdown().await;
                    self.parts.agent.leave().await;
                }
                Step::Erase => {
                    self.parts.agent.set_data_addr(None);
                    self.parts.agent.set_trusted_roots(Vec::new());
                    self.parts.dirs.erase_swarm()?;
                }
            }
            previous = Some(step);
        }
        drop(transition);
        Ok(true)
    }

    async fn await_demotion(&self) {
        let Some(connector) = &self.connector else {
            return;
        };
        // The local state may never show the demotion, because the group stops replicating to a demoted manager.
        for remaining in (0..ROLE_ATTEMPTS).rev() {
            match time::timeout(PROBE_TIMEOUT, connector.request_certificate(None)).await {
                Ok(Ok((_, accepted))) if accepted.role == Role::Worker => break,
                Ok(Ok(_)) => return,
                _ if remaining == 0 || self.manager().is_none() => return,
                _ => {}
            }
            time::sleep(ROLE_RETRY).await;
        }
        let deadline = Instant::now() + DEMOTION_TIMEOUT;
        while self.manager().is_some() && Instant::now() < deadline {
            time::sleep(DEMOTION_POLL).await;
        }
    }

    async fn leave_group(&self) {
        let Some(connector) = &self.connector else {
            return;
        };
        let request = connector.change_group(&MemberRequest::Leave);
        let left = time::timeout(LEAVE_GROUP_TIMEOUT, request).await;
        if let Err(error) = left.unwrap_or(Err(MemberError::NoLeader)) {
            let error = error_chain(&error);
            warn!(
                error,
                "failed to leave the Raft group; leaving the swarm anyway"
            );
        }
    }
}
