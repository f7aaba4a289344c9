//! What a deployment from files does for image updates: it stores a recipe, and keeps their images.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};
use shoal_api_types::wire::{Map, Recipe, RecipeService, ServiceSpec};
use shoal_compose::{Condition, restore_points::PointScope};
use shoal_image_name::reference::Reference;
use shoal_types::image::{digest_of, tag_of};

use crate::{
    error::{Error, Result},
    model::{
        desired::{Dependency, Desired},
        existing::Existing,
        hazard::{Hazard, Kind},
        pre_start::Step,
        program::Image,
        spec::IMAGE,
    },
    translate::{dependencies::waves, one_shot::may_be_migration},
};

pub(crate) const SCOPES: [(&str, PointScope); 3] = [
    ("none", PointScope::None),
    ("protected", PointScope::Protected),
    ("all", PointScope::All),
];

/// The content of [`RecipeService::settings`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    /// The dependencies other than migrations, each with whether it must be healthy.
    pub servers: BTreeMap<String, bool>,
    pub steps: Vec<Step>,
}

impl Settings {
    pub(crate) fn of(entry: &RecipeService) -> Option<Self> {
        serde_json::from_str(&entry.settings).ok()
    }
}

pub(crate) fn dependencies(entry: &RecipeService) -> Vec<Dependency> {
    let servers = Settings::of(entry).unwrap_or_default().servers.into_iter();
    let servers = servers.map(|(name, is_healthy)| {
        (
            name,
            if is_healthy {
                Condition::Healthy
            } else {
                Condition::Started
            },
        )
    });
    let migrations = entry
        .migrations
        .iter()
        .map(|name| (name.clone(), Condition::Completed));
    let all = servers
        .chain(migrations)
        .map(|(service, condition)| Dependency {
            service,
            condition,
            is_required: true,
        });
    all.collect()
}

/// Puts each service before those that it depends on, and otherwise keeps the order. The leader
/// then delays the stop of a service until its dependants have ended.
pub(crate) fn dependants_first<T>(
    recipe: Option<&Recipe>,
    services: &mut [T],
    name: fn(&T) -> &str,
) {
    let Some(all) = recipe.map(|recipe| &recipe.services) else {
        return;
    };
    let graph = all.iter().map(|(own, entry)| {
        let needed = dependencies(entry).into_iter();
        let known = needed.filter_map(|other| Some(all.get_key_value(&other.service)?.0.as_str()));
        (own.as_str(), known.collect())
    });
    let (waves, _cycles) = waves(graph.collect());
    services.sort_by_cached_key(|service| {
        let wave = waves.iter().position(|wave| wave.contains(&name(service)));
        Reverse(wave.unwrap_or_default())
    });
}

/// Returns the recipe for a project's new name, which keeps its dependencies known until its next
/// deployment. `names` has the new name of each service.
pub(crate) fn renamed(old: &Recipe, names: &Map) -> Recipe {
    let services = old.services.iter().filter_map(|(name, entry)| {
        let mut settings = Settings::of(entry)?;
        let servers = settings.servers.iter();
        let servers =
            servers.filter_map(|(name, is_healthy)| Some((names.get(name)?.clone(), *is_healthy)));
        settings.servers = servers.collect();
        let migrations = entry.migrations.iter().filter_map(|name| names.get(name));
        let entry = RecipeService {
            migrations: migrations.cloned().collect(),
            settings: serde_json::json!(settings).to_string(),
            ..RecipeService::default()
        };
        Some((names.get(name)?.clone(), entry))
    });
    Recipe {
        restore_points: old.restore_points.clone(),
        services: services.collect(),
        ..Recipe::default()
    }
}

/// Returns the recipe of a deployment. With `is_partial`, `desired` has only some of the services.
pub(crate) fn of(
    desired: &Desired,
    updates: Option<Map>,
    scope: PointScope,
    earlier: Option<&Recipe>,
    is_partial: bool,
) -> Recipe {
    let services = desired.services.iter().map(|new| {
        // A partial deployment has dropped its dependencies on the other services.
        let old = earlier
            .filter(|_| is_partial)
            .and_then(|recipe| recipe.services.get(&new.spec.name));
        let mut settings = old.and_then(Settings::of).unwrap_or_default();
        settings
            .servers
            .retain(|name, _| !desired.has_service(name));
        settings.steps.clone_from(&new.pre_start);

        let mut entry = RecipeService::default();
        for on in &new.depends_on {
            if on.condition == Condition::Completed {
                entry.migrations.push(on.service.clone());
            } else {
                settings
                    .servers
                    .insert(on.service.clone(), on.condition == Condition::Healthy);
            }
        }
        entry.settings = serde_json::json!(settings).to_string();
        (new.spec.name.clone(), entry)
    });

    let scope = SCOPES.iter().find(|(_, other)| *other == scope);
    Recipe {
        updates,
        restore_points: scope.map_or("", |(name, _)| name).to_owned(),
        services: services.collect(),
        is_partial,
        ..Recipe::default()
    }
}

/// Returns the plan's line about a change of `x-updates`.
pub(crate) fn change(old: Option<&Recipe>, new: &Recipe) -> Option<String> {
    if old.and_then(|old| old.updates.as_ref()) == new.updates.as_ref() {
        return None;
    }

    let Some(options) = &new.updates else {
        return Some("Stop following the tags of the images".to_owned());
    };
    let mut parts = vec!["Follow the tags of the images".to_owned()];
    parts.extend(options.iter().map(|(key, value)| format!("{key}: {value}")));
    Some(parts.join(", "))
}

/// Gives each use of a followed tag the digest that is deployed, because the one in the registry
/// may have failed or be too young. The images must be pinned already.
///
/// With `may_pull`, a tag that `--pull` or `pull_policy` has moved keeps its new digest.
pub(crate) fn hold_images(
    desired: &mut Desired,
    existing: &Existing,
    earlier: &Recipe,
    may_pull: bool,
) {
    // The daemon hides the label of an image that a deploy token has substituted.
    let is_followed = |spec: &ServiceSpec| {
        spec.labels
            .get(IMAGE)
            .is_some_and(|named| digest_of(named).is_none())
            && spec.task_template.container_spec.iter().all(|container| {
                shoal_types::spec::ServiceSpec::gets_updates(&spec.labels, &container.labels)
            })
    };
    let is_pulled = |tag: &str| {
        desired
            .specs()
            .filter(|new| tag_of(new.image()) == tag)
            .any(|new| {
                let old = existing.service(&new.name).map(|old| old.spec.image());
                old.is_some_and(|old| tag_of(old) == tag && old != new.image())
            })
    };

    let mut held = BTreeMap::new();
    for old in existing
        .services
        .iter()
        .map(|old| &old.spec)
        .filter(|old| is_followed(old))
    {
        let image = earlier
            .services
            .get(&old.name)
            .map_or("", |entry| &entry.image);
        if digest_of(image).is_some() && !(may_pull && is_pulled(tag_of(image))) {
            held.insert(&old.name, image);
        }
    }

    let shared = held
        .iter()
        .filter(|(name, _)| !earlier.services[name.as_str()].is_untrusted);
    for new in &mut desired.services {
        let images = held
            .get(&new.spec.name)
            .filter(|_| !new.is_built)
            .into_iter()
            .chain(shared.clone().map(|(_, image)| image))
            .copied();
        pin_steps(&mut new.pre_start, &images.clone().collect::<Vec<_>>());
        let image = images
            .clone()
            .find(|image| tag_of(image) == tag_of(new.spec.image()));
        if let Some(image) = image.filter(|_| !new.is_built && is_followed(&new.spec)) {
            image.clone_into(&mut new.spec.container_mut().image);
        }
    }
}

/// Fails if a new service would run another digest of a tag than the one that [`hold_images`] has
/// kept for a token's service. A migration would otherwise run ahead of its application.
pub(crate) fn check_same_digests(
    desired: &Desired,
    existing: &Existing,
    earlier: &Recipe,
) -> Result {
    let held = desired.specs().filter(|spec| {
        let entry = earlier.services.get(&spec.name);
        entry.is_some_and(|entry| entry.is_untrusted && entry.image == spec.image())
    });

    for spec in held {
        let tag = tag_of(spec.image());
        let mut added = desired
            .specs()
            .filter(|new| existing.service(&new.name).is_none());
        if let Some(new) =
            added.find(|new| tag_of(new.image()) == tag && new.image() != spec.image())
        {
            return Err(Error::message(format!(
                "{} would run another digest of {tag} than {}, whose digest a deploy token has chosen. To give both the newest, run shoal deploy --pull",
                new.name, spec.name
            )));
        }
    }
    Ok(())
}

/// Returns each one-shot service to its recorded image, if it has only inherited that of a failed
/// or reverted deployment. `requested` has each service's image before it was pinned.
pub(crate) fn hold_one_shots(
    desired: &mut Desired,
    existing: &Existing,
    earlier: &Recipe,
    requested: &Map,
) {
    // A deployment that was not undone has left its image in a server, which needs the migration.
    let servers = earlier.services.values().filter(|entry| !entry.is_one_shot);
    for new in &mut desired.services {
        let (name, image) = (&new.spec.name, new.spec.image());
        if let (Some(entry), Some(old)) = (earlier.services.get(name), existing.service(name))
            && entry.is_one_shot
            && digest_of(&entry.image).is_some()
            && old.spec.image() == image
            && requested.get(name).is_some_and(|named| {
                digest_of(named).is_none() && old.spec.labels.get(IMAGE) == Some(named)
            })
            && servers.clone().all(|server| server.image != image)
        {
            entry.image.clone_into(&mut new.spec.container_mut().image);
        }
    }
}

/// Returns whether `hazard` is only a migration's return to the image of the live deployment.
pub(crate) fn is_return(hazard: &Hazard, desired: &Desired, earlier: Option<&Recipe>) -> bool {
    let entry = earlier.and_then(|recipe| recipe.services.get(&hazard.service));
    let new = desired.specs().find(|new| new.name == hazard.service);
    hazard.kind == Kind::Downgrade
        && entry.zip(new).is_some_and(|(entry, new)| {
            let is_migration = desired.must_complete(&new.name)
                || new.mode.is_job()
                || (may_be_migration(new) && !Image::of(new).is_database());
            entry.is_one_shot && is_migration && entry.image == new.image()
        })
}

/// Makes each step that names the tag of one of the `images` run that image.
pub(crate) fn pin_steps(steps: &mut [Step], images: &[&str]) {
    for step in steps {
        let tag = Reference::parse(&step.image).map(|named| named.with_default_tag().familiar());
        if let Some(image) = images
            .iter()
            .find(|image| tag.as_deref().ok() == Some(tag_of(image)))
        {
            step.pinned = Some((*image).to_owned());
        }
    }
}
