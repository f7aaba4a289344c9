//! Remembers the completed removals of stacks. Restored managers may repeat a request when the name
//! belongs to another stack.

use std::{fs, path::Path, time::SystemTime};

use serde::{Deserialize, Serialize};
use shoal_types::{object::PurgeReport, text::error_chain};
use tracing::warn;

use super::Volumes;
use crate::json_file::{self, RecordError};

/// The directory with one file for each of the newest answers.
const ANSWERS: &str = ".purged";
const MAX_ANSWERS: usize = 32;
/// The file in that directory that has only the keys of earlier requests.
const EARLIER: &str = "earlier";
const MAX_EARLIER: usize = 4096;

#[derive(Default, Serialize, Deserialize)]
struct Earlier {
    keys: Vec<u64>,
}

impl Volumes {
    /// Returns the answer to the request `key`, if this node has completed it.
    pub(crate) fn purge_answer(&self, key: u64) -> Option<PurgeReport> {
        let directory = self.dir.join(ANSWERS);
        if let Ok(Some(report)) = json_file::read(&directory.join(format!("{key:016x}"))) {
            return Some(report);
        }

        let earlier: Earlier = json_file::read(&directory.join(EARLIER)).ok()??;
        earlier.keys.contains(&key).then(PurgeReport::default)
    }

    /// A failure is only logged, because a full disk must not prevent a removal.
    pub(crate) fn store_purge_answer(&self, key: u64, report: &PurgeReport) {
        let directory = self.dir.join(ANSWERS);
        let _ = fs::create_dir_all(&directory);
        let condensed = self.condense_answers(&directory);

        // The removed volumes must not return after a power cut.
        let path = directory.join(format!("{key:016x}"));
        let stored = json_file::sync_parent(&directory)
            .and_then(|()| json_file::write_durably(&path, report));
        if let Err(error) = stored.and(condensed) {
            warn!(
                error = error_chain(&error),
                "failed to record the removal of a stack"
            );
        }
    }

    /// Makes room for one answer. The oldest leave only their keys, and lose their tombstones.
    fn condense_answers(&self, directory: &Path) -> Result<(), RecordError> {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        let mut oldest: Vec<_> = entries
            .filter_map(|entry| {
                let key = u64::from_str_radix(entry.file_name().to_str()?, 16).ok()?;
                Some((written_at(&entry.path())?, key, entry.path()))
            })
            .collect();
        oldest.sort();
        oldest.truncate(oldest.len().saturating_sub(MAX_ANSWERS - 1));
        if oldest.is_empty() {
            return Ok(());
        }

        let list = directory.join(EARLIER);
        let Earlier { mut keys } = json_file::read(&list)?.unwrap_or_default();
        keys.extend(oldest.iter().map(|(_, key, _)| key));
        keys.drain(..keys.len().saturating_sub(MAX_EARLIER));
        json_file::write_durably(&list, &Earlier { keys })?;

        for (answered_at, _, path) in oldest {
            let report: PurgeReport = json_file::read(&path).ok().flatten().unwrap_or_default();
            for tombstone in report.removed.iter().map(|name| self.tombstone(name)) {
                // A later one belongs to another volume of that name.
                if written_at(&tombstone).is_some_and(|at| at <= answered_at) {
                    json_file::remove(&tombstone)?;
                }
            }
            json_file::remove(&path)?;
        }
        Ok(())
    }
}

fn written_at(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::REMOVED;

    #[test]
    fn old_removals_are_remembered_without_a_file_for_each() {
        let dir = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(dir.path().to_owned()).unwrap();
        fs::create_dir_all(volumes.dir.join(REMOVED)).unwrap();
        for key in 0..40 {
            let name = format!("pr-{key}_data");
            fs::write(volumes.tombstone(&name), "1").unwrap();
            let report = PurgeReport {
                removed: [name].into(),
                ..PurgeReport::default()
            };
            volumes.store_purge_answer(key, &report);
        }

        let files = |name| fs::read_dir(volumes.dir.join(name)).unwrap().count();
        assert_eq!(
            [ANSWERS, REMOVED].map(files),
            [MAX_ANSWERS + 1, MAX_ANSWERS]
        );
        assert!((0..40).all(|key| volumes.purge_answer(key).is_some()));
        assert_eq!(volumes.purge_answer(40), None);
    }
}
