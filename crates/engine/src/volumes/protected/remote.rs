//! Stages a restore from a snapshot that has stayed on the volume's former home.

use std::{fs, sync::Arc};

use shoal_types::wire::SnapshotTransfer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use super::in_image;
use crate::{
    engine::Engine,
    json_file::failed,
    spawn::blocking,
    volumes::{
        VolumeError, Volumes,
        transfer::{self, Channel, TransferError},
    },
};

impl Engine {
    /// Serves `request` on `stream`, and reports the result there. The leader logs any error.
    pub async fn serve_snapshot_transfer(
        &self,
        request: SnapshotTransfer,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) {
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let (volumes, mut channel) = (self.volumes().clone(), Channel::new(stream, cancelled));

        blocking(move || {
            let result = execute(&volumes, &request, &mut channel);
            channel.finish(&result);
        })
        .await;
    }
}

fn execute(
    volumes: &Arc<Volumes>,
    request: &SnapshotTransfer,
    channel: &mut Channel,
) -> Result<(), TransferError> {
    match request {
        SnapshotTransfer::Send { volume, snapshot } => {
            let stored = volumes.stored_snapshot(volume, snapshot)?;
            let files = stored.files().map_err(in_image(volume))?;

            // The copy of a snapshot that was removed meanwhile may lack files.
            transfer::send(channel, &files, true, || {
                let found = fs::metadata(&files).map_err(failed("read", &files));
                found.map_err(VolumeError::from)?;
                Ok(())
            })
        }
        SnapshotTransfer::Stage {
            volume,
            epoch,
            is_image,
        } => {
            if volumes.is_staged(volume, *epoch) {
                return Ok(());
            }

            let staging = volumes.begin_staging(volume, *epoch, *is_image, 0)?;
            transfer::receive(channel, staging.path(), true)?;
            Ok(staging.commit()?)
        }
    }
}
