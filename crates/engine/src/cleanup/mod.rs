//! Removes what the node has stored for the cluster and no longer needs. Each kind has a bound that
//! always applies, and gives up more when the disk is nearly full.
//!
//! No image is removed before a manager has said which ones are needed, and an image that a user
//! has asked for is never removed.

mod images;
mod layers;

use shoal_image::DiskSpace;

pub(crate) use self::layers::Readers;
pub use self::{images::ImageCleanup, layers::LayerCleanup};
use crate::{engine::Engine, spawn::blocking};

/// A cleanup frees this many percent of the disk beyond the minimum, so that the next one is not
/// due at once.
const MARGIN_PERCENT: u64 = 10;

/// A larger disk counts as this large, because it has enough space left at a smaller percentage.
const DISK_SIZE_MAX: u64 = 200 << 30;
/// The inodes that ext4 gives to a disk of that size.
const INODES_MAX: u64 = DISK_SIZE_MAX >> 14;

/// What must be free after a cleanup. A resource that is not short has 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Target {
    pub bytes: u64,
    pub inodes: u64,
}

impl Target {
    /// Returns `None` if at least `min_free_percent` of the bytes and of the inodes are free.
    pub fn of(disk: DiskSpace, min_free_percent: u8) -> Option<Self> {
        let min = u64::from(min_free_percent);
        let wanted = |total: u64, free: u64| {
            if free < total * min / 100 {
                total * (min + MARGIN_PERCENT) / 100
            } else {
                0
            }
        };

        let target = Self {
            bytes: wanted(disk.total.min(DISK_SIZE_MAX), disk.free),
            inodes: wanted(disk.inodes.min(INODES_MAX), disk.free_inodes),
        };
        (target != Self::default()).then_some(target)
    }

    /// Measures the disk, and returns whether it has less free than this.
    pub async fn is_missed(self, engine: &Engine) -> bool {
        let disk = engine.disk_space().await;
        disk.is_ok_and(|disk| disk.free < self.bytes || disk.free_inodes < self.inodes)
    }
}

impl Engine {
    /// Measures the data root's file system.
    pub async fn disk_space(&self) -> std::io::Result<DiskSpace> {
        let images = self.images().clone();
        blocking(move || images.disk_space()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cleanup_starts_below_the_minimum_and_frees_a_margin() {
        let target = |total, free, min| {
            let disk = DiskSpace {
                total,
                free,
                ..DiskSpace::default()
            };
            Target::of(disk, min).map(|target| target.bytes)
        };

        assert_eq!(target(1000, 150, 15), None);
        assert_eq!(target(1000, 149, 15), Some(250));
        assert_eq!(target(1000, 0, 0), None);
        assert_eq!(target(2 << 40, 31 << 30, 15), None);
        assert_eq!(target(2 << 40, 29 << 30, 15), Some(50 << 30));
        assert_eq!(target(0, 0, 15), None);
    }

    #[test]
    fn a_lack_of_inodes_starts_a_cleanup() {
        let disk = DiskSpace {
            total: 1000,
            free: 900,
            inodes: 100,
            free_inodes: 14,
        };
        assert_eq!(
            Target::of(disk, 15),
            Some(Target {
                bytes: 0,
                inodes: 25
            })
        );
    }
}
