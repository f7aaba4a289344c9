//! Decides which images to remove when the disk is nearly full, and removes them.

use std::collections::BTreeSet;

use jiff::Timestamp;
use shoal_image::{DiskSpace, ImageId, IndexError};
use tracing::info;

use crate::engine::Engine;

/// A cleanup frees this many percent of the disk beyond the minimum, so that the next one is not due at once.
const MARGIN_PERCENT: u64 = 10;

/// A larger disk counts as this large, because it has enough space left at a smaller percentage.
const DISK_SIZE_MAX: u64 = 200 << 30;

/// Returns how many bytes must be free after a cleanup, or `None` if at least `min_free_percent` of the disk is free.
pub fn free_space_target(disk: DiskSpace, min_free_percent: u8) -> Option<u64> {
    let (percent, min) = (
        disk.total.min(DISK_SIZE_MAX) / 100,
        u64::from(min_free_percent),
    );
    let target = percent.saturating_mul(min + MARGIN_PERCENT);
    (disk.free < percent.saturating_mul(min)).then_some(target)
}

/// Orders the evictable images for removal, least recently used first. Nothing is removed while the images that the
/// cluster needs, `kept`, are unknown.
fn eviction_order(
    mut evictable: Vec<(Timestamp, ImageId)>,
    kept: Option<&BTreeSet<ImageId>>,
) -> Vec<ImageId> {
    evictable.retain(|(_, id)| kept.is_some_and(|kept| !kept.contains(id)));
    evictable.sort();
    evictable.into_iter().map(|(_, id)| id).collect()
}

impl Engine {
    /// Removes images that were stored only for tasks until `target` bytes are free. Images share layers, so the free space
    /// is measured after each removal.
    pub async fn evict_images(&self, target: u64) -> Result<(), IndexError> {
        let store = self.images();
        let evictable = store.evictable();
        let by_use = evictable.iter().map(|(image, at)| (*at, image.id.clone()));
        for id in eviction_order(by_use.collect(), self.kept_images().as_ref()) {
            if !store.disk_space().is_ok_and(|disk| disk.free < target) {
                break;
            }
            let is_used = || {
                self.image_users().contains_key(id.as_str())
                    || self.kept_images().is_none_or(|kept| kept.contains(&id))
            };
            if store.evict(&id, &is_used).await? {
                info!(image = %id, "removed an unused task image to free disk space");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use shoal_image::Digest;

    use super::*;

    #[test]
    fn a_cleanup_starts_below_the_minimum_and_frees_a_margin() {
        let target = |free, min| {
            free_space_target(
                DiskSpace {
                    total: 1000,
                    free,
                    ..DiskSpace::default()
                },
                min,
            )
        };
        assert_eq!(target(150, 15), None);
        assert_eq!(target(149, 15), Some(250));
        assert_eq!(target(0, 0), None);
        let large = |free| {
            free_space_target(
                DiskSpace {
                    total: 2 << 40,
                    free,
                    ..DiskSpace::default()
                },
                15,
            )
        };
        assert_eq!(large(31 << 30), None);
        assert!(large(29 << 30).is_some_and(|target| target <= 50 << 30));
        let unknown = DiskSpace::default();
        assert_eq!(free_space_target(unknown, 15), None);
    }

    #[test]
    fn images_are_evicted_by_last_use_and_never_while_the_cluster_may_need_them() {
        let id = |n: u8| ImageId(Digest::of(&[n]));
        let used = |n: u8| (Timestamp::from_second(n.into()).unwrap(), id(n));
        let evictable = vec![used(3), used(1), used(4), used(2)];
        let kept = BTreeSet::from([id(2)]);
        let order = eviction_order(evictable.clone(), Some(&kept));
        assert_eq!(order, [id(1), id(3), id(4)]);
        assert!(eviction_order(evictable, None).is_empty());
    }
}
