//! What distinguishes the cluster's own deployment of a followed project from a token's.

use shoal_manager::{State, limit_stored_credentials, projects::follow};
use shoal_types::{
    image::repository_of,
    object::Service,
    spec::{ServiceSpec, stack_of},
    unattended::{CHECKOUT_LABEL, SOURCES_LABEL},
};

use super::auth::Caller;

impl Caller {
    /// Returns a service of the followed stack that has credentials for the repository of `image`.
    pub(crate) fn credential_source<'a>(
        &self,
        state: &'a State,
        image: &str,
    ) -> Option<&'a Service> {
        let stack = self.followed()?;
        let sources = state.services().filter(|service| {
            let container = &service.spec.task.container;
            stack_of(&service.spec.labels) == Some(stack)
                && container.registry_auth.is_some()
                && repository_of(&container.image) == repository_of(image)
        });
        Some(sources.max_by_key(|service| service.meta.version)?)
    }

    /// Completes a spec that replaces `stored`. The cluster's deployment has no login of its own,
    /// and no token may claim that the cluster has built its image, or that it equals a commit's.
    pub(crate) fn complete(
        &self,
        state: &State,
        stored: Option<&ServiceSpec>,
        spec: &mut ServiceSpec,
    ) {
        if spec.task.container.registry_auth.is_none()
            && let Some(source) = self.credential_source(state, &spec.task.container.image)
        {
            let auth = &source.spec.task.container.registry_auth;
            spec.task.container.registry_auth.clone_from(auth);
            limit_stored_credentials(source, spec);
        }

        let is_stored = |key| stored.and_then(|old| old.labels.get(key)) == spec.labels.get(key);
        let is_trusted = self.is_admin() || self.followed().is_some();
        if !is_trusted && ![CHECKOUT_LABEL, SOURCES_LABEL].into_iter().all(is_stored) {
            spec.labels.remove(CHECKOUT_LABEL);
            let following = stack_of(&spec.labels).and_then(|stack| follow::of(state, stack));
            if following.is_some_and(|own| own.git.is_some()) {
                spec.labels.remove(SOURCES_LABEL);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{
        object::{AccessRole, Grant},
        spec::{ContainerSpec, ServiceMode, TaskSpec},
    };

    use super::*;
    use crate::server::access::auth::Origin;

    #[test]
    fn a_token_can_keep_the_mark_of_a_checkout_but_not_claim_it() {
        let spec = |sources: &str| ServiceSpec {
            labels: [CHECKOUT_LABEL, SOURCES_LABEL]
                .map(|key| (key.to_owned(), sources.to_owned()))
                .into(),
            ..ServiceSpec::new(
                "web",
                TaskSpec::new(ContainerSpec::new("web")),
                ServiceMode::Global,
            )
        };
        let token = Caller::new(Origin::Client, Grant::of(AccessRole::Deploy));
        let follower = Caller::follower("follow:shop".to_owned(), token.grant().clone());

        for (caller, sources, is_marked) in [
            (&token, "old", true),
            (&token, "new", false),
            (&follower, "new", true),
        ] {
            let mut new = spec(sources);
            caller.complete(&State::default(), Some(&spec("old")), &mut new);
            assert_eq!(new.labels.contains_key(CHECKOUT_LABEL), is_marked);
        }
    }
}
