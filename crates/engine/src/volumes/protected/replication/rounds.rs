//! The replication snapshots of an image: `rounds/EPOCH-SEQUENCE` if this node took the snapshot,
//! and `rounds/EPOCH-SEQUENCE.received` once it has checked and flushed that of another node.
//!
//! They share one directory, because `btrfs receive --chroot` must find the base there, and because
//! a read-only subvolume cannot move to another directory.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use shoal_storage::btrfs::{self, Image};
use shoal_types::{
    object::SnapshotId,
    wire::{ReplicaCopy, SnapshotKind},
};

use crate::{
    clock,
    volumes::{
        VolumeError, Volumes,
        protected::{Temporary, entries, in_image},
    },
};

pub(super) const RECEIVED: &str = "received";

/// A complete replication snapshot.
#[derive(Debug, Clone)]
pub(super) struct Round {
    pub(super) id: SnapshotId,
    pub(super) path: PathBuf,
    /// The UUID of the original, which is the same on all nodes.
    pub(super) uuid: u128,
}

impl Round {
    /// Returns `None` for the remains of an interrupted stream, which look like a snapshot.
    fn read(path: PathBuf) -> io::Result<Option<Self>> {
        let Some(id) = parse(&path) else {
            return Ok(None);
        };
        let info = match btrfs::info(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            info => info?,
        };

        let is_complete =
            info.is_read_only && info.received_uuid.is_some() == path.extension().is_some();
        let uuid = info.received_uuid.unwrap_or(info.uuid);
        Ok(is_complete.then_some(Self { id, path, uuid }))
    }

    /// Returns whether `live` is unchanged since this snapshot was taken of it.
    pub(super) fn is_current(&self, image: &Image) -> io::Result<bool> {
        let own = btrfs::last_change(&self.path)?;
        let is_equal = || btrfs::last_change(&image.live()).map(|live| live == own);

        // Cached writes count only after a flush, which is needless if a change is already known.
        Ok(is_equal()? && image.sync().and_then(|()| is_equal())?)
    }
}

fn parse(path: &Path) -> Option<SnapshotId> {
    let (epoch, sequence) = path.file_stem()?.to_str()?.split_once('-')?;
    Some(SnapshotId {
        epoch: epoch.parse().ok()?,
        sequence: sequence.parse().ok()?,
    })
}

pub(super) fn directory(image: &Image) -> PathBuf {
    image.top().join("rounds")
}

/// Returns the path at which a snapshot is taken, and at which its stream arrives.
pub(super) fn path(image: &Image, id: SnapshotId) -> PathBuf {
    directory(image).join(format!("{}-{}", id.epoch, id.sequence))
}

/// Returns the complete snapshots, oldest first.
pub(super) fn list(image: &Image) -> io::Result<Vec<Round>> {
    let mut rounds = Vec::new();
    for (_, path) in entries(&directory(image))? {
        rounds.extend(Round::read(path)?);
    }
    rounds.sort_by_key(|round| round.id);
    Ok(rounds)
}

/// Deletes all incomplete snapshots, and the complete ones that `keep` rejects.
pub(super) fn retain(image: &Image, keep: impl Fn(SnapshotId) -> bool) -> io::Result<()> {
    for (_, path) in entries(&directory(image))? {
        if !Round::read(path.clone())?.is_some_and(|round| keep(round.id)) {
            btrfs::delete(&path)?;
        }
    }
    Ok(())
}

/// Saves the newest round as a diverged snapshot if it precedes the claim `origin`. After a release
/// or a restore, it may be the only copy of the lost home's data.
pub(super) fn save_earlier_claim(image: &Image, origin: u64) -> io::Result<()> {
    if let Some(round) = list(image)?.pop().filter(|round| round.id.epoch < origin) {
        let time = clock::to_jiff(btrfs::info(&round.path)?.created).strftime("%Y%m%d-%H%M%S");
        let name = format!(
            "{}{time}-{}",
            SnapshotKind::Diverged.prefix(),
            round.id.epoch
        );
        let path = image.snapshots().join(name);

        if !path.try_exists()? {
            // The writable step drops the received UUID, so no stream takes the result for its base.
            let writable = Temporary::below(&image.snapshots());
            btrfs::snapshot(&round.path, &writable.0, false)?;
            btrfs::snapshot(&writable.0, &path, true)?;
        }
    }
    Ok(())
}

/// Returns the names of the snapshots that users see.
fn snapshot_names(image: &Image) -> io::Result<Vec<String>> {
    let names = entries(&image.snapshots())?
        .into_iter()
        .map(|(name, _)| name);
    Ok(names.filter(|name| !name.starts_with('.')).collect())
}

impl Volumes {
    /// Returns the image of the volume or its replica, with its snapshots. Fails if the node has
    /// seen a later epoch than `epoch`, because the request then comes from a deposed leader.
    pub(super) fn rounds(
        &self,
        name: &str,
        epoch: u64,
    ) -> Result<Option<(Image, Vec<Round>)>, VolumeError> {
        let Some(image) = self.image(name)? else {
            return Ok(None);
        };
        let rounds = list(&image).map_err(in_image(name))?;

        let own = self.get(name).map_or(0, |volume| volume.epoch);
        let found = rounds.last().map_or(own, |round| round.id.epoch.max(own));
        if found > epoch {
            return Err(VolumeError::Snapshot(format!(
                "this node has newer data of volume {name} (epoch {found}, expected at most {epoch})"
            )));
        }
        Ok(Some((image, rounds)))
    }

    pub(super) fn round(&self, name: &str, id: SnapshotId) -> Result<(Image, Round), VolumeError> {
        let found = self.rounds(name, u64::MAX)?.and_then(|(image, rounds)| {
            Some((image, rounds.into_iter().find(|round| round.id == id)?))
        });
        found.ok_or_else(|| {
            let SnapshotId { epoch, sequence } = id;
            VolumeError::Snapshot(format!(
                "this node has no replication snapshot {epoch}-{sequence} of volume {name}"
            ))
        })
    }

    pub(super) fn durable_rounds(&self, name: &str) -> Result<Vec<SnapshotId>, VolumeError> {
        let Some((image, rounds)) = self.rounds(name, u64::MAX)? else {
            return Ok(Vec::new());
        };
        image.sync().map_err(in_image(name))?;
        Ok(rounds.iter().map(|round| round.id).collect())
    }

    pub(super) fn prune_rounds(
        &self,
        name: &str,
        epoch: u64,
        keep: &[SnapshotId],
    ) -> Result<(), VolumeError> {
        let Some((_, mut rounds)) = self.rounds(name, epoch)? else {
            return Ok(());
        };
        rounds.pop();
        rounds.retain(|round| !keep.contains(&round.id) && Some(&round.id) < keep.iter().max());

        for round in rounds {
            match btrfs::delete(&round.path) {
                // The snapshot is still being sent, so a later request deletes it.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                deleted => deleted.map_err(in_image(name))?,
            }
        }
        Ok(())
    }

    pub(super) fn drop_rounds(
        &self,
        name: &str,
        epoch: u64,
        origin: u64,
    ) -> Result<(), VolumeError> {
        self.rounds(name, epoch)?;
        if self.is_image(name) {
            retain(&self.own_image(name), |_| false).map_err(in_image(name))?;
        }
        self.drop_replica(name, origin)
    }

    /// Deletes the node's replica, except for its snapshots and for data from before `origin`.
    pub(super) fn drop_replica(&self, name: &str, origin: u64) -> Result<(), VolumeError> {
        let replica = self.replica_at(name);
        if replica.exists() {
            self.mount_top(&replica)
                .and_then(|()| save_earlier_claim(&replica, origin))
                .and_then(|()| retain(&replica, |_| false))
                .map_err(in_image(name))?;
            self.notify(name);
        }
        self.remove_empty_replica(name)
    }

    /// Frees the space of a mounted replica that has neither rounds nor snapshots.
    pub(in crate::volumes) fn remove_empty_replica(&self, name: &str) -> Result<(), VolumeError> {
        let replica = self.replica_at(name);
        let rounds = entries(&directory(&replica)).map_err(in_image(name))?;
        if rounds.is_empty() && snapshot_names(&replica).map_err(in_image(name))?.is_empty() {
            self.remove_replica(name)?;
        }
        Ok(())
    }

    /// Returns whether the volume has replication snapshots, so that another node may have its data.
    pub fn has_rounds(&self, name: &str) -> bool {
        self.is_image(name)
            && !entries(&directory(&self.own_image(name))).is_ok_and(|found| found.is_empty())
    }

    /// Describes the node's replicas. [`Self::watch_named`] reports their changes.
    pub fn replica_copies(&self) -> BTreeMap<String, ReplicaCopy> {
        let damaged = self.damaged_images();
        let describe = |name: String| {
            let image = self.replica_at(&name);
            let newest = list(&image).unwrap_or_default().pop();
            let mut diverged = snapshot_names(&image).unwrap_or_default();
            diverged.retain(|snapshot| SnapshotKind::of(snapshot) == SnapshotKind::Diverged);
            diverged.sort();

            let epoch = newest.map_or(0, |round| round.id.epoch);
            let damaged = damaged.get(&name).cloned();
            (
                name,
                ReplicaCopy {
                    epoch,
                    diverged,
                    damaged,
                },
            )
        };

        let names = self.replica_names().into_iter();
        names.chain(damaged.keys().cloned()).map(describe).collect()
    }
}
