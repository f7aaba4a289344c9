//! Images that were stored only for tasks. The node may remove them when its disk is nearly full.
//!
//! An image stops being evictable as soon as a user pulls, loads, builds or tags it.

use std::sync::Arc;

use jiff::Timestamp;

use crate::{
    catalog::{Catalog, Change},
    digest::ImageId,
    image::Image,
    index::IndexError,
    store::ImageStore,
};

impl ImageStore {
    /// Lists the evictable images, each with the time at which a container was last created from it.
    pub fn evictable(&self) -> Vec<(Arc<Image>, Timestamp)> {
        let catalog = self.inner.catalog();
        let ids = catalog.stored_images().map(|stored| &stored.record.id);
        let evictable = ids.filter(|id| catalog.is_evictable(id));
        let images = evictable.filter_map(|id| catalog.image(id));
        let with_time = images.map(|image| {
            let last_used = self.last_used(&image);
            (image, last_used)
        });
        with_time.collect()
    }

    /// Removes an image with all its names, if it is still evictable and unused. Returns whether it was removed. No lease
    /// is granted between the call of `is_used` and the removal.
    pub async fn evict(
        &self,
        id: &ImageId,
        is_used: &(dyn Fn() -> bool + Sync),
    ) -> Result<bool, IndexError> {
        let exclusive = self.inner.leases.begin_removal().await;
        // Read the leases first: a lease ends only after `is_used` includes its container.
        if !self.inner.leases.holders(id).is_empty() || is_used() {
            return Ok(false);
        }
        let id = id.clone();
        self.blocking(move |inner| {
            let is_removed = inner.update(|catalog| {
                let changes = eviction(catalog, &id);
                let is_removed = !changes.is_empty();
                Ok::<_, IndexError>((changes, is_removed))
            })?;
            drop(exclusive);
            inner.sweep();
            Ok(is_removed)
        })
        .await
    }
}

fn eviction(catalog: &Catalog, id: &ImageId) -> Vec<Change> {
    if !catalog.is_evictable(id) || catalog.children_of(id).next().is_some() {
        return Vec::new();
    }
    let tags = catalog.tags_of(id).map(|key| Change::DropTag(key.into()));
    let digests = catalog
        .digests_of(id)
        .map(|key| Change::DropDigest(key.into()));
    let image = Change::DropImage(id.clone());
    tags.chain(digests).chain([image]).collect()
}
