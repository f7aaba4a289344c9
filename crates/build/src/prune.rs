//! Removes what builds keep for later ones.

use std::{collections::BTreeSet, fs, io, path::Path};

use rustix::fs::{FlockOperation, flock};
use shoal_engine::{
    Engine, error_chain,
    image::{Digest, Image, ImageId, ImageStore, Scratch},
};

use crate::{BuildError, steps::blocking};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Ids of the steps that are forgotten.
    pub steps: Vec<String>,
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
    pub created: jiff::Timestamp,
}

/// All that is kept for later builds. Each layer counts once.
pub async fn kept(engine: &Engine) -> Vec<Kept> {
    let images = engine.tools().images.clone();
    blocking(move || {
        let (of_images, mut counted) = (layers_of_images(&images), BTreeSet::new());
        let mut all = Vec::new();
        for step in images.steps() {
            let top = step.diff_ids().last().zip(step.layer_sizes.last());
            let own = top.filter(|(layer, _)| counted.insert((*layer).clone()));
            all.push(Kept {
                id: step.id.short().to_owned(),
                kind: STEP,
                bytes: own.map_or(0, |(_, bytes)| *bytes),
                is_shared: top.is_some_and(|(layer, _)| of_images.contains(layer)),
                created: step.created.unwrap_or_default(),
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
                created: changed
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

/// Which steps go.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choice {
    /// How the ids begin of those that may go; empty: all.
    pub ids: Vec<String>,
    /// The same of [`Kept::kind`].
    pub kinds: Vec<String>,
    /// Also those whose files an image has, which take no room of their own.
    pub all: bool,
    /// Only those made earlier.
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

/// Forgets kept steps and empties caches that no step has mounted.
pub async fn prune(engine: &Engine, choice: Choice) -> Result<Pruned, BuildError> {
    let Choice {
        ids,
        kinds,
        all,
        before,
        room,
    } = choice;
    let is_asked = |kind: &str| kinds.is_empty() || kinds.iter().any(|asked| asked == kind);
    let images = &engine.tools().images;
    let surplus = if room == Room::default() {
        None
    } else {
        let images = images.clone();
        let find = move || {
            let usage = usage(&images);
            let used = usage.last().map_or(0, |(_, bytes)| *bytes);
            let free = free(&images.caches_dir())?;
            Ok::<_, io::Error>(surplus(usage, room.stays(used, free)))
        };
        let found = blocking(find).await;
        Some(found.map_err(|error| BuildError::Failed(format!("look at the disk: {error}")))?)
    };
    let kept = images.steps();
    let of_images = layers_of_images(images);
    let goes = |step: &Image| {
        let is_used = step
            .diff_ids()
            .last()
            .is_none_or(|top| of_images.contains(top));
        let is_old = before.is_none_or(|before| step.created.is_none_or(|made| made < before));
        let is_surplus = surplus.as_ref().is_none_or(|gone| gone.contains(&step.id));
        let is_named = || {
            let id = step.id.to_string();
            let begins = |named: &String| {
                id.starts_with(&**named) || id.trim_start_matches("sha256:").starts_with(&**named)
            };
            ids.is_empty() || ids.iter().any(begins)
        };
        (all || !is_used) && is_old && is_surplus && is_named() && is_asked(STEP)
    };
    let (gone, left): (Vec<_>, Vec<_>) = kept.into_iter().partition(|step| goes(step));
    let mut needed = of_images;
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
    if before.is_none() && surplus.is_none() && is_asked(CACHE) {
        let (caches, images) = (images.caches_dir(), images.clone());
        let emptied = blocking(move || empty(&caches, &ids, || images.scratch())).await;
        bytes += emptied.map_err(|error| BuildError::Failed(format!("empty caches: {error}")))?;
    }
    Ok(Pruned {
        steps: gone.iter().map(|step| step.id.to_string()).collect(),
        bytes,
    })
}

/// Forgets the oldest steps as long as all together take more than `most` bytes beside the files of images. It is tried after each
/// build, and what fails then is done after the next.
pub(crate) async fn trim(engine: &Engine, most: u64) {
    let images = engine.tools().images.clone();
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

fn empty(caches: &Path, ids: &[String], scratch: impl Fn() -> Scratch) -> io::Result<u64> {
    let entries = match fs::read_dir(caches) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut bytes = 0;
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !ids.is_empty() && !ids.iter().any(|id| name.starts_with(id)) {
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
}
