//! Requests that create, update and remove named objects, such as secrets and configs.

use shoal_raft_store::{Applied, Change, ProposeError, Rejection};
use shoal_types::{
    Version,
    object::{AnyNamed, Kind},
};

use super::{error::ControlError, handle::Control, router::uses_secret, router_listener, routes};
use crate::variables::Decision;

impl Control {
    pub async fn create_named(&self, object: AnyNamed) -> Result<Applied, ControlError> {
        self.basis().await?;
        validate(&object)?;
        self.propose(Change::create_named(object)).await
    }

    /// Replaces the object with the same id, if it is still at `version`. See [`Change::update_named`].
    pub async fn update_named(
        &self,
        version: Version,
        object: AnyNamed,
    ) -> Result<Applied, ControlError> {
        validate(&object)?;
        self.propose(Change::update_named(version, object)).await
    }

    /// Gives the name of `old` to `new`. See [`Change::replace_named`].
    pub async fn replace_named(
        &self,
        version: Version,
        old: AnyNamed,
        new: AnyNamed,
    ) -> Result<Applied, ControlError> {
        validate(&new)?;
        let state = self.basis().await?;
        routes::validate_replacement(&state, &new)?;
        router_listener::validate_replacement(&state, &new)?;
        let sent = self.send(Change::replace_named(version, old, new)).await;
        sent.map_err(|error| self.explained(error))
    }

    pub async fn change_variables(&self, decision: Decision) -> Result<(), ControlError> {
        if !decision.changes.is_empty() {
            let sent = self.send(decision.changes).await;
            sent.map_err(|error| self.explained(error))?;
        }
        Ok(())
    }

    pub async fn remove_named(&self, object: AnyNamed) -> Result<Applied, ControlError> {
        let (kind, name) = (object.kind(), object.name());
        if kind == Kind::Secret && !object.is_replaced() && uses_secret(&self.local_state(), name) {
            let message = format!(
                "secret {name} is in use by the router's ACME settings: change them with \"shoal router update\""
            );
            return Err(ControlError::InUse { kind, message });
        }
        router_listener::validate_removal(&self.local_state(), &object)?;
        super::team::validate_removal(&self.local_state(), &object)?;
        // `docker stack rm` goes on after a refused service, and the guard needs the history.
        if let (AnyNamed::Deployment(_), Some(stack)) =
            (&object, shoal_types::spec::stack_of(object.labels()))
        {
            let state = self.local_state();
            let services = state.services_in_stack(stack).map(AsRef::as_ref);
            let ended: Vec<_> = services
                .filter(|own| crate::projects::checks::unmounted::is_ended(&state, own, |_| true))
                .collect();
            self.keep_databases(&state, ended).await?;
        }

        let change = Change::remove_named(kind, object.id());
        self.send(vec![change]).await.map_err(|error| match error {
            // This message is the same as Docker's.
            ProposeError::Rejected(Rejection::InUse { kind, id, user, .. }) => {
                let message = format!("{kind} {id} is in use by the following service: {user}");
                ControlError::InUse { kind, message }
            }
            error => self.explained(error),
        })
    }
}

fn validate(object: &AnyNamed) -> Result<(), ControlError> {
    let checked = object.validate();
    checked.map_err(|error| ControlError::invalid(error.field, error.message))
}
