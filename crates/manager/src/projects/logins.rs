//! The registry logins that a project stores. Each goes only to its registry.

use shoal_image_name::reference::Reference;
use shoal_raft_store::Change;
use shoal_types::{
    object::{ForkPurpose, Sensitive},
    spec::{MountKind, ServiceSpec, stack_of},
};

use super::following::{edit, of};
use crate::{Control, ControlError, State, backups::commit};

const MAX_LOGINS: usize = 16;

/// A value of `X-Registry-Auth` without credentials: `{}` in base64.
const ANONYMOUS: &str = "e30=";

/// Returns the host of the registry that has `image`.
pub fn registry_of(image: &str) -> Option<String> {
    Some(Reference::parse(image).ok()?.domain().to_owned())
}

/// Returns the login of `stack` for `registry`. A rehearsal has the logins of its source.
pub fn find<'a>(state: &'a State, stack: &str, registry: &str) -> Option<&'a String> {
    let rehearsal = state
        .fork_of(stack)
        .filter(|fork| fork.purpose == ForkPurpose::Rehearsal);
    let owner = rehearsal.map_or(stack, |fork| &fork.source);
    Some(&of(state, owner)?.logins.get(registry)?.0)
}

/// Returns the registry of all images of `spec`, if they have the same one. A task has only one
/// login, which its image mounts use too.
pub fn only_registry(spec: &ServiceSpec) -> Option<String> {
    let container = &spec.task.container;
    let registry = registry_of(&container.image).filter(|_| spec.task.cluster_image().is_none());
    let has_other = container.mounts.iter().any(|mount| matches!(&mount.kind, MountKind::Image { image, .. } if registry_of(image) != registry));
    registry.filter(|_| !has_other)
}

/// Gives `spec`, for which its client has sent no credentials, the login of its project. A stored
/// login for another registry or project is removed.
pub fn apply(state: &State, stored: Option<&ServiceSpec>, spec: &mut ServiceSpec) {
    let login = |spec: &ServiceSpec| find(state, stack_of(&spec.labels)?, &only_registry(spec)?);
    let new = login(spec);
    if new.is_some() || stored.and_then(login).is_some() {
        spec.task.container.registry_auth = new.cloned();
    }
}

/// Returns the command that stores or deletes a login. It replaces no task, and pauses nothing.
fn change(
    state: &State,
    stack: &str,
    registry: &str,
    auth: Option<&str>,
) -> Result<Vec<Change>, ControlError> {
    super::following::check_may_follow(state, stack)?;

    let mut logins = of(state, stack)
        .map(|own| own.logins.clone())
        .unwrap_or_default();
    let old = logins.remove(registry).map(|old| old.0);
    logins.extend(auth.map(|auth| (registry.to_owned(), Sensitive(auth.to_owned()))));
    if logins.len() > MAX_LOGINS {
        return Err(ControlError::precondition(format!(
            "{stack} has {MAX_LOGINS} logins, which is the limit: remove one with shoal project logout"
        )));
    }

    let mut changes = edit(state, stack, |own| {
        // An update that has failed for lack of this login is retried at once.
        if let Some(attempt) = own.attempt.as_mut().filter(|_| own.logins != logins) {
            attempt.errors = 0;
        }
        own.logins = logins;
    });
    for service in state.services_in_stack(stack) {
        let current = service.spec.task.container.registry_auth.as_deref();
        let is_affected = current != auth && (auth.is_some() || current == old.as_deref());
        if is_affected && only_registry(&service.spec).as_deref() == Some(registry) {
            changes.push(Change::SetRegistryAuth {
                id: service.id,
                version: service.meta.version,
                auth: auth.unwrap_or(ANONYMOUS).to_owned(),
            });
        }
    }
    Ok(changes)
}

impl Control {
    /// Stores the login of `stack` for `registry`, or deletes it.
    pub async fn set_login(
        &self,
        stack: &str,
        registry: &str,
        auth: Option<&str>,
    ) -> Result<(), ControlError> {
        self.state().await?;
        commit(&self.store, &|state| change(state, stack, registry, auth)).await
    }
}
