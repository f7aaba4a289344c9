//! Finds the services that would run another version of a tag than the user expects.

use std::collections::BTreeSet;

use shoal_api_types::wire::{Recipe, ServiceSpec};
use shoal_image_name::reference::Reference;
use shoal_types::image::tag_of;

use crate::model::{
    desired::Desired,
    existing::Existing,
    hazard::{Hazard, Kind},
    spec::IMAGE,
};

/// Returns a hazard for each of the `services` that keeps its digest, because its lookup has failed.
pub(crate) fn unpulled(desired: &Desired, services: &BTreeSet<String>) -> Vec<Hazard> {
    let kept = desired
        .specs()
        .filter(|spec| services.contains(&spec.name) && spec.image().contains('@'));
    kept.map(|spec| {
        let (name, tag) = (&spec.name, tag_of(spec.image()));
        let text = format!("{name} would keep its old version despite its pull_policy, because the lookup of {tag} has failed. For a private image, renew its login with shoal project login, or pass --with-registry-auth");
        Hazard::new(Kind::Image, name, name, &text)
    }).collect()
}

/// A service that starts to use a tag which its project already runs.
pub(crate) struct Newcomer {
    pub service: String,
    /// The tag with the digest that the project has.
    pub image: String,
    /// A deploy token has chosen that digest, so it must not get an administrator's access.
    pub is_untrusted: bool,
}

/// Finds the services that would otherwise get a newer digest than the others. A new worker or
/// migration would run ahead of its application. The images of `desired` must not be pinned yet.
pub(crate) fn newcomers(desired: &Desired, existing: &Existing, earlier: &Recipe) -> Vec<Newcomer> {
    let unpinned = desired.specs().filter(|new| !new.image().contains('@'));
    unpinned
        .filter_map(|new| {
            let tag = Reference::parse(new.image())
                .ok()?
                .with_default_tag()
                .familiar();
            let uses_tag = |spec: &&ServiceSpec| {
                tag_of(spec.image()) == tag
                    && spec
                        .labels
                        .get(IMAGE)
                        .is_some_and(|named| !named.contains('@'))
            };

            // A build or a pull policy moves the tag in this deployment.
            let is_moved = desired
                .specs()
                .filter(uses_tag)
                .any(|other| other.image().contains('@'));
            let users = existing
                .services
                .iter()
                .map(|old| &old.spec)
                .filter(uses_tag);
            if is_moved || users.clone().any(|old| old.name == new.name) {
                return None;
            }

            let recorded = users
                .filter(|old| old.image().contains('@'))
                .filter_map(|old| Some((old, earlier.services.get(&old.name)?)));
            let (old, entry) =
                recorded.min_by_key(|(_, entry)| (entry.is_one_shot, entry.is_untrusted))?;
            Some(Newcomer {
                service: new.name.clone(),
                image: old.image().to_owned(),
                is_untrusted: entry.is_untrusted,
            })
        })
        .collect()
}

/// Returns a hazard if `newcomer` has not got the digest of the others.
pub(crate) fn diverged(desired: &Desired, newcomer: &Newcomer) -> Option<Hazard> {
    let Newcomer { service, image, .. } = newcomer;
    desired
        .specs()
        .find(|new| new.name == *service && new.image() != image)?;

    let text = format!(
        "{service} would run another digest of {} than the other services, whose digest a deploy token or a service update has chosen. To give all services the newest, pass --pull",
        tag_of(image)
    );
    Some(Hazard::new(Kind::Image, service, service, &text))
}
