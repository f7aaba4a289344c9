//! The files of the audit log: one JSON object per line.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, BufRead, BufReader, Write},
    mem,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use crate::wire::AuditEntry;

/// The time that an entry waits in the queue for others to share its write.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// The length of the queue at which requests start to wait for the disk.
const MAX_QUEUED: usize = 1024;

/// A file and its size limit. When it reaches the limit, it replaces the previous generation, `NAME.1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server) struct LogFile {
    name: &'static str,
    limit: u64,
}

impl LogFile {
    pub(in crate::server) const ACTIONS: Self = Self {
        name: "actions.log",
        limit: 16 << 20,
    };
    /// Denials have their own file, so that a client without access cannot displace the record of changes.
    pub(in crate::server) const DENIALS: Self = Self {
        name: "denials.log",
        limit: 4 << 20,
    };

    /// Returns the previous and the current generation.
    fn paths(self, directory: &Path) -> [PathBuf; 2] {
        [format!("{}.1", self.name), self.name.to_owned()].map(|name| directory.join(name))
    }
}

/// The audit log of one node.
#[derive(Debug)]
pub(crate) struct AuditLog {
    directory: PathBuf,
    /// Whether the last write failed. The lock also orders writes and rotations.
    is_failing: Mutex<bool>,
    queue: Mutex<Vec<(LogFile, AuditEntry)>>,
}

impl AuditLog {
    pub(in crate::server) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            is_failing: Mutex::new(false),
            queue: Mutex::default(),
        }
    }

    /// Appends `entry`, and returns whether that succeeded.
    pub(in crate::server) async fn append(
        self: Arc<Self>,
        file: LogFile,
        entry: AuditEntry,
    ) -> bool {
        let append = move || self.write_or_log(&mut self.is_failing.lock(), file, &[entry]);
        spawn_blocking(append).await.unwrap_or(false)
    }

    /// Queues `entry` for the next batch. This waits only if the queue is full.
    pub(in crate::server) async fn enqueue(self: Arc<Self>, file: LogFile, entry: AuditEntry) {
        let queued = {
            let mut queue = self.queue.lock();
            queue.push((file, entry));
            queue.len()
        };
        if queued == 1 {
            // Unlike a timer, a blocking task is completed when the daemon stops.
            spawn_blocking(move || {
                thread::sleep(BATCH_DELAY);
                self.flush(&mut self.is_failing.lock());
            });
        } else if queued >= MAX_QUEUED {
            // `flush` logs its own errors.
            let _ = spawn_blocking(move || self.flush(&mut self.is_failing.lock())).await;
        }
    }

    fn flush(&self, is_failing: &mut bool) {
        let queue = mem::take(&mut *self.queue.lock());
        let mut batches = BTreeMap::<LogFile, Vec<AuditEntry>>::new();
        for (file, entry) in queue {
            batches.entry(file).or_default().push(entry);
        }
        for (file, entries) in batches {
            self.write_or_log(is_failing, file, &entries);
        }
    }

    /// Returns whether the write succeeded. The first of a series of failures is logged.
    fn write_or_log(&self, is_failing: &mut bool, file: LogFile, entries: &[AuditEntry]) -> bool {
        let result = self.write(file, entries);
        if let Err(error) = &result
            && !*is_failing
        {
            let directory = self.directory.display();
            tracing::error!(%directory, %error, "failed to write the audit log; tokens cannot make changes until it is writable");
        }
        *is_failing = result.is_err();
        result.is_ok()
    }

    /// The file is opened for each write, so that other programs can move or delete it.
    fn write(&self, file: LogFile, entries: &[AuditEntry]) -> io::Result<()> {
        let mut lines = Vec::new();
        for entry in entries {
            serde_json::to_writer(&mut lines, entry)?;
            lines.push(b'\n');
        }
        let [previous, current] = file.paths(&self.directory);
        let mut length = fs::metadata(&current).map_or(0, |data| data.len());
        if length >= file.limit {
            fs::rename(&current, previous)?;
            length = 0;
        } else if length == 0 {
            let mut builder = DirBuilder::new();
            builder
                .recursive(true)
                .mode(0o700)
                .create(&self.directory)?;
        }
        let mut options = File::options();
        let mut opened = options
            .append(true)
            .create(true)
            .mode(0o600)
            .open(current)?;
        opened.write_all(&lines).inspect_err(|_| {
            // A partial line would corrupt the next one. If this fails too, readers skip both.
            let _ = opened.set_len(length);
        })
    }

    /// Returns the newest `count` entries that are `wanted`, oldest first. The last line of a request replaces its first. This blocks.
    pub(in crate::server) fn read(
        &self,
        count: usize,
        wanted: &dyn Fn(&AuditEntry) -> bool,
    ) -> io::Result<Vec<AuditEntry>> {
        // Open all files under the lock, so that a rotation cannot hide one.
        let mut lock = self.is_failing.lock();
        self.flush(&mut lock);
        let mut files = Vec::new();
        for file in [LogFile::ACTIONS, LogFile::DENIALS] {
            for path in file.paths(&self.directory) {
                match File::open(path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    opened => files.push(opened?),
                }
            }
        }
        drop(lock);
        let mut entries = BTreeMap::new();
        for line in files
            .into_iter()
            .flat_map(|file| BufReader::new(file).split(b'\n'))
        {
            // A power failure can leave an incomplete line.
            if let Ok(entry) = serde_json::from_slice::<AuditEntry>(&line?)
                && wanted(&entry)
            {
                entries.insert((entry.time, entry.id.clone()), entry);
                if entries.len() > count {
                    entries.pop_first();
                }
            }
        }
        Ok(entries.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use shoal_types::Timestamp;

    use super::*;

    fn entry(time: i64, status: u16) -> AuditEntry {
        AuditEntry {
            id: time.to_string(),
            time: Timestamp(time).into(),
            object: "a\nb".to_owned(),
            status,
            ..AuditEntry::default()
        }
    }

    #[tokio::test]
    async fn the_audit_log_lists_allowed_and_denied_requests_in_time_order() {
        let directory = tempfile::tempdir().unwrap();
        let log = Arc::new(AuditLog::new(directory.path().join("audit")));
        assert!(log.read(9, &|_| true).unwrap().is_empty());
        for (file, time, status) in [
            (LogFile::ACTIONS, 1, 200),
            (LogFile::ACTIONS, 2, 0),
            (LogFile::DENIALS, 3, 401),
            (LogFile::ACTIONS, 4, 0),
            (LogFile::ACTIONS, 2, 201),
        ] {
            log.clone().enqueue(file, entry(time, status)).await;
        }
        let newest = [entry(2, 201), entry(3, 401), entry(4, 0)];
        assert_eq!(log.read(3, &|_| true).unwrap(), newest);
        assert_eq!(log.read(3, &|e| e.status == 200).unwrap(), [entry(1, 200)]);
    }

    #[test]
    fn requests_wait_when_the_audit_log_queue_is_full() {
        let directory = tempfile::tempdir().unwrap();
        let log = Arc::new(AuditLog::new(directory.path().to_owned()));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let _context = runtime.enter();
        let stalled_disk = log.is_failing.lock();
        let enqueue = |time| log.clone().enqueue(LogFile::ACTIONS, entry(time, 200));
        let answered = (1..2000).map_while(|time| enqueue(time).now_or_never());
        assert_eq!(answered.count(), MAX_QUEUED - 1);
        drop(stalled_disk);
        assert_eq!(log.read(2000, &|_| true).unwrap().len(), MAX_QUEUED);
    }

    #[tokio::test]
    async fn the_audit_log_keeps_successful_requests_during_a_flood_of_denials() {
        let directory = tempfile::tempdir().unwrap();
        let log = Arc::new(AuditLog::new(directory.path().to_owned()));
        let small = LogFile {
            limit: 1,
            ..LogFile::DENIALS
        };
        assert!(log.clone().append(LogFile::ACTIONS, entry(1, 200)).await);
        for time in 2..10 {
            assert!(log.clone().append(small, entry(time, 401)).await);
        }
        let kept = [entry(1, 200), entry(8, 401), entry(9, 401)];
        assert_eq!(log.read(99, &|_| true).unwrap(), kept);
    }
}
