//! Requests that create, update and remove services.

use rand::{RngExt, rng};
use shoal_raft_store::{Applied, Change, Rejection, State};
use shoal_transport::clock;
use shoal_types::{
    ServiceId, Version,
    object::{RunStep, Service, UpdateState, UpdateStatus},
    spec::{MountKind, ServiceSpec, stack_of},
};
use tokio::time::timeout;

use super::{error::ControlError, handle::Control, validate};
use crate::{
    allocate,
    confine::inherit_mark,
    orchestrate::stop_order,
    projects::{
        checks::unmounted,
        follow,
        holds::{self, OnHold},
    },
};

impl Control {
    pub async fn create_service(&self, spec: ServiceSpec) -> Result<ServiceId, ControlError> {
        let state = self.basis().await?;
        if self.lease.is_none() {
            holds::admit(&state, &spec)?;
        }
        let id = ServiceId::from_random(rng().random());
        self.propose(create_service(&state, id, spec)?).await?;
        Ok(id)
    }

    /// Replaces the spec of the service if it is still at `version`, and may release a held one.
    pub async fn update_service(
        &self,
        id: ServiceId,
        version: Version,
        mut spec: ServiceSpec,
        on_hold: OnHold,
    ) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let service = state.existing_service(id)?;
        let stored = &service.spec;
        if stored.is_one_off() {
            let message = format!(
                "{} is a one-off command, which cannot be updated",
                stored.name
            );
            return Err(ControlError::invalid("", message));
        }
        if spec.name != stored.name {
            return Err(ControlError::NotSupported {
                message: "renaming services is not supported".to_owned(),
            });
        }
        inherit_mark(stored, &mut spec);
        validate::service(&state, Some(id), &holds::effective(service, &spec))?;
        // A deployment has a lease, and its count comes from the project's files.
        let hold = match self.lease {
            Some(_) => None,
            None => holds::instead_of_zero(&state, service, &spec, on_hold)?,
        };
        let first = before_mode_change(&state, service, &spec, self.lease.is_some())?;
        let ended = unmounted::ended_by_update(&state, service, &spec);
        let changes = if let Some(hold) = hold {
            vec![hold]
        } else {
            let release = holds::after_update(&state, service, &spec, on_hold)?;
            let spec = Box::new(spec);
            let update = Change::UpdateServiceSpec { id, version, spec };
            first.into_iter().chain([update]).chain(release).collect()
        };
        self.keep_databases(&state, ended).await?;
        let sent = self.send(changes).await;
        sent.map_err(|error| self.explained(error))
    }

    /// Replaces the registry credentials of the service if it is still at `version`.
    pub async fn set_registry_auth(
        &self,
        id: ServiceId,
        version: Version,
        auth: String,
    ) -> Result<Applied, ControlError> {
        self.propose(Change::SetRegistryAuth { id, version, auth })
            .await
    }

    /// Rolls the service back to its previous spec.
    pub async fn rollback_service(
        &self,
        id: ServiceId,
        version: Version,
    ) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let service = state.existing_service(id)?;
        if let Some(previous) = &service.previous {
            let ended = unmounted::ended_by_update(&state, service, &previous.spec);
            self.keep_databases(&state, ended).await?;
        }

        let update = UpdateStatus {
            state: UpdateState::RollbackStarted,
            started_at: clock::now(),
            completed_at: None,
            message: "manually requested rollback".to_owned(),
        };
        self.propose(Change::RollbackService {
            id,
            version,
            update,
        })
        .await
    }

    /// Starts a run of a scheduled job now, and returns its number.
    pub async fn run_service(&self, id: ServiceId) -> Result<u64, ControlError> {
        let state = self.basis().await?;
        let service = state.existing_service(id)?;
        // Checked before the proposal, which would raise the cluster's feature level.
        if service.spec.extensions.schedule.is_none() {
            let name = service.spec.name.clone();
            return Err(Rejection::NotScheduled { name }.into());
        }
        if let Some(stack) = stack_of(&service.spec.labels).filter(|_| service.is_held()) {
            return Err(holds::refusal(&state, stack));
        }
        let number = service.extensions.runs.last + 1;
        let step = RunStep::Start { number, due: None };
        self.propose(Change::StepRuns { id, step }).await?;
        Ok(number)
    }

    pub async fn remove_service(&self, id: ServiceId) -> Result<Applied, ControlError> {
        let state = self.store.state();
        let service = state.service(&id).map(AsRef::as_ref);
        let ended = service.filter(|own| unmounted::is_ended(&state, own, |_| true));
        self.keep_databases(&state, ended).await?;

        let delay = |state: &State| stop_order::delay_of_removal(state, state.service(&id)?);
        if let Some(limit) = delay(&state) {
            let mut states = self.store.watch();
            drop(timeout(limit, states.wait_for(|state| delay(state).is_none())).await);
        }

        if self.lease.is_none() {
            crate::backups::commit(&self.store, &|state| Ok(follow::before_removal(state, id)))
                .await?;
        }

        // Its one-off commands would keep the stack's networks and secrets in use.
        let state = self.store.state();
        let jobs: Vec<ServiceId> = crate::one_off::jobs_of(&state, id)
            .map(|job| job.id)
            .collect();
        let applied = self.propose(Change::RemoveService { id }).await?;
        for id in jobs {
            // The job may have ended meanwhile. Otherwise the leader's cleanup tries again.
            let _ = self.propose(Change::RemoveService { id }).await;
        }
        Ok(applied)
    }
}

/// If `spec` has another kind of mode, returns the change that must precede the update. It is
/// refused until all managers can apply that update. As in Docker, other clients than a project's
/// deployment cannot change the mode.
pub(super) fn before_mode_change(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
    is_deployment: bool,
) -> Result<Option<Change>, ControlError> {
    if !service.spec.mode.is_other_kind(&spec.mode) {
        return Ok(None);
    }
    let stack = stack_of(&spec.labels).filter(|_| is_deployment && spec.extensions.compose);
    let stack = stack.ok_or(Rejection::ModeChange { id: service.id })?;

    // The names of these volumes contain the slot, so the new tasks would not find them.
    let prefix = service.anonymous_prefix();
    let reported = state
        .nodes()
        .flat_map(|node| node.description.extensions.volumes.keys());
    let mut anonymous = reported.chain(state.volumes().map(|own| &own.name));
    let has_data = |name: &String| {
        name.starts_with(&prefix)
            && state
                .volume(name)
                .is_none_or(|own| !own.extensions.is_expendable)
    };
    let mut mounts = service.spec.task.container.mounts.iter();
    if anonymous.any(has_data) || mounts.any(|mount| matches!(&mount.kind, MountKind::Volume { name, .. } if name.contains(".Task.Slot"))) {
        return Err(ControlError::precondition(format!(
            "{} has data that belongs to its replicas, which another mode would not find: first deploy it with named volumes and --carry-data",
            spec.name
        )));
    }
    Ok(Some(state.keep_project(stack)))
}

/// Validates `spec`, and returns the change that creates the service.
pub fn create_service(
    state: &State,
    id: ServiceId,
    spec: ServiceSpec,
) -> Result<Change, ControlError> {
    validate::service(state, None, &spec)?;
    Ok(allocate::creation(id, spec))
}
