//! Watches a task of a project while it fills an empty volume or host directory.
//!
//! The entrypoints of databases initialize only an empty directory. After an interruption they start
//! on partial data, and look healthy. A task that is still writing is therefore not stopped as
//! unhealthy, and a marker outside the data records a first start that has not finished.
//! The leader decides whether the service is a database, for which that marker matters.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use shoal_engine::{
    blueprint::{MountPoint, MountSource},
    on_disk, sockets,
    volumes::{HostPaths, PROJECT_PART, Volumes},
};
use shoal_fs::Durability;
use shoal_types::{TaskId, anonymous, behavior::Behavior, object::Task};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

/// Has the task's ID, the [`Place::version`] and the name of the service.
const MARKER: &str = "first-start";

/// The first start is over after this long without a write. A server that listens has usually
/// finished, so a wrong health check is reported sooner.
const IDLE: Duration = Duration::from_mins(2);
const IDLE_WHILE_LISTENING: Duration = Duration::from_secs(15);

/// Some servers never stop writing.
const LIMIT: Duration = Duration::from_hours(1);

/// A program that has written nothing by this time is taken for one that initializes nothing.
const FIRST_WRITE: Duration = Duration::from_secs(3);

const INTERVAL: Duration = Duration::from_millis(500);
const MAX_ENTRIES: usize = 5000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Empty,
    Writing,
    Over,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Scan {
    progress: Progress,
    may_initialize: bool,
}

/// A volume or a host directory.
pub(crate) struct Place {
    directory: PathBuf,
    marker: PathBuf,
    /// Changes when the data is replaced: the epoch of a volume, or the inode of a directory.
    version: u64,
    is_empty: bool,
}

impl Place {
    pub(crate) fn of_volume(volumes: &Volumes, name: &str) -> Option<Self> {
        let (directory, volume) = (volumes.mountpoint(name), volumes.get(name).ok()?);
        Some(Self {
            marker: directory.with_file_name(MARKER),
            directory,
            version: volume.epoch,
            is_empty: volume.is_empty(),
        })
    }

    /// Returns the volume, or each of the anonymous volumes that it holds.
    pub(crate) fn all_of_volume(volumes: &Volumes, name: &str) -> Vec<Self> {
        let Some(whole) = Self::of_volume(volumes, name) else {
            return Vec::new();
        };
        if anonymous::generation(name).is_none() {
            return vec![whole];
        }

        let entries = fs::read_dir(&whole.directory)
            .into_iter()
            .flatten()
            .flatten();
        let parts = entries.filter_map(|entry| entry.file_name().into_string().ok());
        // The files of the project are not the task's work.
        let parts = parts.filter(|part| !part.ends_with(PROJECT_PART));
        parts.map(|part| whole.part(&part)).collect()
    }

    fn part(&self, name: &str) -> Self {
        let directory = self.directory.join(name);
        Self {
            marker: self.marker.with_file_name(format!("{MARKER}-{name}")),
            version: self.version,
            is_empty: HostPaths::is_empty(&directory),
            directory,
        }
    }

    pub(crate) fn of_host(volumes: &Volumes, path: &Path) -> Option<Self> {
        let mut marker = volumes.host_paths().file(path).into_os_string();
        marker.push(format!("-{MARKER}"));
        Some(Self {
            directory: path.to_owned(),
            marker: marker.into(),
            version: fs::metadata(path).ok()?.ino(),
            is_empty: HostPaths::is_empty(path),
        })
    }

    fn mark(&self, task: &Task) {
        let text = format!("{} {} {}", task.id, self.version, task.service_name);
        if let Err(error) = shoal_fs::replace(&self.marker, text.as_bytes(), Durability::Intact) {
            warn!(path = %self.directory.display(), %error, "failed to record a first start");
        }
    }

    fn unmark(&self) {
        // A marker that returned after a power failure would report complete data as partial.
        if fs::remove_file(&self.marker).is_ok()
            && let Some(Ok(parent)) = self.marker.parent().map(fs::File::open)
        {
            let _ = parent.sync_all();
        }
    }

    /// Returns the task that has left the marker, if it belongs to the service of `task`.
    fn owner(&self, task: &Task) -> Option<TaskId> {
        let text = fs::read_to_string(&self.marker).ok()?;
        text.strip_suffix(&format!(" {} {}", self.version, task.service_name))?
            .parse()
            .ok()
    }
}

/// The marked places of one task.
pub(crate) struct FirstStart {
    places: Arc<[Place]>,
    watcher: Option<(watch::Receiver<Scan>, AbortOnDropHandle<()>)>,
}

impl FirstStart {
    /// Finds the `places` that `task` has marked. With `is_starting`, first marks the empty ones.
    pub(crate) fn find(
        task: &Task,
        places: impl Iterator<Item = Place>,
        is_starting: bool,
    ) -> Self {
        let is_server = task.extensions.compose
            && task.desired == shoal_types::Desired::Running
            && task.spec.extensions.one_off.is_none();
        let marked = places.filter(|place| {
            if is_starting && place.is_empty {
                place.mark(task);
            }
            place.owner(task) == Some(task.id)
        });
        Self {
            places: if is_server {
                on_disk(|| marked.collect())
            } else {
                Arc::default()
            },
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
                .is_some_and(|(receiver, _)| receiver.borrow().progress == Progress::Over)
        {
            self.watcher = None;
            for place in std::mem::take(&mut self.places).iter() {
                on_disk(|| place.unmark());
            }
        } else if self.watcher.is_none() && !self.places.is_empty() {
            let (sender, receiver) = watch::channel(Scan {
                progress: Progress::Writing,
                may_initialize: true,
            });
            let task = tokio::spawn(follow(pid, self.places.clone(), sender));
            self.watcher = Some((receiver, AbortOnDropHandle::new(task)));
        }
    }

    /// Returns whether the task is filling a volume.
    pub(crate) fn is_writing(&self) -> bool {
        match self
            .watcher
            .as_ref()
            .map(|(scan, _)| scan.borrow().progress)
        {
            Some(Progress::Writing) => true,
            // The first write may have followed the last scan.
            Some(Progress::Empty) => on_disk(|| {
                self.places
                    .iter()
                    .any(|place| newest_write(&place.directory).is_some())
            }),
            Some(Progress::Over) | None => false,
        }
    }

    /// Returns whether an entrypoint may still be preparing its data. Its health check must not run
    /// early then: `pg_isready` would find the temporary server, and a check of RabbitMQ would create
    /// the server's cookie with the wrong owner.
    pub(crate) fn may_initialize(&self) -> bool {
        !self.places.is_empty()
            && self
                .watcher
                .iter()
                .all(|(scan, _)| scan.borrow().may_initialize)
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
        for place in self.places.iter() {
            on_disk(|| {
                if has_completed || newest_write(&place.directory).is_none() {
                    place.unmark();
                }
            });
        }
    }
}

async fn follow(pid: u32, places: Arc<[Place]>, sender: watch::Sender<Scan>) {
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

        let places = places.clone();
        let scan = spawn_blocking(move || {
            places
                .iter()
                .filter(|_| is_listening)
                .for_each(Place::unmark);
            places
                .iter()
                .filter_map(|place| newest_write(&place.directory))
                .max()
        });
        let newest = scan.await.unwrap_or_default();
        if newest != last.0 {
            last = (newest, Instant::now());
        }

        let progress = match newest {
            _ if is_over => Progress::Over,
            Some(_) => Progress::Writing,
            None => Progress::Empty,
        };
        let now = Scan {
            progress,
            may_initialize: !is_listening
                && (progress == Progress::Writing || began.elapsed() < FIRST_WRITE),
        };
        sender.send_if_modified(|before| std::mem::replace(before, now) != now);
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

/// Returns the task that has begun to fill the source of `mount`. The running `task` itself counts
/// only while it writes.
pub(crate) fn initializer(
    volumes: &Volumes,
    mount: &MountPoint,
    task: &Task,
    seen: &Behavior,
) -> Option<TaskId> {
    let place = match (mount.host_path(), &mount.source) {
        _ if mount.read_only => return None,
        (Some(path), _) => Place::of_host(volumes, path)?,
        (None, MountSource::Volume(used)) if anonymous::generation(&used.name).is_some() => {
            Place::of_volume(volumes, &used.name)?.part(used.subpath.split('/').next()?)
        }
        (None, _) => Place::of_volume(volumes, mount.volume_name()?)?,
    };
    let owner = place.owner(task)?;
    if owner == task.id && !seen.ports.is_empty() {
        place.unmark();
        return None;
    }

    let idle = newest_write(&place.directory)?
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
        let (_sender, receiver) = watch::channel(Scan {
            progress: Progress::Empty,
            may_initialize: false,
        });
        let first_start = FirstStart {
            places: [Place {
                directory: volume.path().to_owned(),
                marker: PathBuf::new(),
                version: 0,
                is_empty: true,
            }]
            .into(),
            watcher: Some((receiver, AbortOnDropHandle::new(tokio::spawn(async {})))),
        };
        assert!(!first_start.is_writing());

        fs::write(volume.path().join("rows"), "1").unwrap();
        assert!(first_start.is_writing());
    }
}
