//! The state of the backups, as users see it.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{BackupFailure, LastBackup, Volume},
    spec::{BackupTimes, stack_of},
};
use strum::IntoStaticStr;

use super::subject::{self, Subject, past};

/// How long after its scheduled time a backup must have succeeded.
const GRACE: Duration = Duration::from_hours(2);
/// A dead node's lock blocks retention and checks for half an hour, which is six attempts.
const TOLERATED_FAILURES: u32 = 6;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupStatus {
    name: String,
    /// `None` for the backups of the cluster or of a project.
    pub volume: Option<String>,
    pub times: BackupTimes,
    /// A backup copies the volume, and pauses its writers.
    pub pauses: bool,
    pub last_at: Option<Timestamp>,
    pub next_at: Option<Timestamp>,
    /// The size of the files in the last backup.
    pub size: u64,
    pub health: BackupHealth,
    /// Set if the last run failed.
    pub error: Option<String>,
    /// The last backup before a sudden loss of size.
    pub shrunk_from: Option<LastBackup>,
    pub damage: Option<String>,
    /// Set if retention or checks keep failing.
    pub maintenance_error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum BackupHealth {
    Off,
    /// The first backup is not late yet.
    Pending,
    Current,
    /// The first backup has failed or is late.
    Missing,
    /// A later backup has failed or is late.
    Overdue,
}

impl BackupHealth {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl BackupStatus {
    /// Returns the name that selects these backups in commands.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Returns the status of each repository, or nothing if backups are off.
pub fn backup_statuses(state: &State, now: Timestamp) -> Vec<BackupStatus> {
    subject::active_config(state).map_or_else(Vec::new, |_| backup_preview(state, now))
}

/// Returns the number of volumes that backups would save, until they are configured or declined.
pub fn volumes_without_backups(state: &State) -> usize {
    let cluster = state.cluster();
    if state.backup_config().is_some() || cluster.is_some_and(|own| own.extensions.declines_backups)
    {
        return 0;
    }

    let subjects = state
        .volumes()
        .filter_map(|volume| subject::with_owner(state, &volume.name, &|_| None));
    subjects.filter(|own| own.times != BackupTimes::Off).count()
}

/// Like [`backup_statuses`], but also lists what would be backed up while backups are off.
pub fn backup_preview(state: &State, now: Timestamp) -> Vec<BackupStatus> {
    let is_active = subject::active_config(state).is_some();
    let subjects = subject::all(state);
    subjects.iter().map(|s| status(s, is_active, now)).collect()
}

/// Returns one entry of [`backup_preview`], for a summary of many.
///
/// Finding a volume's project takes most of the time, and here only shifts the schedule. The
/// project of its only user stands in for it, unless that makes the backup late.
pub fn backup_status(state: &State, name: &str, now: Timestamp) -> Option<BackupStatus> {
    let is_active = subject::active_config(state).is_some();
    let owner = |volume: &Volume| match volume.body.users.first_key_value() {
        Some((user, _)) if volume.body.users.len() == 1 => {
            stack_of(&state.service_named(user)?.spec.labels).map(str::to_owned)
        }
        _ => super::project::owner(state, name),
    };

    let found = status(&subject::with_owner(state, name, &owner)?, is_active, now);
    if found.health == BackupHealth::Overdue {
        return Some(status(&subject::named(state, name)?, is_active, now));
    }
    Some(found)
}

fn status(subject: &Subject<'_>, is_active: bool, now: Timestamp) -> BackupStatus {
    let (record, last) = (&subject.record, subject.last());
    let expected = match last {
        Some(last) => subject.next_after(past(last.started_at, now)),
        // After an upgrade, a project is older than its first chance of a point.
        None if subject.project.is_some() => {
            let first_run = subject
                .state
                .backup_record(&subject.name)
                .map_or(now, |own| own.meta.created_at);
            Some(past(subject.changed_at.max(first_run), now))
        }
        None => Some(past(subject.changed_at, now)),
    };
    // A restore on another node removes the cause of the failures that precede it.
    let has_failed = record
        .failure
        .as_ref()
        .is_some_and(|failure| last.is_some() || failure.at >= subject.changed_at);
    let is_late = has_failed || expected.is_none_or(|at| now > at.after(GRACE));
    let health = match (last, is_late) {
        _ if !is_active || subject.times == BackupTimes::Off => BackupHealth::Off,
        (None, false) => BackupHealth::Pending,
        (None, true) => BackupHealth::Missing,
        (Some(_), false) => BackupHealth::Current,
        (Some(_), true) => BackupHealth::Overdue,
    };

    let message = |failure: &BackupFailure| failure.message.clone();
    let retention = record
        .retention_failure
        .iter()
        .filter(|_| !subject.keep.all);
    let mut failures = record.check_failure.iter().chain(retention);
    let lasting = failures.find(|failure| failure.attempts > TOLERATED_FAILURES);
    let next_at = subject.due(None, now).filter(|_| is_active);

    BackupStatus {
        name: subject.name.clone().into_owned(),
        volume: subject.volume.map(|volume| volume.name.clone()),
        times: subject.times,
        pauses: subject.volume.is_some() && !subject.is_image(),
        last_at: last.map(|last| last.started_at),
        next_at: next_at.map(|at| at.max(now)),
        size: last.map_or(0, |last| last.bytes),
        health,
        error: record.failure.as_ref().map(message),
        shrunk_from: subject
            .shrinkage
            .filter(|_| last.is_some())
            .map(|loss| loss.before.clone()),
        damage: record.damage.clone(),
        maintenance_error: lasting.filter(|_| health != BackupHealth::Off).map(message),
    }
}
