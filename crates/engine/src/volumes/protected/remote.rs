//! Stages a restore from a snapshot that has stayed on the volume's former home.

use std::sync::Arc;

use shoal_types::wire::SnapshotTransfer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;

use super::in_image;
use crate::{
    engine::Engine,
    spawn::blocking,
    volumes::{
        Volumes,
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
            transfer::send(channel, &files, true, || Ok(()))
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
