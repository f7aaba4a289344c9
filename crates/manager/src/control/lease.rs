//! Requests about the lease of a deployment.

use shoal_raft_store::{ProposeError, Rejection};
use shoal_transport::clock;
use shoal_types::object::LeaseId;

use super::{
    error::{ControlError, Unavailable},
    handle::Control,
};
use crate::projects::{
    deployments,
    lease::{self, LeaseRequest},
};

/// A request can lose a race with a renewal, the holder's first write, or a takeover.
const ATTEMPTS: usize = 5;

impl Control {
    /// Returns a handle whose writes are rejected unless the lease `id` is held.
    #[must_use]
    pub fn under_lease(&self, id: LeaseId) -> Self {
        Self {
            lease: Some(id),
            ..self.clone()
        }
    }

    pub async fn change_lease(
        &self,
        id: LeaseId,
        request: LeaseRequest,
    ) -> Result<(), ControlError> {
        for _ in 0..ATTEMPTS {
            let state = self.state().await?;
            let changes = lease::decide(&state, id, &request, clock::now())?;
            match self.send(changes).await {
                Err(ProposeError::Rejected(
                    Rejection::OutOfSequence { .. } | Rejection::NotFound { .. },
                )) => continue,
                sent => sent.map_err(|error| self.explained(error))?,
            };

            if let (LeaseRequest::Release(..), Some(lease)) = (&request, state.get(id)) {
                self.maintain_records(&lease.name).await;
            }
            return Ok(());
        }
        Err(Unavailable::Contention.into())
    }

    /// After a failure, the stack's next deployment tries again.
    async fn maintain_records(&self, stack: &str) {
        for changes in deployments::maintenance(&self.local_state(), stack) {
            if let Err(error) = self.send(changes).await {
                tracing::warn!(%error, stack, "failed to migrate or remove a recorded deployment");
            }
        }
    }
}
