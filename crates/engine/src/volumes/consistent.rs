//! Copies volumes as they are at one instant, so that a backup never reads live data.
//!
//! An image gives a snapshot. A directory is copied twice, as in a move: first while its writers
//! run, and then while they are paused.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use shoal_types::{ContainerId, Timestamp};
use tokio_util::sync::CancellationToken;

use super::{Scratch, Volumes, protected::Capture, transfer};
use crate::{
    clock,
    engine::Engine,
    error::EngineError,
    owner::Command,
    spawn::{blocking, to_completion},
    standalone::Status,
};

/// How long a copy waits for a container that a snapshot, an export or a commit has paused.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
const HOLD_RETRY: Duration = Duration::from_millis(100);

/// A volume's data, which no longer changes. Dropping it deletes it, which blocks.
#[derive(Debug)]
pub enum FixedCopy {
    Directory(Arc<Scratch>),
    Snapshot(Capture),
}

impl FixedCopy {
    pub fn path(&self) -> &Path {
        match self {
            Self::Directory(scratch) => scratch.path(),
            Self::Snapshot(capture) => capture.path(),
        }
    }
}

#[derive(Debug)]
pub struct ConsistentCopies {
    /// In the order of the volumes' names.
    pub copies: Vec<FixedCopy>,
    pub at: Timestamp,
    /// How long containers were paused to copy directories.
    pub pause: Duration,
}

type Directories = BTreeMap<String, Arc<Scratch>>;

impl Engine {
    /// Copies the volumes. If the future is dropped, the copy stops and the containers resume.
    pub async fn copy_volumes(&self, names: &[String]) -> Result<ConsistentCopies, EngineError> {
        if names.iter().all(|name| self.volumes().is_image(name)) {
            let captures = self.capture_volumes(names).await?;
            return Ok(ConsistentCopies {
                copies: captures.into_iter().map(FixedCopy::Snapshot).collect(),
                at: clock::now(),
                pause: Duration::ZERO,
            });
        }

        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let (volumes, all, token) = (self.volumes().clone(), names.to_vec(), cancelled.clone());
        let directories = blocking(move || first_pass(&volumes, &all, &token)).await?;

        let (engine, names) = (self.clone(), names.to_vec());
        to_completion(async move {
            // This task keeps the directories, so that a failed copy is deleted after the pause.
            let (volumes, all, copies) =
                (engine.volumes().clone(), names.clone(), directories.clone());
            let pass = move || final_pass(&volumes, &all, &copies, &cancelled);

            let (began, at, mut paused) = (Instant::now(), clock::now(), Vec::new());
            let mut result = engine.copy_paused(&names, &mut paused, pass).await;
            for id in &paused {
                result = engine.resume_writer(*id).await.and(result);
            }
            let pause = if paused.is_empty() {
                Duration::ZERO
            } else {
                began.elapsed()
            };

            blocking(move || drop(directories)).await;
            result.map(|copies| ConsistentCopies { copies, at, pause })
        })
        .await
    }

    /// The caller must resume the containers in `paused`, also after an error.
    async fn copy_paused(
        &self,
        names: &[String],
        paused: &mut Vec<ContainerId>,
        pass: impl FnOnce() -> Result<Vec<FixedCopy>, EngineError> + Send + 'static,
    ) -> Result<Vec<FixedCopy>, EngineError> {
        let conflict = |reason: &str| {
            EngineError::Conflict(format!(
                "a container that writes to the volume {reason}; try again"
            ))
        };
        let (records, began) = (&self.inner.records, Instant::now());

        let writers = loop {
            let (writers, held) = (self.writer_states(names).await?, records.held());
            if !held.iter().any(|id| writers.contains_key(id)) {
                break writers;
            }
            if began.elapsed() > HOLD_TIMEOUT {
                return Err(conflict("is paused for an export or a commit"));
            }
            tokio::time::sleep(HOLD_RETRY).await;
        };

        for (id, status) in &writers {
            if *status == Status::Running {
                // The record makes the next daemon resume the container after a crash.
                if !records.hold(id).map_err(EngineError::failed)? {
                    return Err(conflict("is paused for a snapshot, an export or a commit"));
                }
                paused.push(*id);
                self.execute(*id, Command::Pause).await?;
            }
        }

        let copies = blocking(pass).await?;

        let after = self.writer_states(names).await?;
        let mut stood_still = after.keys().eq(writers.keys());
        for id in writers.keys() {
            let state = self.runtime().state(id.as_str()).await;
            stood_still &= state
                .map_err(EngineError::failed)?
                .is_some_and(|state| state.paused);
        }
        if !stood_still {
            return Err(conflict("was started, resumed or stopped during the copy"));
        }
        Ok(copies)
    }

    async fn writer_states(
        &self,
        names: &[String],
    ) -> Result<BTreeMap<ContainerId, Status>, EngineError> {
        let writers = self.writers_of_any(names).await?;
        Ok(writers.iter().map(|w| (w.id(), w.status())).collect())
    }
}

fn first_pass(
    volumes: &Arc<Volumes>,
    names: &[String],
    cancelled: &CancellationToken,
) -> Result<Directories, EngineError> {
    let plain = || names.iter().filter(|name| !volumes.is_image(name));

    // Measuring fails if a file disappears meanwhile. The copy itself also stops on a full disk.
    let sizes = plain().filter_map(|name| volumes.size(name).ok());
    let needed = sizes.fold(0, u64::saturating_add);
    if let Some(spare) = volumes.spare_bytes().filter(|spare| *spare < needed) {
        return Err(EngineError::Failed(format!(
            "the temporary copy needs {} MiB, but the node's disk has only {} MiB to spare; free some space",
            needed.div_ceil(1 << 20),
            spare >> 20
        )));
    }

    let mut directories = Directories::new();
    for name in plain() {
        let scratch = volumes.scratch().map_err(EngineError::failed)?;
        let copied = transfer::copy(&volumes.mountpoint(name), scratch.path(), false, cancelled);
        copied.map_err(EngineError::failed)?;
        directories.insert(name.clone(), Arc::new(scratch));
    }
    Ok(directories)
}

fn final_pass(
    volumes: &Volumes,
    names: &[String],
    directories: &Directories,
    cancelled: &CancellationToken,
) -> Result<Vec<FixedCopy>, EngineError> {
    let stamp = || {
        let roots = directories.keys().map(|name| volumes.mountpoint(name));
        change_stamp(roots.collect()).map_err(|error| {
            EngineError::Failed(format!("failed to list the volume's files: {error}"))
        })
    };
    let before = stamp()?;

    let mut copies = Vec::new();
    for name in names {
        copies.push(if let Some(scratch) = directories.get(name) {
            let copied = transfer::copy(&volumes.mountpoint(name), scratch.path(), true, cancelled);
            copied.map_err(EngineError::failed)?;
            FixedCopy::Directory(scratch.clone())
        } else {
            FixedCopy::Snapshot(volumes.capture(name).map_err(EngineError::failed)?)
        });
    }

    // A short job can start and end during the pass, and the host's processes are never paused.
    if stamp()? != before {
        let text = "a new container or a process of the host changed the volume during the copy; try again";
        return Err(EngineError::Conflict(text.to_owned()));
    }
    Ok(copies)
}

/// Returns a number that changes if a file below the directories is written, created or removed.
fn change_stamp(mut pending: Vec<PathBuf>) -> io::Result<i64> {
    let mut stamp = 0_i64;
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
        if metadata.is_dir() || metadata.is_file() {
            let parts = [
                metadata.ctime() << 30,
                metadata.ctime_nsec(),
                metadata.len().cast_signed(),
            ];
            stamp = parts.into_iter().fold(stamp, i64::wrapping_add);
        }
    }
    Ok(stamp)
}
