//! Turns the deployments that have ended into notices, for an alert that announces them.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{Alert, HistoryEntry, HistoryResult, Notice, kind},
    spec::stack_of,
};

/// The kind of such a notice. It is created with an end, so one delivery removes it.
pub(super) const KIND: &str = "deployment";
/// An older entry is no news. A rename or a recovery may have brought it here.
const MAX_AGE: Duration = Duration::from_hours(1);

/// Returns the deployments that have ended after their stack's time in `announced`, and advances
/// those times.
pub(super) fn news(
    state: &State,
    alert: &Alert,
    announced: &mut BTreeMap<String, Timestamp>,
    now: Timestamp,
) -> Vec<Notice> {
    let records = state.list::<kind::Deployment>();
    let records = records.map(|own| (&own.labels, &own.extensions.history));
    let leases = state.list::<kind::Lease>();
    let leases = leases.map(|own| (&own.labels, &own.extensions.history));

    // Several records may have the same entry.
    let mut ended = BTreeMap::new();
    for (labels, entries) in records.chain(leases) {
        let stack = stack_of(labels).unwrap_or_default();
        if !alert.body.stack.is_empty() && alert.body.stack != stack {
            continue;
        }
        let last = announced
            .get(stack)
            .copied()
            .unwrap_or(alert.meta.created_at);
        for entry in entries {
            let is_new = |at: &Timestamp| *at > last && now.since(*at) < MAX_AGE;
            ended.extend(entry.ended_at.filter(is_new).map(|at| ((at, stack), entry)));
        }
    }

    if !ended.is_empty() {
        announced.retain(|_, at| now.since(*at) < MAX_AGE);
        announced.extend(ended.keys().map(|(at, stack)| ((*stack).to_owned(), *at)));
    }
    let notices = ended.into_iter();
    notices
        .filter_map(|((_, stack), entry)| notice(stack, entry))
        .collect()
}

/// The error is left out, because it may quote a service's output.
fn notice(stack: &str, entry: &HistoryEntry) -> Option<Notice> {
    let result = match entry.result {
        HistoryResult::Deployed => "deployed",
        HistoryResult::Undone => "undone",
        HistoryResult::Failed => "failed",
        HistoryResult::Interrupted => "interrupted",
        _ => return None,
    };
    let number = match entry.attempt {
        0 => entry.number.to_string(),
        attempt => format!("{}.{attempt}", entry.number),
    };
    let subject = match (entry.restored, &entry.commit) {
        (Some(restored), _) => format!(": rollback to {restored}"),
        _ if !entry.cause.is_empty() => format!(": {}", entry.cause),
        (None, Some(commit)) => format!(": {:.7} {}", commit.hash, commit.subject),
        (None, None) => String::new(),
    };

    Some(Notice {
        kind: KIND.to_owned(),
        message: format!("deployment {number} by {}{subject}", entry.deployer),
        command: format!("shoal project -p {stack} history {number}"),
        object: number,
        stack: stack.to_owned(),
        severity: result.to_owned(),
        since: entry.started_at,
        ended: entry.ended_at,
        is_delivered: false,
    })
}
