//! What is backed up, and when.

use std::{borrow::Cow, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Timestamp,
    object::{
        BackupConfig, BackupFailure, BackupState, CLUSTER_BACKUP, LastBackup, PROJECT_BACKUP,
        Shrinkage, Volume,
    },
    spec::{BackupTimes, Protect, Retention, Schedule, Times},
};

use super::project::{self, Project};
use crate::{
    coverage::rules,
    volumes::{
        lifecycle::{self, Action},
        sources::origin,
    },
};

/// The delay between a new target, volume or spec and its backup. Changes often come in a series.
const SETTLE: Duration = Duration::from_mins(1);
/// The delay after a failure doubles from [`SETTLE`] to this limit.
const MAX_RETRY: Duration = Duration::from_hours(1);
/// The clocks of two leaders may differ by this much.
pub(super) const CLOCK_TOLERANCE: Duration = Duration::from_mins(5);

/// A volume with a home and data, a project, or the cluster.
#[derive(Debug, Clone)]
pub(super) struct Subject<'a> {
    pub(super) state: &'a State,
    pub(super) name: Cow<'a, str>,
    /// The project's name, also for one of its volumes.
    pub(super) stack: Option<String>,
    pub(super) project: Option<Project<'a>>,
    pub(super) volume: Option<&'a Volume>,
    pub(super) times: BackupTimes,
    pub(super) keep: Retention,
    pub(super) record: BackupState,
    pub(super) shrinkage: Option<&'a Shrinkage>,
    /// When backups first applied to it.
    pub(super) since: Timestamp,
    /// When it last got a new home or new settings.
    pub(super) changed_at: Timestamp,
    /// When its home last went down or came back.
    pub(super) home_since: Timestamp,
    pub(super) jitter: u64,
}

/// Returns the settings, unless this cluster must not write to the target.
pub(super) fn active_config(state: &State) -> Option<&BackupConfig> {
    let config: &BackupConfig = state.backup_config()?;
    (config.body.is_enabled && !state.is_drill() && !state.is_importing()).then_some(config)
}

/// Returns the volumes in the order of their names, then the cluster, and then the projects.
pub(super) fn all(state: &State) -> Vec<Subject<'_>> {
    let volumes = state.volumes().filter_map(|v| named(state, &v.name));
    let mut subjects: Vec<Subject<'_>> = volumes.filter(|s| s.volume.is_some()).collect();
    subjects.sort_by(|a, b| a.name.cmp(&b.name));
    subjects.extend(named(state, CLUSTER_BACKUP));
    subjects.extend(project::all(state));
    subjects
}

pub(super) fn named<'a>(state: &'a State, name: &str) -> Option<Subject<'a>> {
    with_owner(state, name, &|_| project::owner(state, name))
}

/// Like [`named`]. `owner` returns the project with which a volume is saved.
pub(super) fn with_owner<'a>(
    state: &'a State,
    name: &str,
    owner: &dyn Fn(&Volume) -> Option<String>,
) -> Option<Subject<'a>> {
    let config = state.backup_config();
    let meta = config.map(|config| config.meta).unwrap_or_default();
    let record = state.backup_record(name).map(|record| record.body.clone());
    let cluster = Subject {
        state,
        name: CLUSTER_BACKUP.into(),
        stack: None,
        project: None,
        volume: None,
        times: BackupTimes::Hourly,
        keep: config.map(|config| config.body.keep).unwrap_or_default(),
        record: record.unwrap_or_default(),
        shrinkage: None,
        since: meta.created_at,
        changed_at: meta.updated_at,
        home_since: Timestamp::EPOCH,
        jitter: hash(state.cluster()?.id.as_str()),
    };
    if name == CLUSTER_BACKUP {
        return Some(cluster);
    }
    if let Some(stack) = name.strip_prefix(PROJECT_BACKUP) {
        return project::subject(state, stack, cluster);
    }

    let volume: &Volume = state.volume(name)?;
    let home = volume.body.home?;
    let node = state.node(&home);
    let copy = node.and_then(|node| node.description.extensions.volumes.get(name));
    if !volume.body.must_exist()
        || crate::projects::forks::is_in_fork(state, name)
        || volume.extensions.awaits_restore
        || copy.is_some_and(|copy| copy.has_options)
    {
        return None;
    }

    let protect = volume.extensions.protect.as_deref();
    let own_retention = protect.filter(|_| !cluster.keep.all);
    let stack = owner(volume);
    Some(Subject {
        state,
        name: volume.name.as_str().into(),
        project: None,
        volume: Some(volume),
        times: if rules::excludes(state, volume) {
            BackupTimes::Off
        } else {
            protect.map_or(BackupTimes::Daily, |protect| protect.backup)
        },
        keep: own_retention.map_or(cluster.keep, |protect| {
            crate::volumes::protection::retention(state, protect.keep)
        }),
        record: cluster.record,
        shrinkage: state
            .backup_record(name)
            .and_then(|record| record.extensions.shrinkage.as_deref())
            .filter(|loss| loss.before.revision >= origin(volume)),
        since: cluster.since.max(volume.meta.created_at),
        changed_at: cluster.changed_at.max(volume.body.since),
        home_since: node.map_or(Timestamp::EPOCH, |node| node.status.since),
        // The volumes of a project are due together, and so are those of any other task.
        jitter: hash(stack.as_deref().unwrap_or(home.as_str())),
        stack,
    })
}

impl Subject<'_> {
    /// Returns the volumes of a project.
    pub(super) fn members(&self) -> &[Self] {
        self.project
            .as_ref()
            .map_or(&[], |project| &project.members)
    }

    /// Returns the node that writes to the repository.
    pub(super) fn node(&self, leader: NodeId) -> NodeId {
        let home = self.volume.and_then(|volume| volume.body.home);
        home.unwrap_or(leader)
    }

    /// Returns whether a backup needs neither a pause nor a temporary copy.
    pub(super) fn is_image(&self) -> bool {
        let protect = self.volume.and_then(|v| v.extensions.protect.as_deref());
        protect.is_some_and(Protect::is_image)
    }

    /// Returns whether jobs wait, because a move, restore or conversion is about to replace the data.
    /// That may never happen, so a requested backup eventually saves the current data.
    pub(super) fn is_held(&self, now: Timestamp) -> bool {
        self.volume.is_some_and(|volume| {
            if self.record.is_requested {
                lifecycle::check(self.state, volume, Action::Backup, now).is_err()
            } else {
                !lifecycle::permits(self.state, volume, Action::Backup)
            }
        })
    }

    /// Backups with a lower epoch are of an earlier volume or project with the same name.
    pub(super) fn first_epoch(&self) -> u64 {
        let generation = self
            .project
            .as_ref()
            .map_or(0, |project| project.generation);
        self.volume.map_or(generation, origin)
    }

    pub(super) fn last(&self) -> Option<&LastBackup> {
        let last = self.record.last.as_ref();
        last.filter(|last| last.revision >= self.first_epoch())
    }

    /// Returns the first scheduled time that is later than `after`.
    pub(super) fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        // A point is due when each of its volumes has been due.
        if !self.members().is_empty() {
            return self
                .members()
                .iter()
                .filter_map(|member| member.next_after(after))
                .max();
        }

        let (times, offset) = match self.times {
            BackupTimes::Off => return None,
            BackupTimes::Hourly => (Times::Every(3600), self.jitter % 3600),
            // Between 02:00 and 04:00 UTC.
            BackupTimes::Daily => (Times::Every(86_400), 7200 + self.jitter % 7200),
            BackupTimes::At(times) => (times, 0),
        };

        let offset = Duration::from_secs(offset);
        let next = Schedule::new(times).next_after(after.before(offset))?;
        Some(next.after(offset))
    }

    /// Returns when the next backup should start. `unsaved_since` is the time of the oldest change
    /// that the last backup of the cluster lacks.
    pub(super) fn due(
        &self,
        unsaved_since: Option<Timestamp>,
        now: Timestamp,
    ) -> Option<Timestamp> {
        if self.record.is_requested {
            return Some(Timestamp(i64::MIN));
        }
        if let Some(failure) = &self.record.failure {
            let scheduled = self.next_after(past(failure.at, now))?;
            if self
                .project
                .as_ref()
                .is_some_and(|project| project.skips_retry(failure.attempts, now))
            {
                return Some(scheduled);
            }

            let retry = scheduled.min(retry_at(failure, now));
            // A failover or the home's return may have removed the cause.
            let changed_at = self.changed_at.max(self.home_since);
            let early = (changed_at > failure.at).then(|| changed_at.after(SETTLE));
            return Some(early.map_or(retry, |early| early.min(retry)));
        }

        let changed_at = past(self.changed_at, now);
        let last = self.last().filter(|_| self.record.is_created);
        let scheduled = self.next_after(last.map_or(changed_at, |l| past(l.started_at, now)))?;
        let unsaved_since = self
            .unsaved_since(now)
            .or_else(|| unsaved_since.filter(|_| self.name == CLUSTER_BACKUP));
        Some(unsaved_since.map_or(scheduled, |since| scheduled.min(since.after(SETTLE))))
    }

    /// Returns the time of a change that needs a backup outside the schedule.
    fn unsaved_since(&self, now: Timestamp) -> Option<Timestamp> {
        let changed_at = past(self.changed_at, now);
        let is_unsaved = match (self.last().filter(|_| self.record.is_created), self.volume) {
            (None, _) => true,
            (Some(last), Some(volume)) => last.revision != volume.body.epoch,
            (Some(last), None) => self.project.is_some() && last.started_at < changed_at,
        };

        let members = self
            .members()
            .iter()
            .filter_map(|member| member.unsaved_since(now));
        members.chain(is_unsaved.then_some(changed_at)).min()
    }
}

pub(super) fn retry_at(failure: &BackupFailure, now: Timestamp) -> Timestamp {
    let delay = shoal_backoff::delay(SETTLE, MAX_RETRY, failure.attempts.saturating_sub(1));
    past(failure.at, now).after(delay)
}

/// Treats a stored time in the future as long ago, so that a wrong clock cannot stop backups.
pub(super) fn past(time: Timestamp, now: Timestamp) -> Timestamp {
    if time > now.after(CLOCK_TOLERANCE) {
        Timestamp::EPOCH
    } else {
        time
    }
}

/// Returns the same value on every manager and in every release.
pub(super) fn hash(id: &str) -> u64 {
    let step = |sum: u64, byte: u8| sum.wrapping_mul(31).wrapping_add(u64::from(byte));
    id.bytes().fold(0, step)
}
