//! Requests that hold and release services, and that change the maintenance of a project.

use shoal_raft_store::{Change, ProposeError, Rejection, State};
use shoal_types::{
    ServiceId,
    object::{
        Kind, Lease, MaintenanceState,
        project::{Hold, MaintenanceMode},
    },
    spec::ServiceSpec,
};

use super::{
    error::{ControlError, Unavailable},
    handle::Control,
};
use crate::{backups::commit, projects::holds};

/// A request can lose a race with the leader's own changes to the project.
const ATTEMPTS: usize = 5;

type Decide<'a> = &'a (dyn Fn(&State, &Lease) -> Result<Vec<Change>, ControlError> + Sync);

impl Control {
    pub async fn hold_service(&self, id: ServiceId, hold: &Hold) -> Result<(), ControlError> {
        self.commit_under_lease(&|state, lease| holds::hold(state, lease, id, hold))
            .await
    }

    pub async fn release_service(&self, id: ServiceId) -> Result<(), ControlError> {
        self.commit_under_lease(&|state, lease| holds::release(state, lease, id))
            .await
    }

    pub async fn create_held_service(
        &self,
        spec: ServiceSpec,
        hold: &Hold,
    ) -> Result<ServiceId, ControlError> {
        let id = ServiceId::from_random(rand::random());
        self.commit_under_lease(&|state, lease| {
            holds::create(state, lease, id, spec.clone(), hold)
        })
        .await?;
        Ok(id)
    }

    async fn commit_under_lease(&self, decide: Decide<'_>) -> Result<(), ControlError> {
        let id = self.lease.ok_or_else(|| {
            ControlError::precondition(
                "a hold needs the lease of its project: use shoal project stop or start",
            )
        })?;

        for _ in 0..ATTEMPTS {
            let state = self.basis().await?;
            let lease = state.get(id).ok_or_else(|| Rejection::NotFound {
                kind: Kind::Lease,
                id: id.to_string(),
            })?;
            match self.send(decide(&state, lease)?).await {
                Err(ProposeError::Rejected(Rejection::OutOfSequence { .. })) => {}
                sent => return sent.map(drop).map_err(|error| self.explained(error)),
            }
        }
        Err(Unavailable::Contention.into())
    }

    /// Starts, changes or ends the maintenance of `stack`.
    pub async fn set_maintenance(
        &self,
        stack: &str,
        page: Option<&MaintenanceState>,
    ) -> Result<(), ControlError> {
        let decide = |state: &State| {
            let change = state.edit_project(stack, |own| {
                let since = own
                    .maintenance
                    .as_ref()
                    .map(|old| old.since)
                    .unwrap_or_default();
                own.maintenance = page
                    .cloned()
                    .map(|page| Box::new(MaintenanceMode { since, page }));
            });
            Ok(Vec::from_iter(change))
        };
        commit(&self.store, &decide).await
    }
}
