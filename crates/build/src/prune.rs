//! Removes what builds keep for later ones.

use std::{collections::BTreeSet, fs, io, path::Path};

use rustix::fs::{FlockOperation, flock};
use shoal_engine::{
    Engine, error_chain,
    image::{Digest, ImageId, ImageStore, Scratch},
};

use crate::{BuildError, work::blocking};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Ids of the steps that are forgotten.
    pub steps: Vec<String>,
    /// These and the caches that were chosen, as they were.
    pub gone: Vec<Kept>,
    pub bytes: u64,
}

/// BuildKit's names for a step and for the directory of a cache mount.
const STEP: &str = "regular";
const CACHE: &str = "exec.cachemount";

/// A step, or the directory of a cache mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kept {
    pub id: String,
    /// By BuildKit's name.
    pub kind: &'static str,
    pub bytes: u64,
    /// An image has its files too.
    pub is_shared: bool,
    /// When a build last made or used it.
    pub used: jiff::Timestamp,
}

/// All that is kept for later builds. Each layer counts once.
pub async fn kept(engine: &Engine) -> Vec<Kept> {
    let images = engine.images().clone();
    blocking(move || {
        let (of_images, mut counted) = (layers_of_images(&images), BTreeSet::new());
        let mut all = Vec::new();
        for step in images.steps().into_iter().rev() {
            let top = step.diff_ids().last().zip(step.layer_sizes.last());
            let own = top.filter(|(layer, _)| counted.insert((*layer).clone()));
            all.push(Kept {
                id: step.id.short().to_owned(),
                kind: STEP,
                bytes: own.map_or(0, |(_, bytes)| *bytes),
                is_shared: top.is_none_or(|(layer, _)| of_images.contains(layer)),
                used: images.last_used(&step),
            });
        }
        for entry in fs::read_dir(images.caches_dir())
            .into_iter()
            .flatten()
            .flatten()
        {
            let changed = entry
                .metadata()
                .and_then(|metadata| metadata.modified())
                .ok();
            all.push(Kept {
                id: entry
                    .file_name()
                    .to_string_lossy()
                    .chars()
                    .take(12)
                    .collect(),
                kind: CACHE,
                // A step may be changing it.
                bytes: size(&entry.path()).unwrap_or(0),
                is_shared: false,
                used: changed
                    .and_then(|at| at.try_into().ok())
                    .unwrap_or_default(),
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

/// Which steps and caches go.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choice {
    /// How the ids begin of those that may go; empty: all.
    pub ids: Vec<String>,
    /// The same of [`Kept::kind`].
    pub kinds: Vec<String>,
    /// Kinds that stay.
    pub other_than: Vec<String>,
    /// Also those whose files an image has, which take no room of their own.
    pub all: bool,
    /// Only those that were last used earlier.
    pub before: Option<jiff::Timestamp>,
    pub room: Room,
}

/// How many bytes may stay in use; without any of these, none. The newest steps stay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Room {
    /// So many may stay in any case.
    pub reserved: u64,
    /// No more than these.
    pub most: u64,
    /// So many are to be free on the disk.
    pub free: u64,
}

impl Room {
    /// What may stay of `used` bytes where `free` are left.
    fn stays(self, used: u64, free: u64) -> u64 {
        let most = match self.most {
            // Only what is missing on the disk has to go.
            0 if self.free > 0 => used,
            most => most,
        };
        let missing = self.free.saturating_sub(free);
        most.min(used.saturating_sub(missing)).max(self.reserved)
    }
}

impl Choice {
    /// Whether something has the id, the kind and the age that are asked for.
    pub fn names(&self, one: &Kept) -> bool {
        let is_named = |id: &String| {
            let id = id.trim_start_matches("sha256:");
            one.id.starts_with(id) || id.starts_with(&one.id)
        };
        self.before.is_none_or(|before| one.used < before)
            && (self.ids.is_empty() || self.ids.iter().any(is_named))
            && (self.kinds.is_empty() || self.kinds.iter().any(|kind| kind == one.kind))
            && self.other_than.iter().all(|kind| kind != one.kind)
    }

    /// The ids of what goes, where the disk has `free` bytes.
    fn among(&self, mut kept: Vec<Kept>, free: u64) -> Vec<String> {
        let own = |one: &Kept| if one.is_shared { 0 } else { one.bytes };
        let stays = self.room.stays(kept.iter().map(own).sum(), free);
        kept.sort_by_key(|one| one.used);
        let mut newer = 0;
        let gone = kept.into_iter().rev().filter(|one| {
            newer += own(one);
            (self.all || !one.is_shared)
                && (self.room == Room::default() || newer > stays)
                && self.names(one)
        });
        gone.map(|one| one.id).collect()
    }
}

/// Forgets kept steps and empties caches that no step has mounted.
pub async fn prune(engine: &Engine, choice: Choice) -> Result<Pruned, BuildError> {
    let images = engine.images();
    let free = free(&images.caches_dir());
    let free = free.map_err(|error| BuildError::Failed(format!("look at the disk: {error}")))?;
    let mut chosen = kept(engine).await;
    let ids = BTreeSet::from_iter(choice.among(chosen.clone(), free));
    chosen.retain(|one| ids.contains(&one.id));
    let (gone, left): (Vec<_>, Vec<_>) = images
        .steps()
        .into_iter()
        .partition(|step| ids.contains(step.id.short()));
    let mut needed = layers_of_images(images);
    needed.extend(left.iter().flat_map(|step| step.diff_ids().to_vec()));
    let mut bytes = 0;
    for step in &gone {
        for (layer, size) in step.diff_ids().iter().zip(&step.layer_sizes) {
            if needed.insert(layer.clone()) {
                bytes += size;
            }
        }
    }
    let steps = gone.iter().map(|step| step.id.clone()).collect();
    let forgotten = images.forget_steps(steps).await;
    forgotten.map_err(|error| BuildError::Failed(error_chain(&error)))?;
    let (caches, images) = (images.caches_dir(), images.clone());
    let emptied = blocking(move || empty(&caches, &ids, || images.scratch())).await;
    bytes += emptied.map_err(|error| BuildError::Failed(format!("empty caches: {error}")))?;
    Ok(Pruned {
        steps: gone.iter().map(|step| step.id.to_string()).collect(),
        gone: chosen,
        bytes,
    })
}

/// Forgets the steps that were used longest ago, as long as all together take more than `most` bytes beside the files of images. It is tried after each
/// build, and what fails then is done after the next.
pub(crate) async fn trim(engine: &Engine, most: u64) {
    let images = engine.images().clone();
    let all = images.clone();
    let gone = blocking(move || surplus(usage(&all), most)).await;
    if !gone.is_empty()
        && let Err(error) = images.forget_steps(gone.into_iter().collect()).await
    {
        tracing::warn!(
            error = error_chain(&error),
            "steps of old builds not removed"
        );
    }
}

/// The kept steps, the newest first, each with the bytes that it and all newer ones take beside the files of images.
fn usage(images: &ImageStore) -> Vec<(ImageId, u64)> {
    let mut needed = layers_of_images(images);
    let mut bytes = 0;
    let steps = images.steps().into_iter().rev();
    steps
        .map(|step| {
            for (layer, size) in step.diff_ids().iter().zip(&step.layer_sizes) {
                if needed.insert(layer.clone()) {
                    bytes += size;
                }
            }
            (step.id.clone(), bytes)
        })
        .collect()
}

/// The steps that have no room in `most` bytes.
fn surplus(usage: Vec<(ImageId, u64)>, most: u64) -> BTreeSet<ImageId> {
    let surplus = usage.into_iter().filter(|(_, bytes)| *bytes > most);
    surplus.map(|(step, _)| step).collect()
}

/// Bytes that are free on the disk of `directory`, which may not be there yet.
fn free(directory: &Path) -> io::Result<u64> {
    let mut there = directory;
    while let (false, Some(parent)) = (there.exists(), there.parent()) {
        there = parent;
    }
    let disk = rustix::fs::statvfs(there)?;
    Ok(disk.f_bavail * disk.f_frsize)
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
        bytes += size(aside.path())?;
    }
    Ok(bytes)
}

fn size(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    let mut open = vec![directory.to_owned()];
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            // Of a link itself, not of what it points to.
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                open.push(entry.path());
            } else {
                bytes += metadata.len();
            }
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stays_is_what_there_is_room_for_and_what_is_reserved() {
        let room = |reserved, most, free| Room {
            reserved,
            most,
            free,
        };
        for (room, stays) in [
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
            assert_eq!(room.stays(100, 10), stays, "{room:?}");
        }
    }

    #[test]
    fn steps_and_caches_go_alike_by_their_last_use() {
        let at = |second| jiff::Timestamp::from_second(second).unwrap();
        let gone = |choice: Choice| {
            let all =
                [("a", CACHE, 1), ("b", STEP, 2), ("c", CACHE, 3)].map(|(id, kind, used)| Kept {
                    id: id.to_owned(),
                    kind,
                    bytes: 10,
                    is_shared: false,
                    used: at(used),
                });
            choice.among(all.into(), 0).concat()
        };
        let room = Room {
            reserved: 15,
            ..Room::default()
        };
        assert_eq!(
            gone(Choice {
                room,
                ..Choice::default()
            }),
            "ba"
        );
        assert_eq!(
            gone(Choice {
                before: Some(at(2)),
                ..Choice::default()
            }),
            "a"
        );
        assert_eq!(
            gone(Choice {
                kinds: vec![CACHE.to_owned()],
                ..Choice::default()
            }),
            "ca"
        );
        let steps = gone(Choice {
            other_than: vec![CACHE.to_owned()],
            ..Choice::default()
        });
        assert_eq!(steps, "b");
    }
}
