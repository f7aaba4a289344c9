//! The cgroup for programs that must not disturb the containers, such as a backup.

use std::fs;
use std::path::PathBuf;

use super::error::{CgroupError, failed};
use super::host::CgroupHost;
use crate::plan::Limits;

/// The group is a sibling of the containers' groups, so that its weights compare with theirs.
pub(super) const NAME: &str = "shoal-background";

impl CgroupHost {
    /// Creates the group with low CPU and IO weights, and returns its directories.
    pub(crate) fn background(&self, memory: u64) -> Result<Vec<PathBuf>, CgroupError> {
        let mut group = self.of(NAME);
        let is_limited = |name: &str| matches!(name, "memory" | "cpu");
        group
            .v1
            .retain(|(names, _)| names.split(',').any(is_limited));
        for path in group.paths() {
            fs::create_dir_all(path).map_err(failed("create", path))?;
        }

        let limits = Limits {
            memory: i64::try_from(memory).ok(),
            cpu_shares: Some(256),
            blkio_weight: Some(12),
            ..Limits::default()
        };
        self.write(&group, &limits)?;
        Ok(group.paths().cloned().collect())
    }
}
