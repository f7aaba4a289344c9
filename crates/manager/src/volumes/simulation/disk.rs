//! A model of one node's volumes, which follows the contracts of the leader's requests.

use std::collections::BTreeMap;

use shoal_types::{
    Timestamp,
    object::{FirstUse, SnapshotId},
    wire::ReplicaRequest,
};

use crate::volumes::replicas::jobs::Answer;

/// The content of a volume: the index of its last write.
pub(super) type Data = usize;

#[derive(Debug, Clone, Copy)]
pub(super) struct Live {
    pub(super) epoch: u64,
    pub(super) data: Data,
    pub(super) was_sent: bool,
    /// A task has used the copy since it was last sent or received.
    pub(super) is_touched: bool,
    pub(super) has_task_data: bool,
    pub(super) is_image: bool,
}

impl Live {
    /// Returns an image that no task has used.
    pub(super) fn new(epoch: u64, data: Data) -> Self {
        Self {
            epoch,
            data,
            was_sent: false,
            is_touched: false,
            has_task_data: false,
            is_image: true,
        }
    }

    pub(super) fn mark_sent(&mut self) {
        (self.was_sent, self.is_touched) = (true, false);
    }
}

#[derive(Debug, Default)]
pub(super) struct Image {
    pub(super) live: Option<Live>,
    pub(super) snapshots: BTreeMap<SnapshotId, Data>,
    pub(super) diverged: Vec<Data>,
    /// The snapshots that a user can restore, including the data that restores have replaced.
    pub(super) named: BTreeMap<String, Data>,
    /// The data that restores have prepared, by epoch.
    pub(super) staged: BTreeMap<u64, Data>,
    /// A container has the volume mounted.
    pub(super) is_used: bool,
    pub(super) is_damaged: bool,
    pub(super) was_removed: bool,
}

impl Image {
    /// Returns the copy with `epoch`, which `first_use` may permit to adopt or create.
    pub(super) fn claim(
        &mut self,
        epoch: u64,
        first_use: FirstUse,
        is_image: bool,
    ) -> Result<&mut Live, &'static str> {
        if first_use == FirstUse::Create {
            self.live.get_or_insert_with(|| Live {
                is_image,
                ..Live::new(epoch, 0)
            });
        }
        let live = self.live.as_mut().ok_or("the copy is missing")?;
        if live.epoch != epoch && first_use == FirstUse::Refuse {
            return Err("the copy has another epoch");
        }

        live.epoch = epoch;
        Ok(live)
    }

    /// Removes the copy, as a careful user would after exporting it.
    pub(super) fn set_aside(&mut self) {
        if !self.is_used {
            self.diverged.extend(self.live.take().map(|live| live.data));
        }
    }

    fn check_epoch(&self, epoch: u64) -> Result<(), &'static str> {
        let epochs = self.snapshots.keys().map(|snapshot| snapshot.epoch);
        let newest = epochs.chain(self.live.map(|live| live.epoch)).max();
        (newest <= Some(epoch))
            .then_some(())
            .ok_or("outdated epoch")
    }

    fn demote(&mut self, first_epoch: u64) -> Result<(), &'static str> {
        if self.is_used {
            return Err("in use");
        }
        let unsent = self
            .live
            .take()
            .filter(|live| live.is_touched || live.epoch < first_epoch);
        self.diverged.extend(unsent.map(|live| live.data));
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(super) struct Disk {
    pub(super) images: BTreeMap<String, Image>,
    /// The number of received snapshots that had no base.
    pub(super) full_copies: u32,
}

impl Disk {
    pub(super) fn image(&mut self, name: &str) -> &mut Image {
        self.images.entry(name.to_owned()).or_default()
    }

    /// Executes a request. `offered` has the sender's snapshots.
    pub(super) fn execute(
        &mut self,
        request: &ReplicaRequest,
        offered: &BTreeMap<SnapshotId, Data>,
        now: Timestamp,
    ) -> Result<Option<Answer>, &'static str> {
        match *request {
            ReplicaRequest::Take {
                ref volumes,
                is_final,
            } => {
                return Ok(Some(Answer::Number(self.take(volumes, is_final, now)?)));
            }
            ReplicaRequest::Send {
                ref name,
                epoch,
                sequence,
            } => {
                let image = self.image(name);
                image.check_epoch(epoch)?;
                image
                    .snapshots
                    .get(&SnapshotId { epoch, sequence })
                    .ok_or("no such snapshot")?;
            }
            ReplicaRequest::Receive {
                ref name,
                epoch,
                sequence,
                origin,
                first_epoch,
                is_full,
            } => {
                let (image, id) = (self.image(name), SnapshotId { epoch, sequence });
                image.check_epoch(epoch)?;
                if let Some(live) = image.live.filter(|live| live.is_image) {
                    assert!(live.epoch < epoch, "the home got a round");
                    if live.epoch < origin && live.data != 0 {
                        return Err("occupied");
                    }
                    image.demote(first_epoch)?;
                }
                let earlier = image.snapshots.extract_if(.., |id, _| id.epoch < origin);
                image.diverged.extend(earlier.last().map(|(_, data)| data));

                let has_base =
                    !is_full && offered.keys().any(|id| image.snapshots.contains_key(id));
                image.snapshots.insert(id, offered[&id]);
                image.is_damaged &= has_base;
                self.full_copies += u32::from(!has_base);
            }
            ReplicaRequest::Prune {
                ref name,
                epoch,
                ref keep,
            } => {
                let image = self.image(name);
                image.check_epoch(epoch)?;
                image
                    .snapshots
                    .retain(|id, _| keep.contains(id) || Some(id) > keep.iter().max());
            }
            ReplicaRequest::List { ref name } => {
                let snapshots = self.image(name).snapshots.keys().copied();
                return Ok(Some(Answer::Snapshots(snapshots.collect())));
            }
            ReplicaRequest::Promote {
                ref name,
                epoch,
                first_epoch,
                snapshot,
            } => {
                let image = self.image(name);
                image.check_epoch(epoch)?;
                if image.live.is_none_or(|live| live.epoch != epoch) {
                    let data = *image
                        .snapshots
                        .get(&snapshot)
                        .expect("the promoted snapshot exists");
                    image.demote(first_epoch)?;
                    image.live = Some(Live::new(epoch, data));
                }
            }
            ReplicaRequest::Drop {
                ref name, epoch, ..
            } => {
                let image = self.image(name);
                image.check_epoch(epoch)?;
                image.snapshots.clear();
                return Ok(image.was_removed.then_some(Answer::Number(epoch)));
            }
            ReplicaRequest::Verify { ref name, snapshot } => {
                let image = self.image(name);
                let data = image.snapshots.get(&snapshot).ok_or("no such snapshot")?;
                return Ok(Some(Answer::Digest(format!("{data} {}", image.is_damaged))));
            }
        }
        Ok(None)
    }

    fn take(
        &mut self,
        volumes: &[(String, u64)],
        is_final: bool,
        now: Timestamp,
    ) -> Result<u64, &'static str> {
        let mut sequence = u64::try_from(now.0 / 1_000_000).unwrap();
        let mut unchanged = Vec::new();
        for (name, epoch) in volumes {
            let image = self.image(name);
            let live = image
                .live
                .filter(|live| live.epoch == *epoch)
                .ok_or("not the home")?;
            if is_final && image.is_used {
                return Err("in use");
            }
            let last = image.snapshots.last_key_value();
            sequence = sequence.max(last.map_or(0, |(id, _)| id.sequence + 1));
            let same = last.filter(|(id, data)| id.epoch == *epoch && **data == live.data);
            unchanged.push(same.map(|(id, _)| id.sequence));
        }
        unchanged.dedup();
        if let [Some(previous)] = unchanged[..] {
            sequence = previous;
        }

        for (name, epoch) in volumes {
            let image = self.image(name);
            let live = image.live.as_mut().unwrap();
            if is_final {
                live.mark_sent();
            }
            image.snapshots.insert(
                SnapshotId {
                    epoch: *epoch,
                    sequence,
                },
                live.data,
            );
        }
        Ok(sequence)
    }
}
