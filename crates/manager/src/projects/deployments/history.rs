//! The history of a stack's deployments.
//!
//! The lease holds the entry of the running deployment, and its release moves that entry to the
//! stack's newest record. Removing the stack's records and lease therefore removes its history.

use shoal_raft_store::State;
use shoal_types::{
    HistoryCause, Timestamp,
    object::{DeploymentState, HistoryEntry, HistoryResult, Lease, LeaseState, Sensitive, kind},
};

use super::records::{KEPT, records};

const MAX_ENTRIES: usize = 100;
/// The bytes of changes, errors and output in a record.
pub(super) const RECORD_BUDGET: usize = 256 << 10;
/// A lease holds less, because each renewal writes it again.
pub(super) const LEASE_BUDGET: usize = 64 << 10;

/// How a deployment ended.
#[derive(Debug, Clone)]
pub enum Outcome {
    /// Holds the result of [`record_of`](super::record_of), unless it is too large to store.
    Deployed(Option<Box<DeploymentState>>),
    Undone,
    Unfinished,
    /// The lease only adds the result of a rehearsal to the history.
    Rehearsed(HistoryResult),
}

/// What the client reports at the end of a deployment.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Empty after a success or a signal.
    pub error: Sensitive,
    pub verdict: String,
    pub migrations: Vec<(String, Sensitive)>,
    pub recipe: Option<Box<super::recipe::Sent>>,
}

/// Returns the deployments of `stack`, oldest first.
pub fn history(state: &State, stack: &str, now: Timestamp) -> Vec<HistoryEntry> {
    let mut entries = recorded(state, stack);
    if let Some(lease) = state.get_by_name::<kind::Lease>(stack) {
        let renewed_at = lease
            .body
            .renewed_at
            .filter(|_| lease.action().is_deployment());
        if renewed_at.is_some_and(|at| now.since(at) < LeaseState::EXPIRY) {
            entries.extend_from_slice(&lease.extensions.history);
        } else {
            entries.extend(abandoned(lease));
        }
    }
    entries
}

/// Returns the entries in the records. Older releases write records without an entry.
pub(super) fn recorded(state: &State, stack: &str) -> Vec<HistoryEntry> {
    let records = records(state, stack);
    let mut lists = records.iter().map(|record| &record.extensions.history);
    let newest = lists.rfind(|list| !list.is_empty());
    let mut entries = newest.cloned().unwrap_or_default();

    for body in records.iter().map(|record| &record.body) {
        if !entries
            .iter()
            .any(|entry| position(entry) == (body.number, 0))
        {
            entries.push(HistoryEntry {
                number: body.number,
                started_at: body.deployed_at,
                deployer: body.deployer.clone(),
                result: HistoryResult::Deployed,
                is_abridged: true,
                ..HistoryEntry::default()
            });
        }
    }
    entries.sort_by_key(position);
    entries
}

/// Returns whether the last successful deployment of `stack` was the return to a restore point.
pub fn follows_restore(state: &State, stack: &str) -> bool {
    last_success(&recorded(state, stack)).is_some_and(|live| live.has_cause(HistoryCause::Restore))
}

fn position(entry: &HistoryEntry) -> (u64, u64) {
    (entry.number, entry.attempt)
}

fn last_success(entries: &[HistoryEntry]) -> Option<&HistoryEntry> {
    entries
        .iter()
        .rfind(|entry| entry.result == HistoryResult::Deployed)
}

/// Returns the numbers of the newest successful deployments that changed more than variables.
pub(super) fn last_releases(entries: &[HistoryEntry]) -> Vec<u64> {
    let releases = entries.iter().rev().filter(|entry| {
        entry.attempt == 0
            && entry.result == HistoryResult::Deployed
            && !entry.has_cause(HistoryCause::Variables)
    });
    releases.map(|entry| entry.number).take(KEPT).collect()
}

/// Returns the entries of a lease whose holder has gone.
pub(super) fn abandoned(lease: &Lease) -> Vec<HistoryEntry> {
    let mut entries = lease.extensions.history.clone();
    // A rename or a migration enters the history only when it succeeds.
    entries
        .retain(|entry| entry.result != HistoryResult::Running || lease.action().is_deployment());
    for entry in &mut entries {
        if entry.result == HistoryResult::Running {
            entry.result = HistoryResult::Interrupted;
        }
    }
    entries
}

/// Completes the entry that a client has sent for a new `lease`. `restore` is the ID of a record.
pub(super) fn begin(
    state: &State,
    lease: &Lease,
    mut entry: HistoryEntry,
    restore: Option<&str>,
    now: Timestamp,
) -> HistoryEntry {
    let earlier = history(state, &lease.name, now);
    let (number, attempt) = earlier.last().map(position).unwrap_or_default();
    (entry.number, entry.attempt) = (number, attempt.saturating_add(1));
    entry.started_at = now;
    entry.deployer.clone_from(&lease.body.holder);

    let records = records(state, &lease.name);
    let restored = records
        .iter()
        .find(|record| Some(record.id.as_str()) == restore);
    entry.restored = restored.map(|record| record.body.number);

    // A deployment without the source runs the code of an earlier one.
    let source = match entry.restored {
        Some(number) => earlier.iter().find(|other| position(other) == (number, 0)),
        None => last_success(&earlier).filter(|_| !entry.cause.is_empty()),
    };
    if let Some(source) = source {
        entry.commit.clone_from(&source.commit);
    }
    entry
}

/// Returns the entries of `lease` after its release. `number` is that of its new record.
pub(super) fn end(
    earlier: &[HistoryEntry],
    lease: &Lease,
    outcome: &Outcome,
    report: &Report,
    number: Option<u64>,
    now: Timestamp,
) -> Vec<HistoryEntry> {
    let mut entries = lease.extensions.history.clone();
    let Some(mut entry) = entries.pop_if(|entry| entry.result == HistoryResult::Running) else {
        return entries;
    };

    entry.ended_at = Some(now);
    entry.error.clone_from(&report.error);
    entry.verdict.clone_from(&report.verdict);
    entry.migrations.clone_from(&report.migrations);
    entry.result = match outcome {
        Outcome::Deployed(_) => HistoryResult::Deployed,
        Outcome::Rehearsed(result) => *result,
        Outcome::Undone => HistoryResult::Undone,
        Outcome::Unfinished if report.error.0.is_empty() => HistoryResult::Interrupted,
        Outcome::Unfinished => HistoryResult::Failed,
    };
    if let Some(number) = number {
        (entry.number, entry.attempt) = (number, 0);
    }

    let is_repetition = entry.result == HistoryResult::Deployed
        && number.is_none()
        && entry.changes.is_empty()
        && !lease.body.follows_unfinished
        && last_success(earlier)
            .is_some_and(|live| entry.commit.is_none() || live.commit == entry.commit);
    // Such a client has found its plan outdated, or was stopped at once.
    let has_withdrawn = matches!(outcome, Outcome::Unfinished) && !lease.body.has_written;
    if !is_repetition && !has_withdrawn {
        entries.push(entry);
    }
    entries
}

/// Removes the oldest entries, and the oldest details beyond `budget` bytes.
pub(super) fn trimmed(mut entries: Vec<HistoryEntry>, budget: usize) -> Vec<HistoryEntry> {
    // Failures and changes of variables displace neither the live deployment nor a release.
    let (live, releases) = (
        last_success(&entries).map(position),
        last_releases(&entries),
    );
    let mut excess = entries.len().saturating_sub(MAX_ENTRIES);
    entries.retain(|entry| {
        let is_kept = excess == 0
            || Some(position(entry)) == live
            || (entry.attempt == 0 && releases.contains(&entry.number));
        excess -= usize::from(!is_kept);
        is_kept
    });

    let mut used = 0;
    for entry in entries.iter_mut().rev() {
        let outputs = entry
            .migrations
            .iter()
            .map(|(name, text)| name.len() + text.0.len());
        used += entry.changes.len() + entry.error.0.len() + outputs.sum::<usize>();
        if used > budget {
            entry.changes.clear();
            entry.error.0.clear();
            entry.migrations.clear();
            entry.is_abridged = true;
        }
    }
    entries
}
