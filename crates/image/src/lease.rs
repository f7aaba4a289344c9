//! Leases keep an image from being removed while a container is created from it.
//!
//! An image can be removed if no container uses it. A container that is being created is not yet listed as a user, so its
//! creator holds a lease from the lookup of the image until the container is listed.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use crate::{digest::ImageId, image::Image};

/// The number of leases for each image and container.
type Holders = Arc<Mutex<BTreeMap<(ImageId, String), usize>>>;

/// The leases of a store.
#[derive(Default)]
pub(crate) struct Leases {
    /// A removal holds this lock exclusively, from checking that the image is unused until the removal is visible.
    removal: Arc<RwLock<()>>,
    holders: Holders,
}

/// A guard that makes an image count as used by a running container until the guard is dropped.
#[derive(derive_more::Deref)]
#[must_use = "the image can be removed as soon as the lease is dropped"]
pub struct Lease {
    #[deref]
    image: Arc<Image>,
    container: String,
    holders: Holders,
}

impl Leases {
    /// Waits for any removal in progress, and blocks new removals until the returned guard is dropped.
    pub(crate) async fn block_removals(&self) -> OwnedRwLockReadGuard<()> {
        Arc::clone(&self.removal).read_owned().await
    }

    /// Excludes other removals and new leases.
    pub(crate) async fn begin_removal(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.removal).write_owned().await
    }

    /// Leases the image that `find` returns. No image can be removed between the lookup and the lease.
    pub(crate) async fn acquire<E>(
        &self,
        container: &str,
        find: impl FnOnce() -> Result<Arc<Image>, E>,
    ) -> Result<Lease, E> {
        let _no_removal = self.block_removals().await;
        let image = find()?;
        let key = (image.id.clone(), container.to_owned());
        *self.holders.lock().entry(key).or_default() += 1;
        Ok(Lease {
            image,
            container: container.to_owned(),
            holders: Arc::clone(&self.holders),
        })
    }

    /// Returns the containers that hold a lease on an image.
    pub(crate) fn holders(&self, image: &ImageId) -> Vec<String> {
        let holders = self.holders.lock();
        let of_image = holders.keys().filter(|(leased, _)| leased == image);
        of_image.map(|(_, container)| container.clone()).collect()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let key = (self.image.id.clone(), std::mem::take(&mut self.container));
        let mut holders = self.holders.lock();
        match holders.get_mut(&key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                holders.remove(&key);
            }
        }
    }
}
