//! Receives the snapshots of rounds, and promotes one of them.

use std::{collections::BTreeMap, fs, io, path::Path};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_storage::{
    btrfs::{self, Image},
    stream::Process,
};
use shoal_types::{object::SnapshotId, wire::SnapshotKind};
use tracing::info;

use super::{
    CHUNK_SIZE, Demand, Offer,
    rounds::{self, RECEIVED},
};
use crate::{
    engine::Engine,
    volumes::{
        VolumeError,
        protected::{Temporary, entries, in_image, requests::copy},
        transfer::{Channel, TransferError},
    },
};

/// A file in the image's top level, with the labels that a promotion gives to the volume.
pub(super) const LABELS: &str = "labels.json";

impl Engine {
    pub(super) fn receive_round(
        &self,
        channel: &mut Channel,
        name: &str,
        id: SnapshotId,
        origin: u64,
        first_epoch: u64,
        is_full: bool,
    ) -> Result<(), TransferError> {
        // Nothing changes before the offer has shown that the home has its data.
        let offer: Offer = channel.receive()?;
        let store = self.volumes();
        self.set_damage_aside(name, origin..id.epoch)?;
        store.rounds(name, id.epoch)?;

        if store.is_image(name) {
            let own = store.get(name)?;
            if own.epoch >= id.epoch || (own.epoch < origin && !own.is_empty()) {
                let name = name.to_owned();
                return Err(VolumeError::Occupied { name }.into());
            }

            // The demotion deletes a replica from before a release, unless that has a snapshot.
            let earlier = store.replica_at(name);
            if earlier.exists() {
                store.mount_top(&earlier).map_err(in_image(name))?;
                prepare(&earlier, origin, &offer.labels).map_err(in_image(name))?;
                take_diverged(name, &earlier, &store.own_image(name))?;
                store.notify(name);
            }

            self.mark_divergence(name, first_epoch)?;
            store.demote(name, &|| self.runs_with_volume(name))?;
            info!(
                volume.name = name,
                "turned the former home's copy into a replica"
            );
        }

        let image = store.replica_image(name)?;
        prepare(&image, origin, &offer.labels).map_err(in_image(name))?;
        let mut usable = rounds::list(&image).map_err(in_image(name))?;
        let is_new_epoch = usable.last().is_none_or(|round| round.id.epoch != id.epoch);
        usable.retain(|round| !is_full && offer.known.contains(&round.uuid));

        if usable.iter().any(|round| round.uuid == offer.snapshot) {
            channel.send(&Demand::Nothing)?;
        } else {
            let base = usable.last().map(|round| round.uuid);
            channel.send(&Demand::Stream { base })?;
            channel.flush()?;

            let arrived = Temporary(rounds::path(&image, id));
            apply_stream(channel, name, &image)?;
            accept(&image, &arrived.0, offer.snapshot).map_err(in_image(name))?;
        }

        if is_new_epoch {
            store.notify(name);
        }
        Ok(image.sync().map_err(in_image(name))?)
    }

    pub(super) fn promote_round(
        &self,
        name: &str,
        epoch: u64,
        first_epoch: u64,
        id: SnapshotId,
    ) -> Result<(), VolumeError> {
        let store = self.volumes();
        store.rounds(name, epoch)?;
        if store.get(name).is_ok_and(|volume| volume.epoch == epoch) {
            return store.mount(name);
        }

        let (image, round) = store.round(name, id)?;
        self.mark_divergence(name, first_epoch)?;

        let labels = fs::read(image.top().join(LABELS)).unwrap_or_default();
        let labels = serde_json::from_slice(&labels).unwrap_or_default();
        store.promote(name, &round.path, epoch, &labels, &|| {
            self.runs_with_volume(name)
        })?;
        info!(volume.name = name, epoch, "promoted the replica");
        Ok(())
    }

    /// Has a copy from before a failover saved as diverged, even if a move has marked it as sent.
    /// The last round of that move may never have arrived.
    fn mark_divergence(&self, name: &str, first_epoch: u64) -> Result<(), VolumeError> {
        let store = self.volumes();
        if store.is_image(name) && store.get(name)?.epoch < first_epoch {
            store.mark_touched(name)?;
        }
        Ok(())
    }
}

/// Moves the diverged snapshots of an earlier replica into the image that takes its place.
fn take_diverged(name: &str, earlier: &Image, own: &Image) -> Result<(), VolumeError> {
    for (snapshot, source) in entries(&earlier.snapshots()).map_err(in_image(name))? {
        if SnapshotKind::of(&snapshot) != SnapshotKind::Diverged {
            continue;
        }

        let target = own.snapshots().join(snapshot);
        if !target.exists() {
            let staged = Temporary::below(&own.snapshots());
            btrfs::create(&staged.0).map_err(in_image(name))?;
            copy(&source, &staged.0, true)?;
            btrfs::snapshot(&staged.0, &target, true).map_err(in_image(name))?;
        }
        own.sync()
            .and_then(|()| btrfs::delete(&source))
            .map_err(in_image(name))?;
    }
    Ok(())
}

/// Removes the remains of interrupted streams and of earlier claims, and stores the labels.
fn prepare(image: &Image, origin: u64, labels: &BTreeMap<String, String>) -> io::Result<()> {
    fs::create_dir_all(rounds::directory(image))?;
    rounds::save_earlier_claim(image, origin)?;
    rounds::retain(image, |id| id.epoch >= origin)?;

    let (path, bytes) = (image.top().join(LABELS), serde_json::to_vec(labels)?);
    if fs::read(&path).is_ok_and(|stored| stored == bytes) {
        return Ok(());
    }
    fs::write(path, bytes)
}

fn apply_stream(channel: &mut Channel, name: &str, image: &Image) -> Result<(), TransferError> {
    let mut process = Process::receive(&rounds::directory(image)).map_err(in_image(name))?;
    loop {
        let compressed = channel.receive_bytes()?;
        if compressed.is_empty() {
            return Ok(process.finish().map_err(in_image(name))?);
        }

        let chunk = zstd::bulk::decompress(compressed, CHUNK_SIZE);
        let chunk = chunk.map_err(|_| TransferError::Protocol("a damaged part of a snapshot"))?;
        process.write(&chunk).map_err(in_image(name))?;
    }
}

/// Checks and flushes a received snapshot, and gives it its final name. An earlier copy of the
/// same snapshot ends up at `arrived`.
fn accept(image: &Image, arrived: &Path, uuid: u128) -> io::Result<()> {
    let info = btrfs::info(arrived)?;
    if !info.is_read_only || info.received_uuid != Some(uuid) {
        return Err(io::Error::other(
            "btrfs receive left an incomplete snapshot",
        ));
    }
    image.sync()?;

    let path = arrived.with_extension(RECEIVED);
    let flags = if path.try_exists()? {
        RenameFlags::EXCHANGE
    } else {
        RenameFlags::NOREPLACE
    };
    Ok(renameat_with(CWD, arrived, CWD, &path, flags)?)
}
