//! Copies a volume to another name on the same node, as a project's rename needs.
//!
//! A draft is made while the containers run. Once they have stopped, only the changes remain to be
//! copied. Without a draft, for example after the daemon has restarted, that step copies everything.

use std::{fs, path::Path, sync::Arc, time::Duration};

use tokio_util::sync::CancellationToken;

use super::{
    Scratch, Volume, Volumes,
    transfer::{self, Baseline},
};
use crate::{engine::Engine, error::EngineError, spawn::blocking};

/// How long a draft occupies the disk if its client has disappeared.
const DRAFT_LIFETIME: Duration = Duration::from_hours(1);

#[derive(derive_more::Debug)]
pub(super) struct Draft {
    // It refers to the volumes, which would print this draft again.
    #[debug(skip)]
    scratch: Scratch,
    baseline: Baseline,
}

impl Engine {
    /// Copies what the volume has now, for a later [`Self::duplicate_volume`]. Fails if the disk has no room.
    pub async fn draft_duplicate(&self, name: &str) -> Result<(), EngineError> {
        self.discard_duplicate(name).await;
        let (volume, volumes) = (self.inspect_volume(name).await?, self.volumes().clone());
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let draft = Arc::new(blocking(move || draft(&volumes, &volume, &cancelled)).await?);

        let (engine, name, own) = (self.clone(), name.to_owned(), Arc::downgrade(&draft));
        self.volumes().drafts.lock().insert(name.clone(), draft);
        tokio::spawn(async move {
            tokio::time::sleep(DRAFT_LIFETIME).await;
            if own.strong_count() > 0 {
                engine.discard_duplicate(&name).await;
            }
        });
        Ok(())
    }

    pub async fn discard_duplicate(&self, name: &str) {
        let draft = self.volumes().drafts.lock().remove(name);
        blocking(move || drop(draft)).await;
    }

    /// Creates the volume `to` with the data of `name`, which must have no writer. Every block is
    /// verified, and `to` appears whole or not at all.
    pub async fn duplicate_volume(
        &self,
        name: &str,
        to: &str,
        stack: Option<String>,
    ) -> Result<Volume, EngineError> {
        let (volume, volumes) = (self.inspect_volume(name).await?, self.volumes().clone());
        // The watch begins first, so that it misses no writer.
        let new_writers = volumes.watch_writers(name);
        if !self.writers(&[name.to_owned()]).await?.is_empty() {
            let message = format!("cannot copy volume {name}: a container writes to it");
            return Err(EngineError::Conflict(message));
        }

        let (engine, to, cancelled) = (self.clone(), to.to_owned(), CancellationToken::new());
        let _cancel_on_drop = cancelled.clone().drop_guard();
        blocking(move || {
            let earlier = volumes.drafts.lock().remove(&volume.name);
            let draft = match earlier {
                Some(draft) => draft,
                None => Arc::new(draft(&volumes, &volume, &cancelled)?),
            };
            let mut pin = volumes.pin(&volume).map_err(EngineError::failed)?;
            pin.new_writers = Some(new_writers);
            let copy = draft.scratch.path();
            transfer::copy_changes(&volume.files(), copy, &draft.baseline, &cancelled)
                .map_err(EngineError::failed)?;
            pin.check().map_err(EngineError::failed)?;

            let publish = |data: &Path| fs::rename(copy, data).map_err(EngineError::failed);
            volumes.import(
                &to,
                stack.as_deref(),
                || engine.runs_with_volume(&to),
                publish,
            )
        })
        .await
    }
}

fn draft(
    volumes: &Arc<Volumes>,
    volume: &Volume,
    cancelled: &CancellationToken,
) -> Result<Draft, EngineError> {
    let needed = volumes
        .copy_size(&volume.name)
        .map_err(EngineError::failed)?;
    volumes.check_room("copy", needed.bytes)?;

    let scratch = volumes.scratch().map_err(EngineError::failed)?;
    let baseline = transfer::copy_baseline(&volume.files(), scratch.path(), cancelled);
    let baseline = baseline.map_err(EngineError::failed)?;
    Ok(Draft { scratch, baseline })
}
