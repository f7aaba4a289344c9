//! Changes to the records of repositories.

use shoal_raft_store::{Change, ProposeError, Rejection, State, Store};
use shoal_types::{
    Id, Timestamp,
    object::{BackupConfig, BackupFailure, BackupRecord, BackupState, LastBackup, Shrinkage},
    wire::backup::{Failure, FailureKind},
};

use super::subject;
use crate::{ControlError, Unavailable, propose};

/// Daily checks read all data in this many days.
const CHECK_PARTS: u8 = 30;
/// The longest stored message, in characters.
const MESSAGE_LIMIT: usize = 1024;
/// A smaller loss counts only if nothing is left, because small files vary widely in size.
const MIN_LOSS: u64 = 4 << 10;
const MAX_CONFLICTS: u32 = 10;

/// The ID and the size of a new backup.
pub(super) type RunResult = Result<(String, u64), Failure>;

/// Ends the record's run.
pub(super) fn end_run(record: &mut BackupState, result: &RunResult, now: Timestamp) {
    let Some(run) = record.run.take() else { return };
    record.ended_runs += 1;
    count_failure(&mut record.failure, result.as_ref().err(), now);

    if let Ok((id, bytes)) = result {
        record.is_created = true;
        record.needs_retention = true;
        record.last = Some(LastBackup {
            id: id.chars().take(64).collect(),
            bytes: *bytes,
            revision: run.revision,
            started_at: run.started_at,
        });
    }
}

/// Returns the part that the next check reads, and the number of parts. After damage it reads
/// everything, because another part's success says nothing about the damaged one.
pub(super) fn next_check(record: &BackupState) -> (u8, u8) {
    match record.damage {
        Some(_) => (1, 1),
        None => (record.checked_part % CHECK_PARTS + 1, CHECK_PARTS),
    }
}

pub(super) fn end_check(
    record: &mut BackupState,
    (part, parts): (u8, u8),
    failure: Option<&Failure>,
    now: Timestamp,
) {
    let incomplete = failure.filter(|failure| failure.kind != FailureKind::Damaged);
    count_failure(&mut record.check_failure, incomplete, now);
    if incomplete.is_none() {
        record.checked_at = Some(now);
    }

    match failure {
        Some(failure) => note_damage(record, failure),
        None if parts == 1 => record.damage = None,
        None => record.checked_part = part,
    }
}

/// Ends the removal of old backups, or with `is_prune` of their data.
pub(super) fn end_retention(
    record: &mut BackupState,
    is_prune: bool,
    failure: Option<&Failure>,
    now: Timestamp,
) {
    match failure {
        Some(failure) => note_damage(record, failure),
        None if is_prune => record.pruned_at = Some(now),
        None => record.needs_retention = false,
    }

    // A series of failures ends only with a prune, which `plan` attempts next. Otherwise hourly
    // removals would hide that every prune fails.
    if is_prune || failure.is_some() {
        count_failure(&mut record.retention_failure, failure, now);
    }
}

pub(super) fn note_damage(record: &mut BackupState, failure: &Failure) {
    if failure.kind == FailureKind::Damaged {
        record.damage = Some(stored_message(failure));
    }
}

/// Adds a failure to a series, or ends the series.
fn count_failure(series: &mut Option<BackupFailure>, failure: Option<&Failure>, now: Timestamp) {
    let earlier = series.as_ref().map_or(0, |series| series.attempts);
    *series = failure.map(|failure| BackupFailure {
        at: now,
        attempts: earlier.saturating_add(1),
        message: stored_message(failure),
    });
}

fn stored_message(failure: &Failure) -> String {
    let visible = |c: char| if c.is_control() { ' ' } else { c };
    let start = failure.message.chars().take(MESSAGE_LIMIT);
    start.map(visible).collect()
}

/// Returns the change that edits a record or creates it, unless `edit` has no effect.
pub(super) fn edited(
    state: &State,
    name: &str,
    edit: impl FnOnce(&mut BackupState),
) -> Option<Change> {
    let stored = state.backup_record(name);
    let mut record = stored.map_or_else(
        || {
            BackupRecord::new(
                Id::from_random(rand::random()),
                name,
                BackupState::default(),
            )
        },
        |stored| BackupRecord::clone(stored),
    );
    let before = record.body.clone();
    edit(&mut record.body);
    if let Some(new) = &record.body.last
        && before.last.as_ref() != Some(new)
    {
        record.extensions.shrinkage = shrinkage(state, name, new).map(Box::new);
    }

    match stored {
        _ if record.body == before => None,
        Some(stored) => Some(Change::update_named(stored.meta.version, record.into())),
        None => Some(Change::create_named(record)),
    }
}

/// Returns the loss of size that a volume's `new` backup starts or continues.
fn shrinkage(state: &State, name: &str, new: &LastBackup) -> Option<Shrinkage> {
    let subject = subject::named(state, name).filter(|own| own.volume.is_some())?;
    let sudden = subject.last().map(|last| Shrinkage {
        before: last.clone(),
        at: new.started_at,
    });

    subject
        .shrinkage
        .cloned()
        .into_iter()
        .chain(sudden)
        .find(|loss| {
            let lost = loss.before.bytes.saturating_sub(new.bytes);
            lost > new.bytes && (lost >= MIN_LOSS || new.bytes == 0)
        })
}

/// Returns the change that dismisses a volume's loss of size.
pub(super) fn accept_size(state: &State, name: &str) -> Option<Change> {
    let mut record = BackupRecord::clone(state.backup_record(name)?);
    record.extensions.shrinkage.take()?;
    Some(Change::update_named(record.meta.version, record.into()))
}

/// Edits the records in one command, unless the cluster no longer has the settings `config`.
pub(super) async fn update(
    store: &Store,
    config: &BackupConfig,
    names: &[String],
    edit: &(dyn Fn(&str, &mut BackupState) + Sync),
) -> Result<(), ControlError> {
    let changes = |state: &State| -> Result<Vec<Change>, ControlError> {
        let current = state.backup_config().map(|current| current.meta.version);
        if current != Some(config.meta.version) {
            let message = "the backup settings have changed: run the command again";
            return Err(ControlError::precondition(message));
        }

        let change = |name: &String| edited(state, name, |record| edit(name, record));
        Ok(names.iter().filter_map(change).collect())
    };
    commit(store, &changes).await
}

type Decide<'a> = &'a (dyn Fn(&State) -> Result<Vec<Change>, ControlError> + Sync);

/// Commits the changes that `decide` returns, and decides again after a concurrent write.
pub(crate) async fn commit(store: &Store, decide: Decide<'_>) -> Result<(), ControlError> {
    for _ in 0..MAX_CONFLICTS {
        let changes = decide(&store.state())?;
        if changes.is_empty() {
            return Ok(());
        }

        match store.propose(propose::command(changes)).await {
            Ok(_applied) => return Ok(()),
            Err(ProposeError::Rejected(
                Rejection::OutOfSequence { .. }
                | Rejection::NameTaken { .. }
                | Rejection::NotFound { .. }
                | Rejection::SubnetOverlap { .. }
                | Rejection::VniTaken { .. },
            )) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Unavailable::Contention.into())
}
