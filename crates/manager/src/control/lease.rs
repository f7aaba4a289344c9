//! Requests about the lease of a deployment.

use shoal_raft_store::{ProposeError, Rejection};
use shoal_transport::clock;
use shoal_types::object::LeaseId;

use super::{
    error::{ControlError, Unavailable},
    handle::Control,
};
use crate::projects::{
    checks, deployments,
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
            if changes.is_empty() {
                return Ok(());
            }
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

    /// Observes a project. Works only on the leader.
    pub async fn check_project(
        &self,
        stack: &str,
        request: &checks::Request,
    ) -> Result<checks::Verdict, ControlError> {
        let verdict = checks::check(&self.store, &self.hub, stack, request).await;
        verdict.map_err(|error| self.explained(error))
    }

    /// After a failure, the stack's next deployment tries again.
    async fn maintain_records(&self, stack: &str) {
        let state = self.local_state();
        let writers = Some(checks::writers::update(&state, stack)).filter(|all| !all.is_empty());
        for changes in writers
            .into_iter()
            .chain(deployments::maintenance(&state, stack))
        {
            if let Err(error) = self.send(changes).await {
                tracing::warn!(%error, stack, "failed to update the records of a deployment");
            }
        }
    }
}
