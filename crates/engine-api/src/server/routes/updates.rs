//! Image updates: the comparison of a stack's images with their registries, and its recipe.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::Path;
use futures_util::future::BoxFuture;
use shoal_engine::image::{ImageStore, RegistryAuth};
use shoal_manager::{
    State,
    projects::{
        deployments::recipe::{self, Sent},
        follow,
        updates::{self, Found, Registries},
    },
};
use shoal_types::{
    object::{Recipe, RecipeService, Sensitive, UpdatePolicy, kind},
    text::error_chain,
};

use super::deployments::{check_stack, check_text};
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult, invalid},
    },
    wire::{self, ImageState, json},
};

/// The largest list of services in a recipe. It shares an entry of the Raft log with its record.
const MAX_RECIPE: usize = 256 << 10;
const MAX_SOURCES: usize = 64 << 10;

/// The registry client of this node, with its mirrors and certificates.
#[derive(derive_more::Debug)]
#[debug("NodeRegistries")]
pub struct NodeRegistries(pub ImageStore);

impl Registries for NodeRegistries {
    fn digest<'a>(
        &'a self,
        tag: &'a str,
        auth: Option<&'a str>,
    ) -> BoxFuture<'a, Result<String, String>> {
        Box::pin(async move {
            let digest = self.0.tag_digest(tag, credentials(auth)).await;
            digest.map_err(|error| error_chain(&error))
        })
    }

    fn manifests<'a>(
        &'a self,
        image: &'a str,
        auth: Option<&'a str>,
        architectures: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<BTreeMap<String, String>, String>> {
        Box::pin(async move {
            let manifests = self
                .0
                .platform_manifests(image, credentials(auth), architectures)
                .await;
            manifests.map_err(|error| error_chain(&error))
        })
    }
}

fn credentials(auth: Option<&str>) -> Option<RegistryAuth> {
    RegistryAuth::from_header(auth?).ok()?
}

pub(crate) async fn images(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<Json<Vec<wire::ImageStatus>>> {
    check_stack(&caller, "name", &stack)?;
    let state = backend.manager()?.state().await?;
    let registries = NodeRegistries(backend.engine.images().clone());
    let checks = updates::check(&registries, &state, &stack).await;

    let watch = follow::of(&state, &stack).map(|following| &following.images);
    let statuses = checks.into_iter().map(|check| {
        let mut status = wire::ImageStatus {
            service: check.service,
            image: check.image,
            is_excluded: check.is_excluded,
            ..wire::ImageStatus::default()
        };
        status.state = match check.found {
            Found::Current => ImageState::Current,
            Found::Built => ImageState::Built,
            Found::Pinned => ImageState::Pinned,
            Found::Unresolved => ImageState::Unresolved,
            Found::Error(error) => {
                status.error = error;
                ImageState::Error
            }
            Found::Newer { image, manifests } => {
                let update = watch.and_then(|watch| {
                    let known = watch.candidates.get(&status.service);
                    updates::describe(watch, known.filter(|new| new.manifests == manifests)?)
                });
                (status.newest, status.update) = (image, update.unwrap_or_default());
                ImageState::Outdated
            }
        };
        status
    });
    Ok(Json(statuses.collect()))
}

/// Checks the recipe of a finished deployment, and adds the grant of its client.
pub(super) fn sent_recipe(
    state: &State,
    caller: &Caller,
    sent: Option<wire::Recipe>,
) -> ApiResult<Option<Box<Sent>>> {
    let Some(sent) = sent else {
        return Ok(None);
    };
    check_text("Recipe.RestorePoints", &sent.restore_points)?;
    let mut policy = sent
        .updates
        .as_ref()
        .map(UpdatePolicy::parse)
        .transpose()
        .map_err(|(key, fix)| invalid("Recipe.Updates", format!("{key:.100} {fix}")))?;

    if let Some(policy) = &mut policy
        && let Some(name) = policy.options.get("timezone")
    {
        policy.zone = time_zone(name)?;
    }

    // The services are deployed by now. Without their settings, only an image update is refused.
    let fits = json::to_bytes(&sent.services).len() <= MAX_RECIPE;
    let services = sent.services.into_iter().map(|(name, service)| {
        let mut entry = RecipeService::default();
        if fits {
            (entry.migrations, entry.settings) = (service.migrations, Sensitive(service.settings));
        }
        (name, entry)
    });

    let mut recipe = Recipe {
        policy,
        restore_points: sent.restore_points,
        sources: Some(sent.sources)
            .filter(|text| text.len() <= MAX_SOURCES)
            .unwrap_or_default(),
        services: services.collect(),
        ..Recipe::default()
    };
    if !caller.is_admin() {
        let token = caller
            .token_name()
            .and_then(|name| state.get_by_name::<kind::Token>(name));
        (recipe.grant, recipe.token) = (Some(caller.grant().clone()), token.map(|token| token.id));
    }
    let is_partial = sent.is_partial;
    Ok(Some(Box::new(Sent { recipe, is_partial })))
}

pub(super) fn show_recipe(state: &State, caller: &Caller, stack: &str) -> Option<wire::Recipe> {
    let stored = recipe::of(state, stack)?;
    let services = state.services_in_stack(stack).filter_map(|service| {
        let entry = stored.services.get(&service.spec.name)?;
        let is_one_shot = recipe::is_one_shot(state, service);
        let shown = wire::RecipeService {
            migrations: entry.migrations.clone(),
            settings: entry.settings.0.clone(),
            image: recipe::deployed_image(state, Some(stored), service).to_owned(),
            is_one_shot,
            is_altered: is_one_shot && entry.fingerprint != recipe::fingerprint(service),
            is_untrusted: recipe::is_untrusted(state, stored, service, caller.grant()),
        };
        Some((service.spec.name.clone(), shown))
    });

    Some(wire::Recipe {
        updates: stored.policy.as_ref().map(|policy| policy.options.clone()),
        restore_points: stored.restore_points.clone(),
        sources: stored.sources.clone(),
        services: services.collect(),
        is_partial: false,
        is_confined: stored.grant.is_some(),
    })
}

pub(super) fn time_zone(name: &str) -> ApiResult<shoal_types::spec::Zone> {
    shoal_types::spec::Zone::named(name).ok_or_else(|| {
        ApiError::bad_request(format!(
            "invalid x-updates.timezone {name:.100}: use a name such as Europe/Berlin"
        ))
    })
}
