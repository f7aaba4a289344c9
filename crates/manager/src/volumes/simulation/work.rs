//! Performs the transfers of moves and the phases of restores and conversions, as nodes would.

use shoal_types::{
    object::{Move, OperationPhase, OperationSource, VolumeOperation},
    wire::SnapshotKind,
};

use super::{disk::Live, world::World};
use crate::volumes::{
    moves::transfers::{Transfer, TransferredVolume, transfers},
    restore::operations::Job,
};

impl World {
    pub(super) fn run_transfers(&mut self) {
        for transfer in transfers(&self.state) {
            if self.happens(0.5) {
                continue;
            }

            let mut copied = transfer
                .volumes
                .iter()
                .filter(|volume| !volume.is_replicated);
            let result = copied.try_for_each(|volume| self.transfer(&transfer, volume));
            // The leader may fail before it commits the result.
            if !self.happens(0.2) {
                self.commit(vec![match result {
                    Ok(()) => transfer.succeeded(),
                    Err(error) => transfer.failed(error.to_owned()),
                }]);
            }
        }
    }

    fn transfer(
        &mut self,
        transfer: &Transfer,
        volume: &TransferredVolume,
    ) -> Result<(), &'static str> {
        let Move {
            from, to, epoch, ..
        } = transfer.moving;
        if !self.is_connected(from) || !self.is_connected(to) {
            return Err("unreachable");
        }
        if !transfer.is_final() {
            return Ok(());
        }

        let source = self.host(from).disk.image(&volume.name);
        if source.is_used {
            return Err("in use");
        }
        let sent = source.claim(volume.epoch, volume.first_use, false)?;
        sent.mark_sent();
        let received = Live {
            is_image: sent.is_image,
            ..Live::new(epoch, sent.data)
        };

        let target = self.host(to).disk.image(&volume.name);
        if target
            .live
            .is_some_and(|own| own.is_touched || !(volume.first_epoch..=epoch).contains(&own.epoch))
        {
            return Err("occupied");
        }
        target.live = Some(received);
        Ok(())
    }

    pub(super) fn run_operations(&mut self) {
        for job in Job::all(&self.state) {
            let node = job.operation.node;
            if !self.is_connected(node) || self.happens(0.5) {
                continue;
            }

            let result = self.perform(&job).map_err(str::to_owned);
            // The answer may be lost, so that the leader repeats the request.
            if !self.happens(0.3) {
                self.report_volumes(node);
                self.commit(Vec::from_iter(job.ended(
                    &self.state,
                    result,
                    self.now().wall,
                )));
            }
        }
    }

    fn perform(&mut self, job: &Job) -> Result<(), &'static str> {
        let Job { name, operation } = job;
        let first_use = self.state.volume(name).unwrap().body.first_use();
        let is_full = self.tick < self.hosts[&operation.node].full_until || self.happens(0.05);
        let (epoch, is_final) = (
            operation.epoch,
            operation.phase == OperationPhase::Installing,
        );
        let image = self
            .hosts
            .get_mut(&operation.node)
            .unwrap()
            .disk
            .image(name);
        match image.live {
            Some(live) if live.epoch == epoch => return Ok(()),
            Some(live) if live.epoch > epoch => return Err("occupied"),
            _ if is_full => return Err("disk full"),
            _ if is_final && image.is_used => return Err("in use"),
            _ => {}
        }

        match &operation.source {
            OperationSource::Conversion => {
                let live = image.claim(operation.previous_epoch, first_use, false)?;
                if is_final {
                    (live.epoch, live.is_image) = (epoch, true);
                    (live.was_sent, live.is_touched) = (false, true);
                }
            }
            _ if is_final => self.install(name, operation),
            OperationSource::Snapshot { snapshot, .. } => {
                let holder = job.sender(&self.state).unwrap_or(operation.node);
                if !self.is_connected(holder) {
                    return Err("unreachable");
                }
                let snapshots = &self.host(holder).disk.image(name).named;
                let data = *snapshots.get(snapshot).ok_or("no such snapshot")?;
                let target = self.host(operation.node).disk.image(name);
                target.staged.insert(epoch, data);
            }
            OperationSource::Backup { volume, snapshot } => {
                image
                    .staged
                    .insert(epoch, self.backups[&(volume.clone(), snapshot.clone())]);
            }
        }
        Ok(())
    }

    fn install(&mut self, name: &str, operation: &VolumeOperation) {
        let (epoch, is_image) = (operation.epoch, operation.is_image);
        let data = self.host(operation.node).disk.image(name).staged[&epoch];
        self.check_installation(name, epoch);
        self.give_up_data(name);

        let image = self.host(operation.node).disk.image(name);
        let installed = Live {
            is_image,
            is_touched: true,
            ..Live::new(epoch, data)
        };
        if let Some(replaced) = image.live.replace(installed) {
            image.named.insert(
                format!("{}{epoch}", SnapshotKind::Restore.prefix()),
                replaced.data,
            );
        }
    }
}
