//! Lists and prunes the build cache.

use std::{collections::BTreeSet, fs, io, path::Path, time::Duration};

use rustix::fs::{FlockOperation, flock};
use shoal_engine::runtime::tree_size;
use shoal_engine::{
    Engine,
    image::{Digest, Image, ImageId, ImageStore, Scratch},
};
use shoal_types::text::error_chain;

use crate::{blocking::blocking, error::BuildError};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The IDs of the removed steps.
    pub steps: Vec<String>,
    /// The selected steps and cache mounts.
    pub removed: Vec<CacheEntry>,
    pub bytes: u64,
}

/// BuildKit's names for a step and for the directory of a cache mount.
const STEP: &str = "regular";
const CACHE: &str = "exec.cachemount";

/// The most steps, including those whose layer belongs to an image.
const MAX_STEPS: usize = 4096;
/// How long a cache mount stays after its last use.
const MOUNT_LIFETIME: Duration = Duration::from_hours(30 * 24);

/// A step, or the directory of a cache mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheEntry {
    pub id: String,
    /// BuildKit's name for the type of entry.
    pub kind: &'static str,
    pub bytes: u64,
    /// An image uses the same layer.
    pub is_shared: bool,
    /// When a build last created or used the entry.
    pub used: jiff::Timestamp,
}

/// Lists the build cache. The size of a layer is counted once.
pub async fn cache_entries(engine: &Engine) -> Vec<CacheEntry> {
    let images = engine.images().clone();
    blocking(move || {
        let (of_images, mut counted) = (layers_of_images(&images), BTreeSet::new());
        let mut all = Vec::new();
        for step in images.steps().into_iter().rev() {
            let top = step.diff_ids().last().zip(step.layer_sizes.last());
            let own = top.filter(|(layer, _)| counted.insert((*layer).clone()));
            all.push(CacheEntry {
                id: step.id.short().to_owned(),
                kind: STEP,
                bytes: own.map_or(0, |(_, bytes)| *bytes),
                is_shared: top.is_none_or(|(layer, _)| of_images.contains(layer)),
                used: images.last_used(&step),
            });
        }
        let caches = fs::read_dir(images.caches_dir()).into_iter().flatten();
        for entry in caches.flatten() {
            let changed = entry.metadata().and_then(|metadata| metadata.modified());
            let changed = changed.ok().and_then(|at| at.try_into().ok());
            let name = entry.file_name();
            all.push(CacheEntry {
                id: name.to_string_lossy().chars().take(12).collect(),
                kind: CACHE,
                // A step may be changing it.
                bytes: tree_size(&entry.path()).unwrap_or(0),
                is_shared: false,
                used: changed.unwrap_or_default(),
            });
        }
        all
    })
    .await
}

fn layers_of_images(images: &ImageStore) -> BTreeSet<Digest> {
    let all = images.list().into_iter();
    all.flat_map(|image| image.diff_ids().to_vec()).collect()
}

/// Selects the cache entries to remove.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CacheFilter {
    /// ID prefixes. Empty matches all.
    pub ids: Vec<String>,
    /// Values of [`CacheEntry::kind`]. Empty matches all.
    pub kinds: Vec<String>,
    pub excluded_kinds: Vec<String>,
    /// The required value of [`CacheEntry::is_shared`].
    pub shared: Option<bool>,
    /// The request has a condition that no entry meets.
    pub matches_nothing: bool,
    /// Include the entries that share their layer with an image, and so free no space.
    pub all: bool,
    /// Match only entries that were last used before this time.
    pub before: Option<jiff::Timestamp>,
    pub space: SpaceLimits,
}

/// Limits in bytes for the cache that remains, which is the newest entries. If all are 0, nothing remains.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpaceLimits {
    /// The cache may always use this much.
    pub reserved: u64,
    /// The cache may use at most this much.
    pub max_used: u64,
    /// The disk must have this much free space.
    pub min_free: u64,
}

impl SpaceLimits {
    /// Returns how many of the `used` bytes may remain on a disk with `free` bytes.
    fn allowed(self, used: u64, free: u64) -> u64 {
        let most = match self.max_used {
            // Only the shortfall of free space is removed.
            0 if self.min_free > 0 => used,
            most => most,
        };
        let missing = self.min_free.saturating_sub(free);
        most.min(used.saturating_sub(missing)).max(self.reserved)
    }
}

impl CacheFilter {
    /// Adds one of BuildKit's conditions. Without a value, it asks whether the field is present.
    pub fn require(&mut self, field: &str, value: Option<&str>) {
        match (field, value) {
            ("id" | "type", None) => {}
            ("id", Some(id)) => self.ids.push(id.to_owned()),
            ("type", Some(kind)) => self.kinds.push(kind.to_owned()),
            ("shared" | "private", None) => {
                let is_shared = field == "shared";
                self.matches_nothing |= self.shared == Some(!is_shared);
                self.shared = Some(is_shared);
            }
            // Entries have no other fields, and BuildKit's flags have no value to compare.
            _ => self.matches_nothing = true,
        }
    }

    /// Whether an entry meets all conditions.
    pub fn matches(&self, one: &CacheEntry) -> bool {
        let is_named = |id: &String| {
            let id = id.trim_start_matches("sha256:");
            one.id.starts_with(id) || id.starts_with(&one.id)
        };
        !self.matches_nothing
            && self.shared.is_none_or(|shared| shared == one.is_shared)
            && self.before.is_none_or(|before| one.used < before)
            && (self.ids.is_empty() || self.ids.iter().any(is_named))
            && (self.kinds.is_empty() || self.kinds.iter().any(|kind| kind == one.kind))
            && self.excluded_kinds.iter().all(|kind| kind != one.kind)
    }

    /// Returns the IDs of the entries to remove from a disk with `free` bytes.
    fn select(&self, mut kept: Vec<CacheEntry>, free: u64) -> Vec<String> {
        let own = |one: &CacheEntry| if one.is_shared { 0 } else { one.bytes };
        let allowed = self.space.allowed(kept.iter().map(own).sum(), free);
        kept.sort_by_key(|one| one.used);
        let mut newer = 0;
        let gone = kept.into_iter().rev().filter(|one| {
            newer += own(one);
            (self.all || !one.is_shared)
                && (self.space == SpaceLimits::default() || newer > allowed)
                && self.matches(one)
        });
        gone.map(|one| one.id).collect()
    }
}

/// Removes cached steps, and cache mounts that are not in use.
pub async fn prune(engine: &Engine, filter: CacheFilter) -> Result<Pruned, BuildError> {
    let images = engine.images();
    let free = images.disk_space().map(|disk| disk.free);
    let free = free.map_err(|error| {
        BuildError::Failed(format!("failed to read the free disk space: {error}"))
    })?;
    let mut chosen = cache_entries(engine).await;
    let ids = BTreeSet::from_iter(filter.select(chosen.clone(), free));
    chosen.retain(|one| ids.contains(&one.id));
    let (gone, left): (Vec<_>, Vec<_>) = images
        .steps()
        .into_iter()
        .partition(|step| ids.contains(step.id.short()));
    let mut needed = layers_of_images(images);
    needed.extend(left.iter().flat_map(|step| step.diff_ids().to_vec()));
    let freed = gone.iter().map(|step| count_new_layers(step, &mut needed));
    let mut bytes: u64 = freed.sum();
    let steps = gone.iter().map(|step| step.id.clone()).collect();
    let forgotten = images.forget_steps(steps).await;
    forgotten.map_err(|error| BuildError::Failed(error_chain(&error)))?;
    let (caches, images) = (images.caches_dir(), images.clone());
    let emptied = blocking(move || empty(&caches, &ids, || images.scratch())).await;
    bytes += emptied
        .map_err(|error| BuildError::Failed(format!("failed to remove cache mounts: {error}")))?;
    Ok(Pruned {
        steps: gone.iter().map(|step| step.id.to_string()).collect(),
        removed: chosen,
        bytes,
    })
}

/// Returns the size limit of the cached steps on a disk of `total` bytes. Some file systems report a size of 0.
fn cache_limit(total: u64) -> u64 {
    const MAX: u64 = 100 << 30;
    if total == 0 {
        MAX
    } else {
        (total / 5).min(MAX)
    }
}

/// Returns the most steps that no image shares, on a disk of `total` bytes. Even a tiny step costs
/// inodes, memory and time at the daemon's start.
fn step_limit(total: u64) -> u64 {
    (total >> 23).clamp(128, 1024)
}

/// Removes the least recently used steps until the rest fit the limits, and the expired cache
/// mounts. Runs after each build, so a failure is retried after the next.
pub(crate) async fn trim(engine: &Engine) {
    let images = engine.images().clone();
    let gone = blocking(move || {
        if let Err(error) = expire_mounts(&images) {
            tracing::warn!(%error, "failed to remove expired cache mounts");
        }
        surplus(&images, images.disk_space().map_or(0, |disk| disk.total))
    })
    .await;

    if !gone.is_empty()
        && let Err(error) = engine.images().forget_steps(gone).await
    {
        tracing::warn!(
            error = error_chain(&error),
            "failed to trim the build cache"
        );
    }
}

fn expire_mounts(images: &ImageStore) -> io::Result<u64> {
    let caches = images.caches_dir();
    let expired = fs::read_dir(&caches)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let age = entry.metadata().ok()?.modified().ok()?.elapsed().ok()?;
            (age > MOUNT_LIFETIME).then(|| entry.file_name().to_string_lossy().into_owned())
        });
    empty(&caches, &expired.collect(), || images.scratch())
}

/// Returns the least recently used steps that exceed the limits for a disk of `total` bytes, not
/// counting the layers of images.
fn surplus(images: &ImageStore, total: u64) -> Vec<ImageId> {
    let shared = layers_of_images(images);
    let (mut counted, mut bytes, mut unshared) = (shared.clone(), 0, 0);

    let surplus = images
        .steps()
        .into_iter()
        .rev()
        .enumerate()
        .filter(|(newer, step)| {
            let is_unshared = step
                .diff_ids()
                .last()
                .is_none_or(|top| !shared.contains(top));
            unshared += u64::from(is_unshared);
            bytes += count_new_layers(step, &mut counted);

            bytes > cache_limit(total)
                || *newer >= MAX_STEPS
                || (is_unshared && unshared > step_limit(total))
        });
    surplus.map(|(_, step)| step.id.clone()).collect()
}

/// Adds the layers of a step to `counted`, and returns the size of those that were not in it.
fn count_new_layers(step: &Image, counted: &mut BTreeSet<Digest>) -> u64 {
    let layers = step.diff_ids().iter().zip(&step.layer_sizes);
    let new = layers.filter(|(layer, _)| counted.insert((*layer).clone()));
    new.map(|(_, size)| size).sum()
}

fn empty(caches: &Path, ids: &BTreeSet<String>, scratch: impl Fn() -> Scratch) -> io::Result<u64> {
    let entries = match fs::read_dir(caches) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut bytes = 0;
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !ids.iter().any(|id| name.starts_with(id)) {
            continue;
        }
        let opened = fs::File::open(&path)?;
        if flock(&opened, FlockOperation::NonBlockingLockExclusive).is_err() {
            continue;
        }
        let aside = scratch();
        fs::rename(&path, aside.path())?;
        bytes += tree_size(aside.path())?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "needs root"]
    async fn tiny_steps_are_limited_by_their_number() {
        let dir = tempfile::tempdir().unwrap();
        let config = shoal_engine::image::ImageConfig::new(dir.path());
        let images = ImageStore::open(config).await.unwrap();
        let build = images.build_store();
        for key in 0..130 {
            build
                .keep(&key.to_string(), Vec::new(), |_| Ok(()))
                .await
                .unwrap();
        }

        assert_eq!(surplus(&images, 1 << 30).len(), 2);
        assert!(surplus(&images, 2 << 30).is_empty());
    }

    #[test]
    fn the_cache_limit_follows_the_size_of_the_disk() {
        let limits = [10, 100, 4000, 0].map(|gib| cache_limit(gib << 30) >> 30);
        assert_eq!(limits, [2, 20, 100, 100]);
    }

    #[test]
    fn what_stays_is_what_there_is_room_for_and_what_is_reserved() {
        let room = |reserved, max_used, min_free| SpaceLimits {
            reserved,
            max_used,
            min_free,
        };
        for (room, allowed) in [
            (room(0, 0, 0), 0),
            (room(30, 0, 0), 30),
            (room(0, 60, 0), 60),
            (room(0, 600, 0), 100),
            (room(70, 60, 0), 70),
            // Ten are free.
            (room(0, 0, 15), 95),
            (room(0, 0, 10), 100),
            (room(0, 60, 15), 60),
            (room(0, 60, 90), 20),
            (room(30, 60, 90), 30),
            (room(0, 0, 500), 0),
        ] {
            assert_eq!(room.allowed(100, 10), allowed, "{room:?}");
        }
    }

    #[test]
    fn steps_and_caches_go_alike_by_their_last_use() {
        let at = |second| jiff::Timestamp::from_second(second).unwrap();
        let gone = |filter: CacheFilter| {
            let all = [("a", CACHE, 1), ("b", STEP, 2), ("c", CACHE, 3)].map(|(id, kind, used)| {
                CacheEntry {
                    id: id.to_owned(),
                    kind,
                    bytes: 10,
                    is_shared: false,
                    used: at(used),
                }
            });
            filter.select(all.into(), 0).concat()
        };
        let room = SpaceLimits {
            reserved: 15,
            ..SpaceLimits::default()
        };
        assert_eq!(
            gone(CacheFilter {
                space: room,
                ..CacheFilter::default()
            }),
            "ba"
        );
        assert_eq!(
            gone(CacheFilter {
                before: Some(at(2)),
                ..CacheFilter::default()
            }),
            "a"
        );
        assert_eq!(
            gone(CacheFilter {
                kinds: vec![CACHE.to_owned()],
                ..CacheFilter::default()
            }),
            "ca"
        );
        let steps = gone(CacheFilter {
            excluded_kinds: vec![CACHE.to_owned()],
            ..CacheFilter::default()
        });
        assert_eq!(steps, "b");
    }
}
