//! Decides which cluster to recover if several have written to one target.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use shoal_raft_store::State;
use shoal_types::{ClusterId, Timestamp, wire::backup::Backup};

/// A recovered cluster that its predecessor has outlived by this long may have been only a test.
const OUTLIVED: Duration = Duration::from_hours(24);

/// Returns each cluster's last backup up to `at`, newest first.
pub(super) fn heads(all: &[Backup], at: Option<Timestamp>) -> Vec<&Backup> {
    let mut heads: Vec<&Backup> = all.iter().rev().collect();
    heads.sort_by_key(|backup| Reverse(backup.time));

    let mut seen = BTreeSet::new();
    heads.retain(|backup| at.is_none_or(|at| backup.time <= at) && seen.insert(backup.cluster));
    heads
}

/// Returns the clusters that `state` descends from. Release 0.4.0 recorded only its backup.
pub(super) fn predecessors(state: &State, all: &[Backup]) -> BTreeSet<ClusterId> {
    let Some(recovery) = state.recovery() else {
        return BTreeSet::new();
    };
    let source = all.iter().filter(|backup| backup.id == recovery.backup);
    source
        .map(|backup| backup.cluster)
        .chain(recovery.predecessors.iter().copied())
        .collect()
}

/// Returns the head of the cluster whose ID starts with `prefix`.
pub(super) fn named<'a>(heads: &[&'a Backup], prefix: &str) -> Result<&'a Backup, String> {
    let mut found = heads
        .iter()
        .filter(|head| head.cluster.as_str().starts_with(prefix));
    match (found.next(), found.next()) {
        (Some(head), None) => Ok(head),
        _ => Err(format!(
            "invalid --cluster: use one of these IDs: {}",
            describe(heads)
        )),
    }
}

/// Returns the newest head of a cluster that no recovery has `replaced`.
pub(super) fn choose<'a>(
    heads: &[&'a Backup],
    replaced: &BTreeSet<ClusterId>,
) -> Result<&'a Backup, String> {
    let last = heads
        .iter()
        .copied()
        .find(|head| !replaced.contains(&head.cluster));
    last.filter(|last| heads.iter().all(|head| head.time.since(last.time) < OUTLIVED)).ok_or_else(|| {
        format!(
            "a swarm has continued its backups long after those of its successor ended. Select one with --cluster: {}",
            describe(heads)
        )
    })
}

/// Returns a warning about the other clusters, except those that ended before `lost` replaced them.
pub(super) fn warning(
    lost: &State,
    chosen: &Backup,
    all: &[Backup],
    at: Option<Timestamp>,
) -> Option<String> {
    let (created, replaced) = (lost.cluster()?.meta.created_at, predecessors(lost, all));
    let mut others = heads(all, at);
    others.retain(|head| {
        head.cluster != chosen.cluster && (head.time > created || !replaced.contains(&head.cluster))
    });

    (!others.is_empty()).then(|| {
        format!(
            "another swarm has also used this target. To recover it instead of {}, add --cluster with its ID: {}",
            chosen.cluster,
            describe(&others)
        )
    })
}

pub(super) fn describe(heads: &[&Backup]) -> String {
    let texts = heads
        .iter()
        .map(|head| format!("{} (last backup {})", head.cluster, moment(head.time)));
    texts.collect::<Vec<_>>().join(", ")
}

/// Formats a time for a plan.
pub(super) fn moment(time: Timestamp) -> String {
    let time = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
    format!("{time:.0}")
}
