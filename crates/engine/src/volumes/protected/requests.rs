//! Serves the leader's requests about snapshots, restores and conversions.

use std::{collections::BTreeMap, fs, io, path::Path, pin::pin, time::Duration};

use shoal_storage::btrfs::{self, Image};
use shoal_types::{
    object::FirstUse,
    text::error_chain,
    wire::{SnapshotEvent, SnapshotRequest, VolumeFrame, VolumeSnapshot},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    runtime::Handle,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{
    in_image, log_failure, refuse_busy,
    snapshots::Stored,
    staging::{holds_epoch, staged_in},
};
use crate::{
    engine::Engine,
    json_file::failed,
    spawn::blocking,
    volumes::{MERGING, Record, VolumeError, check_name, transfer},
};

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl Engine {
    /// Serves `request`, and reports the result on `stream`. Returns only errors of the stream,
    /// which do not stop the work.
    pub async fn serve_snapshot(
        &self,
        request: SnapshotRequest,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let engine = self.clone();
        let mut work = pin!(blocking(move || {
            let result = engine
                .execute_snapshot_request(&request)
                .map_err(|error| error_chain(&error));
            result.inspect_err(|error| tracing::warn!(%error, "failed to serve a snapshot request"))
        }));
        let result = loop {
            if let Ok(result) = timeout(KEEPALIVE_INTERVAL, &mut work).await {
                break result;
            }
            let event = serde_json::to_vec(&SnapshotEvent::Working)?;
            write_frame(&mut stream, VolumeFrame::Data, &event).await?;
        };

        match result {
            Ok(snapshots) => {
                for snapshot in snapshots {
                    let event = serde_json::to_vec(&SnapshotEvent::Snapshot(snapshot))?;
                    write_frame(&mut stream, VolumeFrame::Data, &event).await?;
                }
                write_frame(&mut stream, VolumeFrame::Done, &[]).await?;
            }
            Err(error) => write_frame(&mut stream, VolumeFrame::Failed, error.as_bytes()).await?,
        }

        // Closing first could discard the answer.
        let _closed = timeout(CLOSE_TIMEOUT, stream.read_u8()).await;
        Ok(())
    }

    /// A request that a new leader repeats waits in `operations` for the first attempt.
    fn execute_snapshot_request(
        &self,
        request: &SnapshotRequest,
    ) -> Result<Vec<VolumeSnapshot>, VolumeError> {
        let store = self.volumes();
        match request {
            SnapshotRequest::Create { volumes, snapshot } => {
                return self.create_snapshots(volumes, snapshot);
            }
            SnapshotRequest::List { volume } => {
                let all = store.stored_snapshots(volume)?.into_iter();
                return Ok(all.map(|stored| describe(volume, stored)).collect());
            }
            SnapshotRequest::Remove { volume, snapshot } => {
                store.remove_snapshot(volume, snapshot)?;
            }
            SnapshotRequest::Stage {
                volume,
                epoch,
                is_image,
                source,
                snapshot,
            } => {
                let _guard = store.operations.lock(volume);
                if !store.is_staged(volume, *epoch) {
                    let stored = store.stored_snapshot(source, snapshot)?;
                    self.stage_snapshot(volume, *epoch, *is_image, &stored)?;
                }
            }
            SnapshotRequest::Install {
                volume,
                epoch,
                labels,
            } => {
                let _guard = store.operations.lock(volume);
                let is_used = || self.runs_with_volume(volume);
                if shoal_types::host_path::is_reserved(volume) {
                    store.install_directory(volume, *epoch, labels, &is_used)?;
                } else {
                    store.install(volume, *epoch, labels, &is_used)?;
                }
            }
            SnapshotRequest::Unstage { volume, epoch } => {
                let _guard = store.operations.lock(volume);
                store.discard_staged(volume, *epoch)?;
            }
            SnapshotRequest::Convert {
                volume,
                from_epoch,
                first_use,
                epoch,
                is_final,
            } => {
                check_name(volume)?;
                let _guard = store.operations.lock(volume);
                if !holds_epoch(&store.dir.join(volume), *epoch) {
                    store.record_before(volume, *epoch)?;
                    store.claim(volume, *from_epoch, *first_use, &BTreeMap::new())?;
                    self.convert_to_image(volume, *epoch, *is_final)?;
                }
            }
        }
        Ok(Vec::new())
    }

    fn create_snapshots(
        &self,
        epochs: &BTreeMap<String, u64>,
        snapshot: &str,
    ) -> Result<Vec<VolumeSnapshot>, VolumeError> {
        let volumes = self.volumes();
        for (name, epoch) in epochs {
            // This comes first, because a claim would create a volume that a user has removed.
            volumes.live_image(name)?;
            volumes.claim(name, *epoch, FirstUse::Refuse, &BTreeMap::new())?;
            volumes.check_new_snapshot(name, snapshot)?;
        }

        let names: Vec<String> = epochs.keys().cloned().collect();
        let captures = Handle::current().block_on(self.copy_volumes(&names));
        let (captures, _) = captures.map_err(|error| VolumeError::Snapshot(error.to_string()))?;
        for (index, capture) in captures.into_iter().enumerate() {
            if let Err(error) = volumes.keep_copy(&names[index], capture, snapshot) {
                for name in &names[..index] {
                    log_failure(
                        name,
                        "remove a snapshot",
                        volumes.remove_snapshot(name, snapshot),
                    );
                }
                return Err(error);
            }
        }

        let mut created = Vec::new();
        for name in &names {
            created.push(describe(name, volumes.stored_snapshot(name, snapshot)?));
        }
        Ok(created)
    }

    fn stage_snapshot(
        &self,
        name: &str,
        epoch: u64,
        is_image: bool,
        stored: &Stored,
    ) -> Result<(), VolumeError> {
        let volumes = self.volumes();
        if let Some(image) = &stored.image
            && volumes.healthy_image(name).as_ref() == Some(image)
        {
            return btrfs::snapshot(&stored.path, &staged_in(image, epoch), false)
                .map_err(in_image(name));
        }

        let files = stored.files().map_err(in_image(name))?;

        // A sparse file's length says nothing about its space, so the image grows during the copy.
        let staging = volumes.begin_staging(name, epoch, is_image, 0)?;
        copy(&files, staging.path(), true)?;

        // The copy of a snapshot that was removed meanwhile may lack files.
        fs::metadata(&files).map_err(failed("read", &files))?;
        staging.commit()
    }

    /// Runs one pass of a conversion. The directory is deleted only after a verified copy has
    /// replaced it.
    fn convert_to_image(&self, name: &str, epoch: u64, is_final: bool) -> Result<(), VolumeError> {
        let volumes = self.volumes();
        if volumes.is_image(name) {
            // The leader's report of the volume was outdated.
            let _changing = volumes.changing.lock();
            if is_final {
                volumes.replace_record(
                    name,
                    &Record {
                        epoch,
                        ..volumes.record(name)?
                    },
                )?;
            }
            return Ok(());
        }

        if !volumes.is_staged(name, epoch) {
            volumes.begin_staging(name, epoch, true, 0)?.commit()?;
        }
        let image = Image::at(volumes.restore_at(name, epoch));
        volumes.mount_top(&image).map_err(in_image(name))?;
        if !is_final {
            return copy(&volumes.mountpoint(name), &image.live(), false);
        }

        // A container that starts during the pass removes the marker.
        let marker = volumes.dir.join(name).join(MERGING);
        fs::write(&marker, "").map_err(failed("create", &marker))?;
        let is_used = || !marker.exists() || self.runs_with_volume(name);
        refuse_busy(name, is_used())?;
        copy(&volumes.mountpoint(name), &image.live(), true)?;
        volumes.install(name, epoch, &BTreeMap::new(), &is_used)?;

        let removed = volumes
            .move_to_trash(image.directory())
            .map(|aside| volumes.discard(&aside));
        log_failure(name, "remove the converted directory", removed);
        Ok(())
    }
}

pub(super) fn copy(from: &Path, to: &Path, is_final: bool) -> Result<(), VolumeError> {
    transfer::copy(from, to, is_final, &CancellationToken::new())
        .map_err(|error| VolumeError::Snapshot(error_chain(&error)))
}

fn describe(volume: &str, stored: Stored) -> VolumeSnapshot {
    VolumeSnapshot {
        volume: volume.to_owned(),
        name: stored.name,
        created: stored.created,
    }
}

/// Writes one frame of a volume stream, and flushes it.
pub async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    kind: VolumeFrame,
    payload: &[u8],
) -> io::Result<()> {
    let header = kind
        .header(payload.len())
        .ok_or(io::ErrorKind::InvalidData)?;
    stream.write_u32(header).await?;
    stream.write_all(payload).await?;
    stream.flush().await
}
