//! Image operations that depend on the containers that use an image.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use shoal_image::{Image, ImageId, ImageUser, LookupError, Removal, RemoveError, Removed};
use shoal_types::ContainerId;

use crate::{
    blueprint::MountSource,
    engine::{Engine, KeptImages},
    owner::Stage,
    row::Row,
};

impl Engine {
    /// Replaces the images that pruning must keep. `is_complete` is false while there may be others.
    pub fn keep_images(&self, references: BTreeSet<String>, is_complete: bool) {
        self.images().note_submitted(&references);
        *self.inner.kept_images.lock() = KeptImages {
            references,
            is_complete,
        };
    }

    /// Returns the images that pruning must keep, or `None` if they are not all known yet.
    pub fn kept_images(&self) -> Option<BTreeSet<ImageId>> {
        let is_complete = self.inner.kept_images.lock().is_complete;
        is_complete.then(|| self.known_kept_images())
    }

    /// Like [`Self::kept_images`], but returns the images that are known so far.
    pub fn known_kept_images(&self) -> BTreeSet<ImageId> {
        let references = self.inner.kept_images.lock().references.clone();
        let images = references.iter().filter_map(|r| self.images().get(r).ok());
        images.map(|image| image.id.clone()).collect()
    }

    /// Lists the images, each with the number of containers that use it.
    pub fn list_images(&self) -> Vec<(Arc<Image>, usize)> {
        let users = self.image_users();
        let counted = self.images().list().into_iter().map(|image| {
            let count = users.get(image.id.as_str()).map_or(0, BTreeSet::len);
            (image, count)
        });
        let is_visible = |(image, users): &(Arc<Image>, usize)| !image.is_removed || *users == 0;
        counted.filter(is_visible).collect()
    }

    /// Finds an image. After a forced removal an image is hidden while its containers exist, and then becomes dangling.
    pub fn inspect_image(&self, reference: &str) -> Result<Arc<Image>, LookupError> {
        let image = self.images().get(reference)?;
        if image.is_removed && self.image_users().contains_key(image.id.as_str()) {
            return Err(LookupError::NotFound(reference.to_owned()));
        }
        Ok(image)
    }

    /// Removes an image or one of its names, unless a container prevents it.
    pub async fn remove_image(
        &self,
        reference: &str,
        removal: Removal,
    ) -> Result<Vec<Removed>, RemoveError> {
        let user = |id: ContainerId| {
            let entry = self.inner.containers().get(&id).cloned();
            ImageUser {
                container: id.to_string(),
                // A managed container has no entry. It is listed as a user of the image only while active, so it counts as
                // running.
                is_running: entry.is_none_or(|entry| entry.observed().status.is_active()),
            }
        };
        let users = |image: &ImageId| -> Vec<ImageUser> {
            let users = self.image_users().remove(image.as_str());
            users.into_iter().flatten().map(user).collect()
        };
        self.images().remove(reference, removal, &users).await
    }

    /// Maps each image ID to the containers that were created from the image or mount it.
    pub(crate) fn image_users(&self) -> BTreeMap<String, BTreeSet<ContainerId>> {
        let mut users = BTreeMap::<_, BTreeSet<_>>::new();
        let rows = self.inner.containers().all();
        for (id, row) in rows {
            let images: Vec<String> = match row {
                Row::Standalone(entry) => {
                    let desired = entry.desired();
                    let images = desired
                        .blueprint
                        .images()
                        .chain([desired.image_id.as_str()]);
                    images.map(str::to_owned).collect()
                }
                Row::Managed(owner) if owner.stage() == Stage::Active => {
                    let mounted =
                        owner
                            .mounts()
                            .into_iter()
                            .filter_map(|mount| match mount.source {
                                MountSource::Image(used) => self.images().get(&used.image).ok(),
                                _ => None,
                            });
                    let images = mounted.chain(owner.image());
                    images.map(|image| image.id.to_string()).collect()
                }
                Row::Managed(_) => continue,
            };
            for image in images {
                users.entry(image).or_default().insert(id);
            }
        }
        users
    }
}
