//! The files of the audit log: one JSON object per line.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File},
    io::{self, BufRead, BufReader, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

use crate::wire::AuditEntry;

/// A file and its size limit. When it reaches the limit, it replaces the previous generation, `NAME.1`.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogFile {
    name: &'static str,
    limit: u64,
}

impl LogFile {
    pub(super) const ACTIONS: Self = Self {
        name: "actions.log",
        limit: 16 << 20,
    };
    /// Denials have their own file, so that a client without access cannot displace the record of changes.
    pub(super) const DENIALS: Self = Self {
        name: "denials.log",
        limit: 4 << 20,
    };

    /// Returns the previous and the current generation.
    fn paths(self, directory: &Path) -> [PathBuf; 2] {
        [format!("{}.1", self.name), self.name.to_owned()].map(|name| directory.join(name))
    }
}

/// The audit log of one node. Its methods block.
#[derive(Debug)]
pub(crate) struct AuditLog {
    directory: PathBuf,
    /// Whether the last write failed. The lock also orders writes and rotations.
    is_failing: Mutex<bool>,
}

impl AuditLog {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            is_failing: Mutex::new(false),
        }
    }

    /// Appends `entry`, and returns whether that succeeded. The first of a series of failures is logged.
    pub(super) fn append(&self, file: LogFile, entry: &AuditEntry) -> bool {
        let mut is_failing = self.is_failing.lock();
        let result = self.write(file, entry);
        if let Err(error) = &result
            && !*is_failing
        {
            let directory = self.directory.display();
            tracing::error!(%directory, %error, "failed to write the audit log; tokens cannot make changes until it is writable");
        }
        *is_failing = result.is_err();
        result.is_ok()
    }

    /// The file is opened for each entry, so that other programs can move or delete it.
    fn write(&self, file: LogFile, entry: &AuditEntry) -> io::Result<()> {
        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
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
        opened.write_all(&line).inspect_err(|_| {
            // A partial line would corrupt the next one. If this fails too, readers skip both.
            let _ = opened.set_len(length);
        })
    }

    /// Returns the newest `count` entries that are `wanted`, oldest first. The last line of a request replaces its first.
    pub(super) fn read(
        &self,
        count: usize,
        wanted: &dyn Fn(&AuditEntry) -> bool,
    ) -> io::Result<Vec<AuditEntry>> {
        // Open all files under the lock, so that a rotation cannot hide one.
        let lock = self.is_failing.lock();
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

    #[test]
    fn the_newest_requests_of_both_files_are_read_once_and_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let log = AuditLog::new(directory.path().join("audit"));
        assert!(log.read(9, &|_| true).unwrap().is_empty());
        for (file, time, status) in [
            (LogFile::ACTIONS, 1, 200),
            (LogFile::ACTIONS, 2, 0),
            (LogFile::DENIALS, 3, 401),
            (LogFile::ACTIONS, 4, 0),
            (LogFile::ACTIONS, 2, 201),
        ] {
            assert!(log.append(file, &entry(time, status)));
        }
        let newest = [entry(2, 201), entry(3, 401), entry(4, 0)];
        assert_eq!(log.read(3, &|_| true).unwrap(), newest);
        assert_eq!(log.read(3, &|e| e.status == 200).unwrap(), [entry(1, 200)]);
    }

    #[test]
    fn a_flood_of_denials_is_bounded_and_displaces_no_action() {
        let directory = tempfile::tempdir().unwrap();
        let log = AuditLog::new(directory.path().to_owned());
        let small = LogFile {
            limit: 1,
            ..LogFile::DENIALS
        };
        assert!(log.append(LogFile::ACTIONS, &entry(1, 200)));
        assert!((2..10).all(|time| log.append(small, &entry(time, 401))));
        let kept = [entry(1, 200), entry(8, 401), entry(9, 401)];
        assert_eq!(log.read(99, &|_| true).unwrap(), kept);
    }
}
