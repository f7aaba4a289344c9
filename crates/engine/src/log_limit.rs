//! The swarm's limit for logs without `max-size`.
//!
//! It is stored, because standalone containers start after a reboot before any manager answers.

use std::{
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use serde::{Deserialize, Serialize};
use shoal_runtime::LogConfig;
use shoal_types::text::error_chain;
use tracing::warn;

use crate::{Engine, json_file};

/// The number of files that share the limit.
const FILES: u32 = 3;

#[derive(Serialize, Deserialize)]
struct Stored {
    bytes: u64,
}

pub(crate) struct LogLimit {
    path: PathBuf,
    /// 0 if there is no limit.
    bytes: AtomicU64,
}

impl LogLimit {
    /// The next assignments replace a damaged file.
    pub(crate) fn open(path: PathBuf) -> Self {
        let stored: Option<Stored> = json_file::read(&path).unwrap_or_default();
        Self {
            path,
            bytes: stored.map_or(0, |stored| stored.bytes).into(),
        }
    }

    fn set(&self, bytes: u64) {
        if self.bytes.swap(bytes, Ordering::Relaxed) != bytes
            && let Err(error) = json_file::write_durably(&self.path, &Stored { bytes })
        {
            warn!(error = error_chain(&error), "failed to store the log limit");
        }
    }

    pub(crate) fn apply(&self, log: &mut LogConfig) {
        let limit = self.bytes.load(Ordering::Relaxed);
        if limit > 0 && log.max_size.is_none() {
            (log.max_size, log.max_files) = (Some(limit / u64::from(FILES)), FILES);
        }
    }
}

impl Engine {
    /// Limits the logs of containers that start from now on without `max-size`. 0 removes the limit.
    /// A change blocks until it is stored.
    pub fn set_log_limit(&self, bytes: u64) {
        self.inner.tools.log_limit.set(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_daemon_has_the_limit_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let open = || LogLimit::open(directory.path().join("limit"));
        open().set(30);

        let mut log = LogConfig::default();
        open().apply(&mut log);
        assert_eq!((log.max_size, log.max_files), (Some(10), 3));
    }
}
