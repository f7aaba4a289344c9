//! Applies the retention limits to the kept logs.

use std::{
    fs::{File, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

use rustix::fs::{FallocateFlags, fallocate};
use shoal_image::DiskSpace;
use shoal_types::Timestamp;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{
    retention::{Kept, LogLimits, plan},
    store::{TaskLogs, files_of, remove_files},
};
use crate::{clock, engine::Engine, spawn::blocking};

const MIN_INTERVAL: Duration = Duration::from_secs(2);
const MAX_INTERVAL: Duration = Duration::from_mins(1);
const BLOCK: u64 = 4096;

impl Engine {
    pub(crate) async fn prune_logs_forever(self) {
        loop {
            sleep(MIN_INTERVAL).await;

            let (engine, limits) = (self.clone(), self.defaults().logs);
            let pruned = blocking(move || {
                let disk = engine.images().disk_space()?;
                engine.task_logs().prune(limits, disk, clock::now())
            });
            if let Err(error) = pruned.await {
                warn!(%error, "failed to delete old task logs");
            }

            let has_grown = self.task_logs().has_grown.notified();
            let _ = timeout(limits.max_age().min(MAX_INTERVAL), has_grown).await;
        }
    }
}

impl TaskLogs {
    pub(super) fn prune(
        &self,
        limits: LogLimits,
        disk: DiskSpace,
        now: Timestamp,
    ) -> io::Result<()> {
        let mut names = self.read_index()?;
        {
            // A sweep deletes containers without a call to `keep`.
            let mut live = self.live.lock();
            live.retain(|_, entry| entry.is_assigned || entry.path.exists());
            // A container that still exists shares its files with the kept log.
            names.retain(|name| {
                live.get(&name.task)
                    .is_none_or(|entry| !entry.path.exists())
            });
        }

        let measured = names.into_iter().filter_map(|name| {
            let files = files_of(&self.dir.join(name.file_name()));
            let (_, newest) = files.first()?;
            let nanos = u32::try_from(newest.mtime_nsec()).unwrap_or(0);
            Some(Kept {
                name,
                written_at: Timestamp::from_unix(newest.mtime(), nanos),
                bytes: files.iter().map(|(_, file)| size(file)).sum(),
                files: files.len() as u64,
            })
        });
        let logs: Vec<Kept> = measured.collect();

        let budget = limits.budget(disk, logs.iter().map(|log| log.bytes).sum());
        let mut result = Ok(());
        for (log, bytes) in plan(
            &logs,
            now.before(limits.max_age()),
            budget,
            limits.max_files(disk),
        ) {
            let shortened = shorten(&self.dir.join(log.name.file_name()), bytes);
            result = result.and(shortened);
        }

        self.read_times().and(result)
    }
}

/// Counts neither the hole of a shortened file nor blocks that were allocated in advance.
pub(super) fn size(file: &Metadata) -> u64 {
    (file.blocks() * 512).min(file.len().next_multiple_of(BLOCK))
}

/// Deletes all except the newest `bytes` of a log.
fn shorten(log: &Path, mut bytes: u64) -> io::Result<()> {
    let files = files_of(log);
    for (index, (path, file)) in files.iter().enumerate() {
        if bytes == 0 || size(file) > bytes {
            let stays = bytes >= BLOCK && punch(path, file, bytes).is_ok();
            return remove_files(&files[index + usize::from(stays)..]);
        }
        bytes -= size(file);
    }
    Ok(())
}

/// Frees the start of a file. Unlike a copy of its end, this needs no space.
fn punch(path: &Path, before: &Metadata, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let hole = (before.len().next_multiple_of(BLOCK) - bytes).next_multiple_of(BLOCK);
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(&file, flags, 0, hole)?;
    file.set_modified(before.modified()?)
}
