//! The configuration of a store.

use std::{path::PathBuf, time::Duration};

use openraft::{Config, SnapshotPolicy};
use shoal_types::RaftId;

use crate::key::DataKey;

/// A member's identity, directory and key.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The member's private directory. It is created with mode 0700 if necessary.
    pub dir: PathBuf,
    /// The member's ID. A group never reuses an ID, even after its member is removed.
    pub raft: RaftId,
    /// Whether this member has been opened before. If so, an empty `dir` is an error: starting afresh would forget its
    /// votes and acknowledged writes.
    pub has_state: bool,
    pub tuning: RaftTuning,
    /// The key that encrypts all files. A directory that was written with another key cannot be opened.
    pub key: DataKey,
}

/// Timeouts and size limits. The defaults suit managers in one region with ordinary disks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftTuning {
    /// The interval between the leader's heartbeats. Heartbeats do not wait for the disk.
    pub heartbeat: Duration,
    /// A follower starts an election after it has not heard from a leader for `election_max`, plus a random time between
    /// `election_min` and `election_max`. With the defaults, a failed leader is replaced in 0.6 to 0.9 seconds.
    pub election_min: Duration,
    /// Also the length of the leader's lease, and the timeout for one message with entries. It must be well above the
    /// disk's flush time, which can reach 90 ms under load.
    pub election_max: Duration,
    /// After stalls, a follower waits up to this long for a silent leader. Zero keeps the timeouts fixed.
    pub election_limit: Duration,
    /// The number of entries between snapshots in a busy group.
    pub snapshot_after: u64,
    /// After this time, fewer entries suffice, which leaves less to replay at a start.
    pub snapshot_pause: Duration,
    /// The number of entries to keep after a snapshot, so that a slightly lagging follower does not need the snapshot.
    pub keep_entries: u64,
    /// The timeout for a snapshot transfer that makes no progress.
    pub snapshot_idle: Duration,
    /// The size of a log segment; at least two exist. Never increase it for an existing directory or in a new release,
    /// because a smaller segment is treated as truncated.
    pub segment_bytes: u64,
    /// The size of the in-memory cache for the newest log entries.
    pub cache_bytes: usize,
    /// The maximum size of a command.
    pub max_command_bytes: usize,
    /// The maximum total size of proposals in progress. Further proposals wait.
    pub in_flight_bytes: usize,
    /// The timeout for a proposal or a linearizable read.
    pub propose_timeout: Duration,
    /// The number of commits that `changes_after` can replay.
    pub feed_commits: usize,
}

impl Default for RaftTuning {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(450),
            election_limit: Duration::from_secs(4),
            snapshot_after: 10_000,
            snapshot_pause: Duration::from_secs(10),
            keep_entries: 1_000,
            snapshot_idle: Duration::from_secs(10),
            segment_bytes: 16 << 20,
            cache_bytes: 16 << 20,
            max_command_bytes: 4 << 20,
            in_flight_bytes: 64 << 20,
            propose_timeout: Duration::from_secs(10),
            feed_commits: 4096,
        }
    }
}

/// An invalid [`RaftTuning`].
#[derive(Debug, thiserror::Error)]
pub enum TuningError {
    #[error(
        "raft timeouts must satisfy heartbeat < election_min < election_max, not {heartbeat:?}, {min:?}, {max:?}"
    )]
    Times {
        heartbeat: Duration,
        min: Duration,
        max: Duration,
    },
    #[error("{what} must be at least {least}, not {given}")]
    TooSmall {
        what: &'static str,
        least: u64,
        given: u64,
    },
    #[error("max_command_bytes must be at most {most}, not {given}")]
    CommandBytes { most: usize, given: usize },
}

impl RaftTuning {
    /// Validates the settings and converts them to openraft's configuration.
    pub(crate) fn check(&self) -> Result<Config, TuningError> {
        /// A segment must fit its header and some ordinary records.
        const MIN_SEGMENT: u64 = 4096;
        let invalid_times = || TuningError::Times {
            heartbeat: self.heartbeat,
            min: self.election_min,
            max: self.election_max,
        };
        if self.heartbeat.is_zero()
            || millis(self.heartbeat) >= millis(self.election_min)
            || millis(self.election_min) >= millis(self.election_max)
        {
            return Err(invalid_times());
        }
        for (what, least, given) in [
            ("snapshot_after", 1, self.snapshot_after),
            ("segment_bytes", MIN_SEGMENT, self.segment_bytes),
            ("feed_commits", 1, self.feed_commits as u64),
            (
                "in_flight_bytes",
                self.max_command_bytes as u64,
                self.in_flight_bytes as u64,
            ),
        ] {
            if given < least {
                return Err(TuningError::TooSmall { what, least, given });
            }
        }
        // A message with one entry must fit within the codec's size limit.
        let most = shoal_transport::codec::MAX_ENCODED_BYTES / 4;
        if self.max_command_bytes > most {
            return Err(TuningError::CommandBytes {
                most,
                given: self.max_command_bytes,
            });
        }
        let election_max = millis(self.election_max);
        let config = Config {
            cluster_name: "shoal".to_owned(),
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: election_max,
            // The transfer is limited by `snapshot_idle`, not as a whole.
            install_snapshot_timeout: millis(Duration::from_hours(24)),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after),
            max_in_snapshot_log_to_keep: self.keep_entries,
            replication_lag_threshold: self.snapshot_after.saturating_mul(2),
            // Purging costs one record in the log, whatever the number of entries.
            purge_batch_size: 64,
            enable_pre_vote: Some(true),
            // A restarted leader must win a new election. openraft could restore its leadership, but the commit index
            // is flushed lazily, so the leader could publish an older state than before.
            enable_leader_restore: Some(false),
            // A leader without a quorum stops sending heartbeats, so that a member with a quorum can be elected.
            quorum_loss_probe_interval: Some(2 * election_max),
            // If a manager's disk is rolled back (by a VM snapshot, or by lost writes), resend the missing entries. By
            // default, this would stop the leader and each of its successors.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        config.validate().map_err(|_error| invalid_times())
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_raft_settings_are_refused_with_the_reason() {
        assert!(RaftTuning::default().check().is_ok());
        let tuning = RaftTuning {
            election_min: Duration::from_millis(50),
            ..RaftTuning::default()
        };
        assert!(matches!(tuning.check(), Err(TuningError::Times { .. })));
        let tuning = RaftTuning {
            segment_bytes: 1,
            ..RaftTuning::default()
        };
        let error = tuning.check().expect_err("a byte is too small");
        assert_eq!(
            error.to_string(),
            "segment_bytes must be at least 4096, not 1"
        );
    }
}
