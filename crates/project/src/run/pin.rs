//! Pins images to their digests.

use shoal_api_types::{
    client::Client,
    wire::{ErrorCode, Platform, ServiceSpec},
};
use shoal_image_name::reference::Reference;
use shoal_types::unattended::Outcome;

use crate::{
    error::{Error, Result},
    model::{desired::Desired, existing::Existing},
};

/// Returns whether `pinned` is `name@ID`, and the name now refers to another image that is in no registry.
pub(crate) async fn is_rebuilt(api: &Client, pinned: &str) -> bool {
    let parts = pinned.split_once('@');
    let Some((name, id)) =
        parts.filter(|(name, _)| *name != shoal_image_name::reference::HELLO_REFERENCE)
    else {
        return false;
    };
    let Ok(new) = api.image(name).await else {
        return false;
    };
    let is_local = new.repo_digests.iter().all(|name| name.ends_with(&new.id));
    is_local && new.id != id && api.image(id).await.is_ok()
}

/// Adds the default tag to the spec's image. With `ask_registry`, also pins its digest and platforms. Returns a note for the user
/// if the lookup fails, or if the image does not come from a registry.
pub async fn pin_image(
    api: &Client,
    spec: &mut ServiceSpec,
    ask_registry: bool,
    auth: Option<&str>,
) -> Option<String> {
    let image = &mut spec.container_mut().image;
    let tagged = Reference::parse(image)
        .ok()
        .map(Reference::with_default_tag);
    if let Some(tagged) = &tagged {
        *image = tagged.familiar();
    }
    if !ask_registry {
        return None;
    }
    let distribution = match api.distribution(image, auth).await.map_err(Error::from) {
        Ok(distribution) => distribution,
        Err(error) => {
            // Other errors are normal for an image that is not in any registry.
            let reason = match error.code() {
                Some(ErrorCode::RateLimited | ErrorCode::ManifestUnknown | ErrorCode::Conflict) => {
                    format!("{error}\n")
                }
                _ => String::new(),
            };
            return Some(format!(
                "image {image} could not be accessed on a registry to record\nits digest. Each node will access {image} independently,\npossibly leading to different nodes running different\nversions of the image.\n{reason}"
            ));
        }
    };
    let note = (distribution.is_cluster_image)
        .then(|| format!("Using image {image} from the cluster, not from a registry"));
    if let (Some(reference), Ok(digest)) = (tagged, distribution.descriptor.digest.parse()) {
        *image = reference.with_digest(digest).familiar();
    }
    let platforms = distribution
        .platforms
        .into_iter()
        .flatten()
        .map(|platform| Platform {
            // Manifests say "arm" where nodes say "armv7l", so any architecture is accepted (moby/swarmkit#2294).
            architecture: Some(platform.architecture)
                .filter(|name| !name.eq_ignore_ascii_case("arm"))
                .unwrap_or_default(),
            os: platform.os,
        });
    let platforms: Vec<Platform> = platforms.collect();
    if !platforms.is_empty() {
        spec.task_template
            .placement
            .get_or_insert_default()
            .platforms = platforms;
    }
    note
}

/// Returns the registry's error for an image that has got no digest.
pub(super) async fn lookup_error(api: &Client, image: &str, auth: Option<&str>) -> Error {
    match api.distribution(image, auth).await {
        Ok(_) => Error::message("the registry was unavailable"),
        Err(error) => error.into(),
    }
}

/// Like [`lookup_error`], for an automatic update.
pub(crate) async fn explain_unpinned(api: &Client, image: &str) -> Error {
    lookup_failure(image, lookup_error(api, image, None).await)
}

/// Fails if a registry would refuse one of the new images. A repeated update checks that first,
/// so that a lasting rate limit does not start a rollout at each retry.
pub(crate) async fn check_pullable(api: &Client, desired: &Desired, existing: &Existing) -> Result {
    for new in desired
        .services
        .iter()
        .filter(|new| !new.is_built)
        .map(|new| &new.spec)
    {
        if existing
            .service(&new.name)
            .is_none_or(|old| old.spec.image() != new.image())
        {
            api.image_traits(new.image(), None)
                .await
                .map_err(|error| lookup_failure(new.image(), error.into()))?;
        }
    }
    Ok(())
}

/// CI may still publish the image, and a login may be renewed, so the update is retried.
fn lookup_failure(image: &str, error: Error) -> Error {
    let advice = match (&error, error.code()) {
        (Error::Refused { status: 400, .. }, _) => {
            return error.wrap(format!("invalid image {image}: "), "");
        }
        (_, Some(ErrorCode::ManifestUnknown)) => {
            "\nPublish that image, or push a commit that names another one".to_owned()
        }
        (
            Error::Refused {
                status: 401..=404, ..
            },
            _,
        ) => format!(
            "\nFor a private repository, store or renew its login with shoal project login. An image that only the cluster has needs --allow image={}",
            shoal_types::image::repository_of(image)
        ),
        _ => String::new(),
    };
    error
        .wrap(
            format!("failed to look up {image}, so nothing was deployed: "),
            advice,
        )
        .with_outcome(Outcome::Transient)
}
