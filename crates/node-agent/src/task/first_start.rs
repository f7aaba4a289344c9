//! Watches a task of a project while it fills an empty volume.
//!
//! The entrypoints of databases initialize only an empty directory. After an interruption they start
//! on partial data, and look healthy. A task that is still writing is therefore not stopped as
//! unhealthy, and a marker beside the volume's data records a first start that has not finished.
//! The leader decides whether the service is a database, for which that marker matters.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use shoal_engine::{
    blueprint::{MountPoint, MountSource},
    on_disk, sockets,
    volumes::Volumes,
};
use shoal_fs::Durability;
use shoal_types::{TaskId, behavior::Behavior, object::Task};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

/// Has the task's ID, the volume's epoch, which a restore changes, and the name of the service.
const MARKER: &str = "first-start";

/// The first start is over after this long without a write. A server that listens has usually
/// finished, so a wrong health check is reported sooner.
const IDLE: Duration = Duration::from_mins(2);
const IDLE_WHILE_LISTENING: Duration = Duration::from_secs(15);

/// Some servers never stop writing.
const LIMIT: Duration = Duration::from_hours(1);

const INTERVAL: Duration = Duration::from_millis(500);
const MAX_ENTRIES: usize = 5000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Empty,
    Writing,
    Over,
}

/// The marked volumes of one task.
pub(crate) struct FirstStart {
    directories: Arc<[PathBuf]>,
    watcher: Option<(watch::Receiver<Progress>, AbortOnDropHandle<()>)>,
}

impl FirstStart {
    /// Finds the volumes that `task` has marked. With `is_starting`, first marks the empty ones.
    pub(crate) fn find<'a>(
        volumes: &Volumes,
        task: &Task,
        names: impl Iterator<Item = &'a String>,
        is_starting: bool,
    ) -> Self {
        let is_server = task.extensions.compose
            && task.desired == shoal_types::Desired::Running
            && task.spec.extensions.one_off.is_none();
        let marked = names.filter(|_| is_server).filter(|name| {
            on_disk(|| {
                if is_starting {
                    mark(volumes, name, task);
                }
                owner(volumes, name, task) == Some(task.id)
            })
        });
        Self {
            directories: marked.map(|name| volumes.mountpoint(name)).collect(),
            watcher: None,
        }
    }

    /// Follows the running container whose first process is `pid`. Readiness alone does not end the
    /// first start, because a plain `pg_isready` already passes during the import.
    pub(crate) fn watch(&mut self, pid: u32, is_ready: bool) {
        if is_ready
            && self
                .watcher
                .as_ref()
                .is_some_and(|(receiver, _)| *receiver.borrow() == Progress::Over)
        {
            self.watcher = None;
            for directory in std::mem::take(&mut self.directories).iter() {
                on_disk(|| unmark(directory));
            }
        } else if self.watcher.is_none() && !self.directories.is_empty() {
            let (sender, receiver) = watch::channel(Progress::Writing);
            let task = tokio::spawn(follow(pid, self.directories.clone(), sender));
            self.watcher = Some((receiver, AbortOnDropHandle::new(task)));
        }
    }

    /// Returns whether the task is filling a volume.
    pub(crate) fn is_writing(&self) -> bool {
        match self
            .watcher
            .as_ref()
            .map(|(progress, _)| *progress.borrow())
        {
            Some(Progress::Writing) => true,
            // The first write may have followed the last scan.
            Some(Progress::Empty) => on_disk(|| {
                self.directories
                    .iter()
                    .any(|directory| newest_write(directory).is_some())
            }),
            Some(Progress::Over) | None => false,
        }
    }

    /// Resolves when the progress changes. It is cancel-safe.
    pub(crate) async fn changed(own: Option<&mut Self>) {
        if let Some((receiver, _)) = own.and_then(|own| own.watcher.as_mut())
            && receiver.changed().await.is_ok()
        {
            return;
        }
        std::future::pending::<()>().await;
    }

    /// Leaves the markers only if the task has ended in the middle of its work.
    pub(crate) fn end(self, has_completed: bool) {
        for directory in self.directories.iter() {
            on_disk(|| {
                if has_completed || newest_write(directory).is_none() {
                    unmark(directory);
                }
            });
        }
    }
}

async fn follow(pid: u32, directories: Arc<[PathBuf]>, progress: watch::Sender<Progress>) {
    let (began, mut last) = (Instant::now(), (None, Instant::now()));
    loop {
        // While it imports, a database listens only on a Unix socket or on the loopback interface.
        let is_listening = sockets::listening(pid)
            .await
            .iter()
            .any(|addr| !addr.ip().is_loopback());
        let idle = if is_listening {
            IDLE_WHILE_LISTENING
        } else {
            IDLE
        };
        let is_over = began.elapsed() >= LIMIT || last.1.elapsed() >= idle;

        let directories = directories.clone();
        let scan = spawn_blocking(move || {
            directories
                .iter()
                .filter(|_| is_listening)
                .for_each(|directory| unmark(directory));
            directories
                .iter()
                .filter_map(|directory| newest_write(directory))
                .max()
        });
        let newest = scan.await.unwrap_or_default();
        if newest != last.0 {
            last = (newest, Instant::now());
        }

        let now = match newest {
            _ if is_over => Progress::Over,
            Some(_) => Progress::Writing,
            None => Progress::Empty,
        };
        progress.send_if_modified(|before| std::mem::replace(before, now) != now);
        if is_over {
            return;
        }
        sleep((began.elapsed() / 30).clamp(INTERVAL, 10 * INTERVAL)).await;
    }
}

/// Returns the time of the last change of a file below `top`, or `None` if there is no file.
fn newest_write(top: &Path) -> Option<SystemTime> {
    let (mut pending, mut newest, mut budget) = (
        std::collections::VecDeque::from([top.to_owned()]),
        None,
        MAX_ENTRIES,
    );
    while let Some(directory) = pending.pop_front().filter(|_| budget > 0) {
        for entry in fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .take(budget)
        {
            budget -= 1;
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => pending.push_back(entry.path()),
                Ok(metadata) => newest = newest.max(metadata.modified().ok()),
                Err(_) => {}
            }
        }
    }
    newest
}

fn mark(volumes: &Volumes, name: &str, task: &Task) {
    let (directory, Ok(volume)) = (volumes.mountpoint(name), volumes.get(name)) else {
        return;
    };
    if volume.is_empty() {
        let text = format!("{} {} {}", task.id, volume.epoch, task.service_name);
        if let Err(error) = shoal_fs::replace(
            &directory.with_file_name(MARKER),
            text.as_bytes(),
            Durability::Intact,
        ) {
            warn!(volume.name = name, %error, "failed to record the first start on a volume");
        }
    }
}

fn unmark(directory: &Path) {
    // A marker that returned after a power failure would report complete data as partial.
    if fs::remove_file(directory.with_file_name(MARKER)).is_ok()
        && let Some(Ok(parent)) = directory.parent().map(fs::File::open)
    {
        let _ = parent.sync_all();
    }
}

/// Returns the task that has marked the volume, if it belongs to the service of `task`.
fn owner(volumes: &Volumes, name: &str, task: &Task) -> Option<TaskId> {
    let text = fs::read_to_string(volumes.mountpoint(name).with_file_name(MARKER)).ok()?;
    text.strip_suffix(&format!(
        " {} {}",
        volumes.get(name).ok()?.epoch,
        task.service_name
    ))?
    .parse()
    .ok()
}

/// Returns the task that has begun to fill the volume of `mount`. The running `task` itself counts
/// only while it writes.
pub(crate) fn initializer(
    volumes: &Volumes,
    mount: &MountPoint,
    task: &Task,
    seen: &Behavior,
) -> Option<TaskId> {
    let MountSource::Volume(used) = &mount.source else {
        return None;
    };
    let owner = owner(volumes, &used.name, task).filter(|_| !mount.read_only)?;
    if owner == task.id && !seen.ports.is_empty() {
        unmark(&volumes.mountpoint(&used.name));
        return None;
    }

    let idle = newest_write(&volumes.mountpoint(&used.name))?
        .elapsed()
        .unwrap_or_default();
    (owner != task.id || !seen.is_running || idle < IDLE_WHILE_LISTENING).then_some(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_write_after_the_last_scan_counts_at_once() {
        let volume = tempfile::tempdir().unwrap();
        let (_sender, receiver) = watch::channel(Progress::Empty);
        let first_start = FirstStart {
            directories: [volume.path().to_owned()].into(),
            watcher: Some((receiver, AbortOnDropHandle::new(tokio::spawn(async {})))),
        };
        assert!(!first_start.is_writing());

        fs::write(volume.path().join("rows"), "1").unwrap();
        assert!(first_start.is_writing());
    }
}
