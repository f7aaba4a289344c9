//! Takes the snapshots of a round on the home, and sends them.

use std::{collections::BTreeMap, fs};

use shoal_storage::{
    btrfs::{self, Image},
    stream::Process,
};
use shoal_types::{Timestamp, object::SnapshotId, text::error_chain};
use tokio::runtime::Handle;

use super::{
    CHUNK_SIZE, Demand, Offer,
    rounds::{self, Round},
};
use crate::{
    clock,
    engine::Engine,
    volumes::{
        Volume, VolumeError, Volumes,
        protected::{in_image, log_failure, refuse_busy},
        transfer::{Channel, TransferError},
    },
};

/// The fastest regular level of zstd. It shrinks a database's changes to about a fifth.
const COMPRESSION_LEVEL: i32 = 1;

/// A volume of the group, before the round.
struct Member<'a> {
    name: &'a str,
    epoch: u64,
    image: Image,
    newest: Option<Round>,
}

impl Engine {
    /// Returns the sequence of snapshots that have all writes to `group`, which maps names to epochs.
    pub(super) fn take_round(
        &self,
        group: &BTreeMap<String, u64>,
        is_final: bool,
    ) -> Result<u64, VolumeError> {
        let store = self.volumes();
        // The names are sorted, so overlapping groups cannot deadlock.
        let _guards: Vec<_> = group
            .keys()
            .map(|name| store.replica_jobs.locks.lock(name))
            .collect();

        let mut members = Vec::new();
        for (name, &epoch) in group {
            store.current(name, epoch)?;
            let image = store.live_image(name)?;
            let newest = rounds::list(&image).map_err(in_image(name))?.pop();
            if newest.is_none() {
                // A release or a restore may have created the volume beside its earlier replica.
                log_failure(
                    name,
                    "save the earlier replica",
                    store.drop_replica(name, epoch),
                );
            }

            members.push(Member {
                name,
                epoch,
                image,
                newest,
            });
        }

        for name in group.keys().filter(|_| is_final) {
            refuse_busy(name, self.runs_with_volume(name))?;
            store.mark_untouched(name)?;
        }

        let sequence = match unchanged_sequence(&members)? {
            Some(sequence) => sequence,
            None => self.snapshot_members(&members)?,
        };

        // The marker is gone if a container has started in the meantime.
        for name in group.keys().filter(|_| is_final) {
            refuse_busy(
                name,
                self.runs_with_volume(name) || !store.is_untouched(name),
            )?;
        }
        Ok(sequence)
    }

    fn snapshot_members(&self, members: &[Member<'_>]) -> Result<u64, VolumeError> {
        let now =
            u64::try_from(clock::now().since(Timestamp::EPOCH).as_millis()).unwrap_or_default();
        let previous = members.iter().filter_map(|member| member.newest.as_ref());
        let sequence = previous
            .map(|round| round.id.sequence.saturating_add(1))
            .fold(now, u64::max);

        let names: Vec<_> = members
            .iter()
            .map(|member| member.name.to_owned())
            .collect();
        let captures = Handle::current().block_on(self.copy_volumes(&names));
        let (captures, _) = captures.map_err(|error| VolumeError::Snapshot(error_chain(&error)))?;

        for (member, capture) in members.iter().zip(captures) {
            // A restore may have replaced the data.
            self.volumes().current(member.name, member.epoch)?;

            let path = rounds::path(
                &member.image,
                SnapshotId {
                    epoch: member.epoch,
                    sequence,
                },
            );
            fs::create_dir_all(rounds::directory(&member.image))
                .and_then(|()| btrfs::snapshot(capture.path(), &path, true))
                .map_err(in_image(member.name))?;
        }
        Ok(sequence)
    }

    pub(super) fn send_round(
        &self,
        channel: &mut Channel,
        name: &str,
        id: SnapshotId,
    ) -> Result<(), TransferError> {
        let labels = self.volumes().current(name, id.epoch)?.labels;
        let (image, round) = self.volumes().round(name, id)?;
        let all = rounds::list(&image).map_err(in_image(name))?;

        let known = all.iter().map(|other| other.uuid).collect();
        channel.send(&Offer {
            labels,
            snapshot: round.uuid,
            known,
        })?;
        channel.flush()?;
        let Demand::Stream { base } = channel.receive::<Demand>()? else {
            return Ok(());
        };

        let base = all.iter().find(|other| Some(other.uuid) == base);
        let base = base.map(|base| base.path.as_path());
        let mut process = Process::send(&round.path, base).map_err(in_image(name))?;
        let mut chunk = Vec::new();
        loop {
            process
                .read(&mut chunk, CHUNK_SIZE as u64)
                .map_err(in_image(name))?;
            if chunk.is_empty() {
                break;
            }
            let compressed = zstd::bulk::compress(&chunk, COMPRESSION_LEVEL);
            channel.send_bytes(&compressed.map_err(in_image(name))?)?;
        }

        process.finish().map_err(in_image(name))?;
        channel.send_bytes(&[])
    }
}

/// Returns the sequence of the last round, if it covered all volumes and none has changed since.
fn unchanged_sequence(members: &[Member<'_>]) -> Result<Option<u64>, VolumeError> {
    let mut common = None;
    for member in members {
        let Some(round) = &member.newest else {
            return Ok(None);
        };

        let sequence = *common.get_or_insert(round.id.sequence);
        let expected = SnapshotId {
            epoch: member.epoch,
            sequence,
        };
        if round.id != expected
            || !round
                .is_current(&member.image)
                .map_err(in_image(member.name))?
        {
            return Ok(None);
        }
    }
    Ok(common)
}

impl Volumes {
    /// Returns the volume if it has `epoch`. Unlike a claim, this never creates an empty volume,
    /// which would then replace the data of the replicas.
    fn current(&self, name: &str, epoch: u64) -> Result<Volume, VolumeError> {
        let volume = self.get(name)?;
        if volume.epoch != epoch {
            return Err(VolumeError::Stale {
                name: volume.name,
                found: volume.epoch,
                expected: epoch,
            });
        }
        Ok(volume)
    }
}
