//! Takes snapshots of one volume, or of several at one instant.

use std::{collections::BTreeSet, path::Path, time::Duration};

use futures_util::future::join_all;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_storage::btrfs::{self, Image};
use shoal_types::{ContainerId, wire::check_snapshot_name};
use tokio::time::timeout;

use super::{Temporary, in_image};
use crate::{
    blueprint::MountPoint,
    containers::Selection,
    engine::Engine,
    error::EngineError,
    snapshot::Snapshot,
    spawn::{blocking, to_completion},
    standalone::Status,
    volumes::{VolumeError, Volumes},
};

/// The longest time for which the snapshots of a group keep its writers paused.
const PAUSE_LIMIT: Duration = Duration::from_secs(1);

/// A read-only snapshot that is deleted on drop, or after a crash, unless it is kept.
#[derive(Debug)]
pub struct Capture {
    volume: String,
    image: Image,
    subvolume: Temporary,
}

impl Capture {
    pub fn path(&self) -> &Path {
        &self.subvolume.0
    }

    /// Keeps the snapshot under a name that is not in use.
    pub fn keep_as(self, snapshot: &str) -> Result<(), VolumeError> {
        check_snapshot_name(snapshot).map_err(VolumeError::Snapshot)?;

        let path = self.image.snapshots().join(snapshot);
        renameat_with(CWD, self.path(), CWD, &path, RenameFlags::NOREPLACE)
            .map_err(std::io::Error::from)
            .and_then(|()| self.image.sync())
            .map_err(in_image(&self.volume))
    }
}

impl Volumes {
    /// Takes a snapshot of an image volume, without pausing its writers.
    pub fn capture(&self, name: &str) -> Result<Capture, VolumeError> {
        let image = self.live_image(name)?;
        let subvolume = Temporary::below(&image.snapshots());

        // A nested subvolume may appear or disappear during the snapshot.
        refuse_nested(name, &image)?;
        btrfs::snapshot(&image.live(), &subvolume.0, true).map_err(in_image(name))?;
        refuse_nested(name, &image)?;

        Ok(Capture {
            volume: name.to_owned(),
            image,
            subvolume,
        })
    }

    pub(super) fn live_image(&self, name: &str) -> Result<Image, VolumeError> {
        if !self.record(name)?.is_image {
            return Err(VolumeError::Snapshot(format!(
                "volume {name} is a plain directory; set \"x-protect: true\" on it to take snapshots"
            )));
        }

        self.mount(name)?;
        Ok(self.own_image(name))
    }
}

fn refuse_nested(name: &str, image: &Image) -> Result<(), VolumeError> {
    if btrfs::has_nested(&image.live()).map_err(in_image(name))? {
        return Err(VolumeError::Snapshot(format!(
            "volume {name} contains a btrfs subvolume, whose files a snapshot would omit; find it \
             with \"btrfs subvolume list -o {}\", and replace it with a directory",
            image.live().display()
        )));
    }
    Ok(())
}

impl Engine {
    /// Takes snapshots of image volumes at one instant, in the order of `names`. The writers of
    /// several volumes are paused meanwhile.
    pub async fn capture_volumes(&self, names: &[String]) -> Result<Vec<Capture>, EngineError> {
        if names.len() < 2 {
            return self.on_each(names, Volumes::capture).await;
        }

        // A separate task resumes the containers even if the caller is cancelled.
        let (engine, names) = (self.clone(), names.to_vec());
        to_completion(async move {
            let _exclusive = engine.volumes().pausing.lock().await;
            let flush = |volumes: &Volumes, name: &str| {
                volumes.live_image(name)?.sync().map_err(in_image(name))
            };
            engine.on_each(&names, flush).await?;

            let mut paused = Vec::new();
            let mut result = engine.capture_paused(&names, &mut paused).await;
            for id in paused {
                result = engine.inner.resume(id).await.and(result);
            }
            result
        })
        .await
    }

    /// The caller must resume the containers in `paused`, also after an error.
    async fn capture_paused(
        &self,
        names: &[String],
        paused: &mut Vec<ContainerId>,
    ) -> Result<Vec<Capture>, EngineError> {
        let abandoned = |reason: &str| {
            let names = names.join(", ");
            EngineError::Conflict(format!(
                "failed to take snapshots of {names} at one instant: {reason}; try again"
            ))
        };

        let writers = self.writers_of_any(names).await?;
        for writer in writers
            .iter()
            .filter(|writer| writer.status() == Status::Running)
        {
            let id = writer.id();
            if !self.inner.records.hold(&id).map_err(EngineError::failed)? {
                return Err(abandoned(
                    "a container is paused for a backup, an export or a commit",
                ));
            }
            paused.push(id);
            self.runtime()
                .pause(id.as_str())
                .await
                .map_err(EngineError::failed)?;
        }

        // The snapshots of an abandoned attempt delete themselves when they are complete.
        let capturing = self.on_each(names, Volumes::capture);
        let captures = if paused.is_empty() {
            capturing.await?
        } else {
            let timed = timeout(PAUSE_LIMIT, capturing).await;
            timed.map_err(|_elapsed| abandoned("the disk needed more than a second"))??
        };

        let known: BTreeSet<_> = writers.iter().map(Snapshot::id).collect();
        let stood_still = |writer: &Snapshot| {
            paused.contains(&writer.id())
                || (known.contains(&writer.id()) && writer.status() == Status::Paused)
        };
        if !self.writers_of_any(names).await?.iter().all(stood_still) {
            return Err(abandoned("a container was started or resumed"));
        }
        Ok(captures)
    }

    /// Returns the running and paused containers that mount one of the volumes writable.
    pub(crate) async fn writers_of_any(
        &self,
        names: &[String],
    ) -> Result<Vec<Snapshot>, EngineError> {
        let writes = |mount: &MountPoint| {
            !mount.read_only
                && names
                    .iter()
                    .any(|name| mount.volume_name() == Some(name.as_str()))
        };

        let mut containers = self.containers(Selection::Active).await?;
        containers.retain(|container| {
            matches!(container.status(), Status::Running | Status::Paused)
                && container.desired.blueprint.mounts.iter().any(writes)
        });
        Ok(containers)
    }

    /// Runs `work` for all volumes concurrently.
    async fn on_each<T: Send + 'static>(
        &self,
        names: &[String],
        work: fn(&Volumes, &str) -> Result<T, VolumeError>,
    ) -> Result<Vec<T>, EngineError> {
        let mut jobs = Vec::new();
        for name in names {
            let (volumes, name) = (self.volumes().clone(), name.clone());
            jobs.push(blocking(move || {
                work(&volumes, &name).map_err(EngineError::failed)
            }));
        }
        join_all(jobs).await.into_iter().collect()
    }
}
