//! Images that were stored only for tasks and deployments. The node may remove them when the
//! cluster no longer needs them.
//!
//! An image stops being evictable as soon as a user pulls, loads, builds or tags it.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use jiff::Timestamp;

use crate::{
    catalog::{Catalog, Change},
    digest::ImageId,
    image::Image,
    index::IndexError,
    store::{ImageStore, Inner},
};

pub(crate) type Claims = BTreeMap<ImageId, Claim>;

/// What deployments have done with an image since the daemon started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Claim {
    /// When a deployment last built or uploaded it, or found it stored.
    pub made_at: Option<Instant>,
    /// When the cluster first named it after that.
    pub submitted_at: Option<Timestamp>,
    /// Several stacks have built it.
    pub is_shared: bool,
}

#[derive(Debug, Clone)]
pub struct Evictable {
    pub image: Arc<Image>,
    /// When it was stored, or a container was last created from it.
    pub last_used: Timestamp,
    /// The stack whose deployment has built or uploaded it. `None` if it was fetched for a task.
    pub stack: Option<String>,
    pub claim: Claim,
}

impl Inner {
    /// Notes that a deployment of `stack` is about to use an image.
    pub(crate) fn claim(&self, id: &ImageId, stack: &str) {
        let catalog = self.catalog();
        let mut claims = self.claims.lock();
        claims.retain(|id, _| catalog.stored(id).is_some());

        let claim = claims.entry(id.clone()).or_default();
        claim.made_at = Some(Instant::now());
        claim.submitted_at = None;
        claim.is_shared |= catalog.deployed_for(id).is_some_and(|owner| owner != stack);
    }

    fn claim_of(&self, id: &ImageId) -> Claim {
        self.claims.lock().get(id).copied().unwrap_or_default()
    }
}

impl ImageStore {
    /// Notes that the cluster names these images.
    pub fn note_submitted<'a>(&self, references: impl IntoIterator<Item = &'a String>) {
        let catalog = self.inner.catalog();
        let ids = references
            .into_iter()
            .filter_map(|name| catalog.find(name).ok());
        for id in ids.filter(|id| catalog.deployed_for(id).is_some()) {
            let mut claims = self.inner.claims.lock();
            let claim = claims.entry(id.clone()).or_default();
            claim.submitted_at.get_or_insert_with(Timestamp::now);
        }
    }

    /// Lists the evictable images. This call blocks.
    pub fn evictable(&self) -> Vec<Evictable> {
        let catalog = self.inner.catalog();
        let ids = catalog.stored_images().map(|stored| &stored.record.id);
        let images = ids
            .filter(|id| catalog.is_evictable(id))
            .filter_map(|id| catalog.image(id));

        let described = images.map(|image| Evictable {
            last_used: self.last_used(&image),
            stack: catalog.deployed_for(&image.id).map(str::to_owned),
            claim: self.inner.claim_of(&image.id),
            image,
        });
        described.collect()
    }

    /// Removes an image with all its names, if it is still evictable, unused and not claimed again.
    /// Returns whether it was removed. No lease is granted between the call of `is_used` and the
    /// removal.
    pub async fn evict(
        &self,
        listed: &Evictable,
        is_used: &(dyn Fn() -> bool + Sync),
    ) -> Result<bool, IndexError> {
        let (id, claim) = (&listed.image.id, listed.claim);
        let exclusive = self.inner.leases.begin_removal().await;
        // Read the leases first: a lease ends only after `is_used` includes its container.
        if !self.inner.leases.holders(id).is_empty() || is_used() {
            return Ok(false);
        }
        let id = id.clone();
        self.blocking(move |inner| {
            let is_removed = inner.update(|catalog| {
                let changes = if inner.claim_of(&id) == claim {
                    eviction(catalog, &id)
                } else {
                    Vec::new()
                };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ImageConfig;

    async fn build(store: &ImageStore, version: u8, tag: &str, is_deployment: bool) -> ImageId {
        let document = serde_json::json!({
            "architecture": "amd64",
            "os": "linux",
            "author": version.to_string(),
            "rootfs": {"type": "layers", "diff_ids": []},
        });
        let (build, tags) = (
            store.build_store().for_stack("shop", is_deployment),
            [tag.to_owned()],
        );
        build
            .assemble(document.to_string().into(), Vec::new(), &tags)
            .await
            .unwrap()
    }

    fn evictable(store: &ImageStore) -> Vec<ImageId> {
        store
            .evictable()
            .iter()
            .map(|own| own.image.id.clone())
            .collect()
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn only_what_no_user_has_built_or_tagged_is_evictable() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(ImageConfig::new(dir.path()))
            .await
            .unwrap();
        for (version, is_deployment) in [(1, true), (1, false), (2, false), (2, true), (3, true)] {
            build(&store, version, "web", is_deployment).await;
        }
        store.tag("web", "mine").await.unwrap();
        let deployed = build(&store, 4, "web", true).await;
        assert_eq!(evictable(&store), [deployed]);

        let listed = store.evictable();
        build(&store, 4, "web", true).await;
        assert!(!store.evict(&listed[0], &|| false).await.unwrap());
        assert!(store.evict(&store.evictable()[0], &|| false).await.unwrap());
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_builds_of_an_older_release_are_evictable_without_their_tags() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(ImageConfig::new(dir.path()))
            .await
            .unwrap();
        let replaced = build(&store, 1, "web", true).await;
        build(&store, 2, "web", true).await;

        let downgrade = |catalog: &Catalog| {
            let changes = catalog.stored_images().map(|stored| {
                let mut record = stored.record.clone();
                record.deployed_for = None;
                Change::PutImage(record, stored.document.clone())
            });
            changes.collect()
        };
        store.inner.apply(downgrade).unwrap();

        assert_eq!(evictable(&store), [replaced]);
    }
}
