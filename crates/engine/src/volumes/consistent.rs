//! Copies volumes as they are at one instant, so that a backup never reads live data.
//!
//! An image gives a snapshot. A directory is copied twice, as in a move: first while its writers
//! run, and then its changes while they are paused.

use std::{collections::BTreeMap, mem, path::Path, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::{
    Scratch, Volumes,
    pause::{Pause, Purpose},
    protected::Capture,
    transfer::{self, Baseline},
};
use crate::{engine::Engine, error::EngineError, spawn::blocking};

/// How long an image on a hung disk delays the captures of other nodes.
const FLUSH_TIMEOUT: Duration = Duration::from_mins(2);

/// A volume's data, which no longer changes. Dropping it deletes it, which blocks.
#[derive(Debug)]
pub enum FixedCopy {
    Directory(Arc<Scratch>),
    /// A directory that has a file of the host as [`SINGLE_FILE`](shoal_types::project_files::SINGLE_FILE).
    File(Arc<Scratch>),
    Snapshot(Capture),
}

impl FixedCopy {
    pub fn path(&self) -> &Path {
        match self {
            Self::Directory(scratch) | Self::File(scratch) => scratch.path(),
            Self::Snapshot(capture) => capture.path(),
        }
    }
}

#[derive(Debug)]
pub struct ConsistentCopies {
    /// By volume.
    pub copies: BTreeMap<String, Result<FixedCopy, EngineError>>,
    /// How long containers were paused.
    pub pause: Duration,
}

#[derive(Debug)]
enum Draft {
    Image,
    Directory(Arc<Scratch>, Baseline),
    /// A single file of the host.
    File(Arc<Scratch>),
    /// A path that the host does not have. A container would find an empty directory there.
    Missing(Arc<Scratch>),
}

/// Copies that lack only the step that needs a pause. Dropping this stops and deletes them.
pub struct PreparedCopies {
    engine: Engine,
    drafts: BTreeMap<String, Arc<Draft>>,
    results: BTreeMap<String, Result<FixedCopy, EngineError>>,
    is_alone: bool,
    cancelled: CancellationToken,
}

impl Engine {
    /// Does all that is possible while the writers run. `is_alone` means that the copies need not
    /// agree with those of another node. Each name is that of a volume, or an absolute host path.
    pub async fn prepare_copies(&self, names: &[String], is_alone: bool) -> PreparedCopies {
        let mut prepared = PreparedCopies {
            engine: self.clone(),
            drafts: BTreeMap::new(),
            results: BTreeMap::new(),
            is_alone,
            cancelled: CancellationToken::new(),
        };

        // Images are flushed last, so that their snapshots have little left to write.
        let needs_flush = names.len() > 1 || !is_alone;
        let mut names = names.to_vec();
        names.sort_by_cached_key(|name| self.volumes().is_image(name));
        for name in names {
            if let Err(error) = self.refuse_replaced(&name).await {
                prepared.results.insert(name, Err(error));
                continue;
            }

            let (volumes, own) = (self.volumes().clone(), name.clone());
            let cancelled = prepared.cancelled.clone();
            let is_awaited = !is_alone && volumes.is_image(&name);
            let limit = if is_awaited {
                FLUSH_TIMEOUT
            } else {
                Duration::MAX
            };

            let work = blocking(move || draft(&volumes, &own, needs_flush, &cancelled));
            let late = |_| EngineError::Failed("timed out flushing the volume".to_owned());
            match timeout(limit, work).await.map_err(late).flatten() {
                Ok(draft) => drop(prepared.drafts.insert(name, Arc::new(draft))),
                Err(error) => drop(prepared.results.insert(name, Err(error))),
            }
        }
        prepared
    }

    /// Copies all of the volumes or none, in the order of `names`, and also returns the length of
    /// the pause. If the future is dropped, the copy stops and the containers resume.
    pub async fn copy_volumes(
        &self,
        names: &[String],
    ) -> Result<(Vec<FixedCopy>, Duration), EngineError> {
        let mut prepared = self.prepare_copies(names, true).await;
        if let Some((_, Err(error))) = prepared.results.pop_first() {
            return Err(error);
        }

        let pause = prepared.pause().await?;
        let ConsistentCopies { mut copies, pause } = prepared.complete(pause).await?;
        let ordered: Vec<_> = names
            .iter()
            .filter_map(|name| copies.remove(name))
            .collect();
        blocking(move || Ok((ordered.into_iter().collect::<Result<_, _>>()?, pause))).await
    }
}

impl PreparedCopies {
    /// Pauses the writers, unless one snapshot covers everything.
    pub async fn pause(&self) -> Result<Option<Pause>, EngineError> {
        let are_images = self
            .drafts
            .values()
            .all(|draft| matches!(**draft, Draft::Image));
        let purpose = match (are_images, self.is_alone) {
            (true, true) if self.drafts.len() < 2 => return Ok(None),
            (true, true) => Purpose::Snapshots,
            (true, false) => Purpose::Point,
            (false, _) => Purpose::Directories,
        };
        let names = self.drafts.keys().cloned().collect();
        self.engine.pause_writers(names, purpose).await.map(Some)
    }

    /// Completes the copies, and ends the pause.
    pub async fn complete(mut self, pause: Option<Pause>) -> Result<ConsistentCopies, EngineError> {
        let mut jobs = Vec::new();
        for (name, draft) in self.drafts.clone() {
            let (volumes, cancelled) = (self.engine.volumes().clone(), self.cancelled.clone());
            jobs.push(blocking(move || {
                let copy = complete(&volumes, &name, &draft, &cancelled);
                (name, copy)
            }));
        }
        self.results.extend(join_all(jobs).await);

        let pause = match pause {
            Some(pause) => pause.end().await?,
            None => Duration::ZERO,
        };
        let drafts = mem::take(&mut self.drafts);
        blocking(move || drop(drafts)).await;

        let copies = mem::take(&mut self.results);
        Ok(ConsistentCopies { copies, pause })
    }
}

impl Drop for PreparedCopies {
    fn drop(&mut self) {
        self.cancelled.cancel();
        let trees = (mem::take(&mut self.drafts), mem::take(&mut self.results));
        tokio::task::spawn_blocking(move || drop(trees));
    }
}

fn draft(
    volumes: &Arc<Volumes>,
    name: &str,
    needs_flush: bool,
    cancelled: &CancellationToken,
) -> Result<Draft, EngineError> {
    if volumes.is_image(name) {
        if needs_flush {
            volumes.flush_image(name).map_err(EngineError::failed)?;
        }
        return Ok(Draft::Image);
    }

    let source = volumes.readable(name).map_err(EngineError::failed)?;

    // The copy itself also stops on a full disk.
    let needed = volumes.copy_size(name).unwrap_or_default().bytes;
    volumes.check_room("temporary copy", needed)?;

    let scratch = Arc::new(volumes.scratch().map_err(EngineError::failed)?);
    let drafted = if source.is_file() {
        transfer::copy_file(&source, scratch.path(), false, cancelled)
            .map(|()| Draft::File(scratch))
    } else if source == Path::new(name) && !source.exists() {
        Ok(Draft::Missing(scratch))
    } else {
        transfer::copy_baseline(&source, scratch.path(), cancelled)
            .map(|baseline| Draft::Directory(scratch, baseline))
    };
    drafted.map_err(EngineError::failed)
}

fn complete(
    volumes: &Volumes,
    name: &str,
    draft: &Draft,
    cancelled: &CancellationToken,
) -> Result<FixedCopy, EngineError> {
    let source = || volumes.readable(name).map_err(EngineError::failed);
    match draft {
        Draft::Image => volumes
            .capture(name)
            .map(FixedCopy::Snapshot)
            .map_err(EngineError::failed),
        Draft::Directory(to, baseline) => {
            transfer::copy_changes(&source()?, to.path(), baseline, cancelled)
                .map(|()| FixedCopy::Directory(to.clone()))
                .map_err(EngineError::failed)
        }
        Draft::File(to) => transfer::copy_file(&source()?, to.path(), true, cancelled)
            .map(|()| FixedCopy::File(to.clone()))
            .map_err(EngineError::failed),
        Draft::Missing(to) => Ok(FixedCopy::Directory(to.clone())),
    }
}
