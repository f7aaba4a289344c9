//! The images that an image was made from.
//!
//! The classic builder lists them in the image's configuration. Unlike the parent of a commit, such
//! an entry does not prevent the removal of the base image. As in Docker, BuildKit records nothing.

use std::collections::BTreeSet;

use shoal_engine::image::{Image, ImageStore};

/// The field of an image's configuration that holds the IDs of its base images.
pub(crate) const ANCESTORS_FIELD: &str = "shoal.ancestors";

/// Returns the IDs of `image` and of the images that it was committed or built from.
pub fn lineage(images: &ImageStore, image: &Image) -> BTreeSet<String> {
    let listed = image.config.to_value().get(ANCESTORS_FIELD).cloned();
    let listed = listed.and_then(|ids| serde_json::from_value(ids).ok());
    let listed: BTreeSet<String> = listed.unwrap_or_default();

    // A commit inherits the list of its parent, so only the parents themselves are missing.
    let mut ids = BTreeSet::from([image.id.to_string()]);
    let mut next = image.parent.clone();
    while let Some(id) = next.filter(|id| ids.insert(id.to_string())) {
        next = images
            .get(id.as_str())
            .ok()
            .and_then(|parent| parent.parent.clone());
    }

    ids.extend(listed);
    ids
}
