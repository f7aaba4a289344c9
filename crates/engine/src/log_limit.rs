//! The limit for logs without `max-size`.
//!
//! The swarm's setting is stored, because standalone containers start after a reboot before any
//! manager answers.

use std::path::PathBuf;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_runtime::LogConfig;
use shoal_types::text::error_chain;
use tracing::warn;

use crate::{Engine, json_file};

/// The number of files that share the limit.
const FILES: u32 = 3;
/// The two full files hold over a week of one 200-byte line per second.
const DEFAULT_BYTES: u64 = 300_000_000;
/// On a small disk, the default is this fraction of it.
const DISK_SHARE: u64 = 20;

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Setting {
    /// 0 selects the default.
    bytes: u64,
    #[serde(default)]
    is_unlimited: bool,
}

impl Setting {
    /// Some file systems report a size of 0.
    fn limit(self, disk_bytes: u64) -> Option<u64> {
        match (self.bytes, disk_bytes) {
            _ if self.is_unlimited => None,
            (0, 0) => Some(DEFAULT_BYTES),
            (0, _) => Some(DEFAULT_BYTES.min(disk_bytes / DISK_SHARE)),
            (bytes, _) => Some(bytes),
        }
    }
}

pub(crate) struct LogLimit {
    path: PathBuf,
    setting: Mutex<Setting>,
}

impl LogLimit {
    /// The next assignments replace a damaged file.
    pub(crate) fn open(path: PathBuf) -> Self {
        let stored: Option<Setting> = json_file::read(&path).unwrap_or_default();
        Self {
            path,
            setting: Mutex::new(stored.unwrap_or_default()),
        }
    }

    fn set(&self, setting: Setting) {
        let before = std::mem::replace(&mut *self.setting.lock(), setting);
        if before != setting
            && let Err(error) = json_file::write_durably(&self.path, &setting)
        {
            warn!(error = error_chain(&error), "failed to store the log limit");
        }
    }

    pub(crate) fn apply(&self, log: &mut LogConfig, disk_bytes: u64) {
        let limit = self.setting.lock().limit(disk_bytes);
        if let (Some(limit), None) = (limit, log.max_size) {
            (log.max_size, log.max_files) = (Some(limit / u64::from(FILES)), FILES);
            log.has_default_limit = true;
        }
    }
}

impl Engine {
    /// Limits the logs of containers that start from now on without `max-size`. 0 selects the
    /// default. A change blocks until it is stored.
    pub fn set_log_limit(&self, bytes: u64, is_unlimited: bool) {
        let setting = Setting {
            bytes,
            is_unlimited,
        };
        self.inner.tools.log_limit.set(setting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_daemon_has_the_limit_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let open = || LogLimit::open(directory.path().join("limit"));
        open().set(Setting {
            bytes: 30,
            is_unlimited: false,
        });

        let mut log = LogConfig::default();
        open().apply(&mut log, 0);
        assert_eq!((log.max_size, log.max_files), (Some(10), 3));
    }

    #[test]
    fn the_default_fits_the_disk_unless_it_is_turned_off() {
        let mut setting: Setting = serde_json::from_str(r#"{"bytes":0}"#).unwrap();
        assert_eq!(setting.limit(1 << 40), Some(DEFAULT_BYTES));
        assert_eq!(setting.limit(0), Some(DEFAULT_BYTES));
        assert_eq!(setting.limit(600_000_000), Some(30_000_000));

        setting.is_unlimited = true;
        assert_eq!(setting.limit(1 << 40), None);
    }
}
