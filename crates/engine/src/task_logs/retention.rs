//! Decides which kept logs to delete or shorten.
//!
//! Stacks get equal shares of the node's limits, and services of their stack's. What one does not
//! use goes to the others, so only the largest users lose anything.

use std::{collections::BTreeMap, time::Duration};

use shoal_image::DiskSpace;
use shoal_types::Timestamp;

use super::name::{LogName, Outcome};

pub(super) const MAX_FILES: u64 = 20_000;
const MIN_FILES: u64 = 500;
/// Between those numbers, a node keeps one file for this many bytes of its size limit.
const BYTES_PER_FILE: u64 = 200 << 10;
pub(super) const MAX_FILES_PER_SERVICE: u64 = 2_000;
/// A task that fails sooner than this repeats a failure of its predecessor.
const SHORT_RUN: Duration = Duration::from_mins(10);

/// The daemon's settings for the logs of tasks. `None` selects the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogLimits {
    /// How long a kept log stays after its last line.
    pub age: Option<Duration>,
    /// The total size of the kept logs.
    pub size: Option<u64>,
    /// The disk space that logs leave free.
    pub reserve: Option<u64>,
}

impl LogLimits {
    pub(super) fn max_age(self) -> Duration {
        self.age.unwrap_or(Duration::from_hours(30 * 24))
    }

    pub(crate) fn reserve_of(self, disk: DiskSpace) -> u64 {
        self.reserve
            .unwrap_or_else(|| (disk.total / 10).min(1 << 30))
    }

    /// Returns the number of files that kept logs may have.
    pub(super) fn max_files(self, disk: DiskSpace) -> u64 {
        let bytes = self.size.unwrap_or(0).max(disk.total / 10);
        let files = (bytes / BYTES_PER_FILE).clamp(MIN_FILES, MAX_FILES);
        if disk.inodes == 0 {
            files
        } else {
            files.min(disk.inodes / 10)
        }
    }

    /// Returns the bytes that kept logs may have, if they now have `used`.
    pub(super) fn budget(self, disk: DiskSpace, used: u64) -> u64 {
        let limit = self.size.unwrap_or_else(|| (disk.total / 10).min(4 << 30));
        // They give way before running tasks reach the reserve. A part always stays, so that a
        // service that fills the disk does not erase the history of the others.
        let margin = self.reserve_of(disk).saturating_mul(2);
        let room = (used + disk.free).saturating_sub(margin);
        room.max(limit.min(disk.total / 10) / 8).min(limit)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Kept {
    pub(super) name: LogName,
    pub(super) written_at: Timestamp,
    pub(super) bytes: u64,
    pub(super) files: u64,
}

#[derive(Debug, Clone, Copy)]
struct Quota {
    bytes: u64,
    files: u64,
}

/// Returns the logs to shorten, each with the number of its newest bytes that stay.
pub(super) fn plan(logs: &[Kept], oldest: Timestamp, bytes: u64, files: u64) -> Vec<(&Kept, u64)> {
    let (expired, logs): (Vec<&Kept>, Vec<&Kept>) =
        logs.iter().partition(|log| log.written_at < oldest);
    let mut cuts: Vec<_> = expired.into_iter().map(|log| (log, 0)).collect();

    for (stack, quota) in divide(logs, Quota { bytes, files }, |name| &name.stack) {
        for (service, quota) in divide(stack, quota, |name| &name.service) {
            let mut used = usage(&service);
            for log in eviction_order(service) {
                let excess = used.bytes.saturating_sub(quota.bytes);
                if used.files <= quota.files.clamp(1, MAX_FILES_PER_SERVICE)
                    && excess < log.bytes.max(1)
                {
                    cuts.extend((excess > 0).then(|| (log, log.bytes - excess)));
                    break;
                }
                cuts.push((log, 0));
                used.bytes -= log.bytes;
                used.files -= log.files;
            }
        }
    }
    cuts
}

fn usage(logs: &[&Kept]) -> Quota {
    Quota {
        bytes: logs.iter().map(|log| log.bytes).sum(),
        files: logs.iter().map(|log| log.files).sum(),
    }
}

/// Groups logs by `key`, and returns each group with its part of `total`.
fn divide(
    logs: Vec<&Kept>,
    total: Quota,
    key: fn(&LogName) -> &String,
) -> Vec<(Vec<&Kept>, Quota)> {
    let mut groups = BTreeMap::<&String, Vec<&Kept>>::new();
    for log in logs {
        groups.entry(key(&log.name)).or_default().push(log);
    }

    let used = groups.values().map(|group| usage(group));
    let (bytes, files) = used.map(|used| (used.bytes, used.files)).unzip();
    let quota = Quota {
        bytes: ceiling(bytes, total.bytes),
        files: ceiling(files, total.files),
    };
    groups.into_values().map(|group| (group, quota)).collect()
}

/// Returns the highest limit for each demand under which their sum fits into `total`.
fn ceiling(mut demands: Vec<u64>, total: u64) -> u64 {
    demands.sort_unstable();
    let mut left = total;
    for (index, demand) in demands.iter().enumerate() {
        let share = left / (demands.len() - index) as u64;
        if *demand > share {
            return share;
        }
        left -= demand;
    }
    total
}

/// Orders a service's logs by age, with the repetitions of a crash loop first. The loop thus evicts
/// neither its first failure nor what preceded it.
fn eviction_order(mut logs: Vec<&Kept>) -> Vec<&Kept> {
    logs.sort_by_key(|log| log.written_at);
    let newest = logs.pop();

    let mut previous = BTreeMap::new();
    let (mut repeated, rest): (Vec<&Kept>, Vec<&Kept>) = logs.into_iter().partition(|log| {
        let run = (log.name.spec_version, log.name.outcome);
        previous.insert(log.name.replica, run) == Some(run)
            && log.name.outcome == Outcome::Failed
            && log.written_at.since(log.name.created_at) < SHORT_RUN
    });
    repeated.extend(rest.into_iter().chain(newest));
    repeated
}
