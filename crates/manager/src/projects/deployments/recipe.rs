//! Keeps the [`Recipe`] of a stack in its newest record.
//!
//! Image updates run with the recipe's grant. It is that of administrators only if no deploy token
//! has written any part of the recipe.

use std::sync::Arc;

use shoal_image_name::digest::Digest;
use shoal_raft_store::State;
use shoal_types::{
    TaskState,
    image::tag_of,
    object::{Grant, HistoryEntry, Recipe, Service, kind},
    spec::{RestartCondition, stack_of},
};

use super::facts;

/// A recipe from a client, with that client's grant.
#[derive(Debug, Clone)]
pub struct Sent {
    pub recipe: Recipe,
    pub is_partial: bool,
}

pub fn of<'a>(state: &'a State, stack: &str) -> Option<&'a Recipe> {
    facts::newest(state, stack)?.extensions.recipe.as_deref()
}

/// Returns the recipe after the successful deployment `entry`.
pub(super) fn after(
    state: &State,
    stack: &str,
    entry: Option<&HistoryEntry>,
    sent: Option<&Sent>,
) -> Option<Box<Recipe>> {
    match (sent, entry) {
        (Some(sent), _) => Some(Box::new(merged(state, stack, sent))),
        // Only the variables have changed.
        (None, Some(entry)) if entry.restored.is_none() && !entry.cause.is_empty() => {
            of(state, stack).cloned().map(Box::new)
        }
        (None, _) => restored(state, stack, entry.and_then(|entry| entry.restored)),
    }
}

/// Returns the recipe of the deployment `number`, with the current policy. If that deployment is
/// unknown, as that of an older client is, the recipe has no services.
pub(super) fn restored(state: &State, stack: &str, number: Option<u64>) -> Option<Box<Recipe>> {
    let current = of(state, stack)?;
    let mut records = state.list_in_stack::<kind::Deployment>(stack);
    let record = records.find(|record| Some(record.body.number) == number);

    let mut recipe = record
        .and_then(|record| record.extensions.recipe.clone())
        .unwrap_or_default();
    recipe.policy.clone_from(&current.policy);
    if current.token.is_some() || (current.grant.is_some() && recipe.token.is_none()) {
        (recipe.grant, recipe.token) = (current.grant.clone(), current.token);
    }
    Some(recipe)
}

fn merged(state: &State, stack: &str, sent: &Sent) -> Recipe {
    let own = |name: &str| -> Option<&Arc<Service>> {
        state
            .service_named(name)
            .filter(|service| stack_of(&service.spec.labels) == Some(stack))
    };
    let mut recipe = sent.recipe.clone();
    for (name, entry) in &mut recipe.services {
        if let Some(service) = own(name) {
            // The name of a cluster image is arbitrary, so it says nothing about that tag.
            if service.spec.task.cluster_image().is_none() {
                entry.image.clone_from(&service.spec.task.container.image);
            }
            entry.fingerprint = fingerprint(service);
        }
    }

    // An administrator's complete deployment keeps nothing that a token has written.
    let earlier = of(state, stack)
        .filter(|earlier| sent.is_partial || earlier.grant.is_none() || recipe.grant.is_some());
    if let Some(earlier) = earlier {
        for (name, entry) in &earlier.services {
            recipe
                .services
                .entry(name.clone())
                .or_insert_with(|| entry.clone());
        }
        if sent.is_partial && recipe.token.is_none() && earlier.grant.is_some() {
            (recipe.grant, recipe.token) = (earlier.grant.clone(), earlier.token);
        }
    }

    recipe.services.retain(|name, _| own(name).is_some());
    recipe
}

pub fn fingerprint(service: &Service) -> String {
    let mut container = service.spec.task.container.clone();
    container.image = tag_of(&container.image).to_owned();
    container.registry_auth = None;
    Digest::of(&serde_json::to_vec(&container).unwrap_or_default())
        .hex()
        .to_owned()
}

/// Returns whether an update of the service runs a command that ends.
pub fn is_one_shot(state: &State, service: &Service) -> bool {
    let spec = &service.spec;
    if spec.mode.is_job() {
        return spec.extensions.schedule.is_none();
    }

    let newest = state
        .tasks_of(service.id)
        .max_by_key(|task| task.meta.created_at);
    spec.task.restart.condition != RestartCondition::Any
        && newest.is_some_and(|task| {
            matches!(
                task.status.state,
                TaskState::Complete | TaskState::Failed | TaskState::Rejected
            )
        })
}

/// Returns the image that counts as deployed. A one-shot service keeps the spec of a failed or
/// reverted deployment, because restoring the earlier one would run it again.
pub fn deployed_image<'a>(
    state: &State,
    recipe: Option<&'a Recipe>,
    service: &'a Service,
) -> &'a str {
    let live = &service.spec.task.container.image;
    let recorded = recipe.and_then(|recipe| recipe.services.get(&service.spec.name));
    let recorded = recorded
        .filter(|entry| tag_of(&entry.image) == tag_of(live) && is_one_shot(state, service));
    recorded.map_or(live, |entry| &entry.image)
}

/// Returns whether a client with `grant` must keep the deployed image out of other services and
/// their steps, because a token with fewer rights may have chosen its digest.
pub fn is_untrusted(state: &State, recipe: &Recipe, service: &Service, grant: &Grant) -> bool {
    let (spec, image) = (&service.spec, deployed_image(state, Some(recipe), service));
    let is_foreign = match &recipe.grant {
        Some(writer) => writer != grant,
        None => spec
            .extensions
            .confined
            .iter()
            .any(|mark| mark.images.contains(image)),
    };
    is_foreign
        || recipe
            .services
            .get(&spec.name)
            .is_none_or(|entry| entry.image != image)
}
