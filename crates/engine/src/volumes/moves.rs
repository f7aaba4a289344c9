//! Serves the leader's requests to send, receive or discard a volume.

use std::{collections::BTreeMap, path::Path, time::Duration};

use shoal_types::{
    text::error_chain,
    wire::{VolumeAction, VolumeRequest},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{
    Volume, VolumeError,
    incoming::Incoming,
    protected::refuse_busy,
    transfer::{self, Baseline, Channel, Hasher, TransferError, Version},
};
use crate::{engine::Engine, spawn::blocking};

/// Staged copies are deleted after this time without a request, because their move was then cancelled.
const STAGING_TIMEOUT: Duration = Duration::from_mins(30);
/// Sent among the labels of a volume in an image, so that the target creates an image too.
const IMAGE_MARK: &str = "\0image";
/// Sent among the labels of a live pass, with the ID of its baseline. An older target ignores it.
const BASELINE_MARK: &str = "\0baseline";
/// Sent among the labels, with the key for the digests of blocks. A target of the previous release
/// would store it as a label in the final pass, so it is then sent only if the live pass used one.
const KEY_MARK: &str = "\0key";

/// The completed live passes, by volume. Without its entry on both nodes, a final pass compares
/// every block.
#[derive(Debug, Default)]
pub(crate) struct LivePasses {
    sent: BTreeMap<String, Baseline>,
    received: BTreeMap<String, Received>,
}

#[derive(Debug)]
struct Received {
    baseline: u64,
    epoch: u64,
    /// Shows whether the staged copy was replaced since.
    root: Version,
}

impl Engine {
    /// Serves `request` on `stream`, and reports the result there. Returns at the next request, or after `STAGING_TIMEOUT`.
    ///
    /// The leader sends a node one request at a time. A new request therefore cancels the previous one, whose leader is gone.
    pub async fn serve_volume(
        &self,
        request: VolumeRequest,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) {
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let previous = self.inner.volume_request.lock().replace(cancelled.clone());
        if let Some(previous) = previous {
            previous.cancel();
        }
        let (engine, mut channel) = (self.clone(), Channel::new(stream, cancelled.clone()));
        blocking(move || {
            let mut passes = engine.inner.volume_transfer.lock();
            let result = engine.execute_volume_request(&request, &mut channel, &mut passes);
            if let Err(error) = &result {
                let (action, error) = (request.action, error_chain(error));
                warn!(
                    volume.name = request.name,
                    ?action,
                    error,
                    "failed to serve a volume request"
                );
            }
            channel.finish(&result);
            // After a lost connection, the next leader continues from the staged copy.
            let is_resumable = matches!(result, Err(TransferError::Connection(_)));
            if let VolumeAction::Receive { is_final, .. } = request.action
                && (is_final || result.is_err())
                && !is_resumable
                && let Err(error) = engine.volumes().unstage(&request.name)
            {
                let error = error_chain(&error);
                warn!(
                    volume.name = request.name,
                    error, "failed to remove a staged volume"
                );
            }
        })
        .await;
        // The timeout is the only error.
        if timeout(STAGING_TIMEOUT, cancelled.cancelled())
            .await
            .is_err()
        {
            let engine = self.clone();
            blocking(move || {
                let mut passes = engine.inner.volume_transfer.lock();
                *passes = LivePasses::default();
                if let Err(error) = engine.volumes().unstage_all() {
                    warn!(
                        error = error_chain(&error),
                        "failed to remove staged volumes"
                    );
                }
            })
            .await;
        }
    }

    fn execute_volume_request(
        &self,
        request: &VolumeRequest,
        channel: &mut Channel,
        passes: &mut LivePasses,
    ) -> Result<(), TransferError> {
        let (name, epoch) = (request.name.as_str(), request.epoch);
        let (sent, received) = (passes.sent.remove(name), passes.received.remove(name));

        match request.action {
            VolumeAction::Send {
                is_final,
                first_use,
            } => {
                let volume = self
                    .volumes()
                    .claim(name, epoch, first_use, &BTreeMap::new())?;
                if let Some(baseline) =
                    self.send_volume(channel, &volume, is_final, sent.as_ref())?
                {
                    passes.sent.insert(volume.name, baseline);
                }
                Ok(())
            }
            VolumeAction::Receive {
                is_final,
                first_epoch,
            } => {
                let copy = Incoming {
                    name,
                    epoch,
                    first_epoch,
                };
                let mut labels: BTreeMap<String, String> = channel.receive()?;
                let is_image = labels.remove(IMAGE_MARK).is_some();
                let data = self.volumes().stage(copy, is_image)?;
                let baseline = labels.remove(BASELINE_MARK).and_then(|id| id.parse().ok());
                if let Some(key) = labels.remove(KEY_MARK).and_then(|key| key.parse().ok()) {
                    transfer::accept_key(channel, u128::to_be_bytes(key), is_final)?;
                }

                match received
                    .filter(|live| live.epoch == epoch && Some(live.root) == version_of(&data))
                {
                    Some(live) if is_final => {
                        transfer::receive_changes(channel, &data, live.baseline)?;
                    }
                    _ => transfer::receive(channel, &data, is_final)?,
                }

                if is_final {
                    self.volumes()
                        .publish(copy, labels, || self.runs_with_volume(name))?;
                } else if let Some((baseline, root)) = baseline.zip(version_of(&data)) {
                    let live = Received {
                        baseline,
                        epoch,
                        root,
                    };
                    passes.received.insert(name.to_owned(), live);
                }
                Ok(())
            }
            VolumeAction::Discard => Ok(self.discard_volume(name, epoch)?),
        }
    }

    /// A live pass returns the baseline for the final one.
    fn send_volume(
        &self,
        channel: &mut Channel,
        volume: &Volume,
        is_final: bool,
        baseline: Option<&Baseline>,
    ) -> Result<Option<Baseline>, TransferError> {
        let (volumes, name) = (self.volumes(), volume.name.as_str());
        if volume.has_options() {
            let name = name.to_owned();
            return Err(VolumeError::NotLocal { name }.into());
        }
        if is_final {
            refuse_busy(name, self.runs_with_volume(name))?;
            volumes.mark_untouched(name)?;
        }
        // The marker is gone if a container has started during the pass, or if the volume was removed.
        let confirm = || {
            let is_busy = self.runs_with_volume(name) || !volumes.is_untouched(name);
            refuse_busy(name, is_busy).map_err(TransferError::from)
        };

        let mut labels = volume.labels.clone();
        if volume.is_image {
            labels.insert(IMAGE_MARK.to_owned(), String::new());
        }
        let key: [u8; 16] = rand::random();
        if !is_final || baseline.is_some_and(Baseline::is_keyed) {
            labels.insert(KEY_MARK.to_owned(), u128::from_be_bytes(key).to_string());
        }
        if is_final {
            if labels.contains_key(KEY_MARK) {
                channel.hasher = Hasher::keyed(key);
            }
            channel.send(&labels)?;
            return transfer::send_changes(channel, &volume.mountpoint, baseline, confirm)
                .map(|()| None);
        }

        let id: u64 = rand::random();
        labels.insert(BASELINE_MARK.to_owned(), id.to_string());
        channel.send(&labels)?;
        transfer::send_baseline(channel, &volume.mountpoint, id, Some(key)).map(Some)
    }

    /// Deletes the copy of `epoch` and any staged copy. A copy that a container refers to is kept.
    fn discard_volume(&self, name: &str, epoch: u64) -> Result<(), VolumeError> {
        let volumes = self.volumes();
        volumes.unstage(name)?;
        let users = || self.inner.users_of_volume(name, None);
        match volumes.remove_copy(name, Some(epoch), users) {
            Err(VolumeError::NotFound { .. }) => Ok(()),
            result => result,
        }
    }
}

fn version_of(path: &Path) -> Option<Version> {
    Some(transfer::version(&path.metadata().ok()?))
}
