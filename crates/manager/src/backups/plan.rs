//! Selects each node's next job: the one that has been due for the longest time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Timestamp,
    object::{BackupFailure, CLUSTER_BACKUP, OperationSource, kind},
    spec::BackupTimes,
};

use super::{
    node::is_down,
    subject::{self, Subject, past, retry_at},
};
use crate::volumes::used_volumes;

const CHECK_INTERVAL: Duration = Duration::from_hours(24);
const PRUNE_INTERVAL: Duration = Duration::from_hours(7 * 24);
/// The number of jobs that run at once, which limits the load on the target and the leader.
const MAX_JOBS: usize = 32;

/// A sequence of jobs: those of a node's volumes, or with `None` those of the cluster's repository.
pub(super) type Queue = Option<NodeId>;

pub(super) struct View<'a> {
    pub(super) state: &'a State,
    pub(super) now: Timestamp,
    /// The time of the oldest change that the last backup of the cluster lacks.
    pub(super) unsaved_since: Option<Timestamp>,
    /// The queues that are running a job, each with the repositories of that job.
    pub(super) busy: &'a BTreeMap<Queue, Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) work: Work,
    /// Only a backup has more than one.
    pub(super) names: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    /// Completes a run that is already committed.
    Resume,
    Backup,
    Forget,
    Check,
    Prune,
}

pub(super) fn next_jobs(view: &View<'_>) -> BTreeMap<Queue, Job> {
    let state = view.state;
    if subject::active_config(state).is_none() {
        return BTreeMap::new();
    }

    let mut jobs = unfinished_runs(view);
    let mut subjects = subject::all(state);
    // After a move, the old home may still be working on the repository.
    subjects.retain(|subject| {
        let mut in_use = view.busy.values().flatten();
        subject.record.run.is_none() && !in_use.any(|name| name == subject.name)
    });

    let read = read_by_restores(state);
    let mut due: Vec<_> = subjects
        .iter()
        .filter_map(|subject| {
            Some((
                next_work(view, subject, read.contains(subject.name))?,
                subject,
            ))
        })
        .filter(|((at, _), _)| *at <= view.now)
        .collect();
    due.sort_by_key(|(work, _)| *work);

    for ((_, work), subject) in due {
        let queue = queue_of(subject);
        let is_taken = view.busy.contains_key(&queue) || jobs.contains_key(&queue);
        if is_taken || view.busy.len() + jobs.len() >= MAX_JOBS {
            continue;
        }

        let names = match (work, queue) {
            (Work::Backup, Some(home)) => saved_together(view, home, subject, &subjects),
            _ => vec![subject.name.to_owned()],
        };
        jobs.insert(queue, Job { work, names });
    }
    jobs
}

/// Returns the repositories that restores are reading. They take no locks, so nothing may be removed.
pub(super) fn read_by_restores(state: &State) -> BTreeSet<&str> {
    let operations = state
        .volumes()
        .filter_map(|v| v.extensions.operation.as_deref());
    let sources = operations.filter_map(|operation| match &operation.source {
        OperationSource::Backup { volume, .. } => Some(volume.as_str()),
        _ => None,
    });
    sources.collect()
}

/// Returns whether a committed run may be creating its repository.
pub(super) fn is_creating(state: &State) -> bool {
    let mut records = state.list::<kind::BackupRecord>();
    records.any(|record| record.body.run.is_some() && !record.body.is_created)
}

fn queue_of(subject: &Subject<'_>) -> Queue {
    subject.volume.and_then(|volume| volume.body.home)
}

/// Returns the committed runs that have no job, as after an election.
fn unfinished_runs(view: &View<'_>) -> BTreeMap<Queue, Job> {
    let mut runs: BTreeMap<(Queue, &str), Vec<String>> = BTreeMap::new();
    for record in view.state.list::<kind::BackupRecord>() {
        if let Some(run) = &record.body.run {
            let queue = (record.name != CLUSTER_BACKUP).then_some(run.node);
            let names = runs.entry((queue, run.id.as_str())).or_default();
            names.push(record.name.clone());
        }
    }

    runs.retain(|(queue, _), _| !view.busy.contains_key(queue));
    let jobs = runs.into_iter().map(|((queue, _), mut names)| {
        // Only an equal request attaches to the node's job.
        names.sort();
        let work = Work::Resume;
        (queue, Job { work, names })
    });
    jobs.collect()
}

/// Returns the next work on a repository, with the time at which it is due.
fn next_work(view: &View<'_>, subject: &Subject<'_>, is_read: bool) -> Option<(Timestamp, Work)> {
    if subject.is_held(view.now) {
        return None;
    }

    let (now, record) = (view.now, &subject.record);
    let backup = subject.due(view.unsaved_since, now);
    let mut due: Vec<_> = backup.map(|at| (at, Work::Backup)).into_iter().collect();

    let is_reachable = queue_of(subject).is_none_or(|home| !is_down(view.state, home));
    if let Some(last) = subject.last()
        && is_reachable
        && subject.times != BackupTimes::Off
    {
        let after = |at: Option<Timestamp>, interval: Duration, failure: Option<&BackupFailure>| {
            let at = past(at.unwrap_or(subject.since), now).after(interval);
            failure.map_or(at, |failure| retry_at(failure, now))
        };
        let failure = record.check_failure.as_ref();
        due.push((
            after(record.checked_at, CHECK_INTERVAL, failure),
            Work::Check,
        ));

        let is_sound = record.damage.is_none() && record.failure.is_none();
        if is_sound && !subject.keep.all && !is_read {
            let failure = record.retention_failure.as_ref();
            due.push(if record.needs_retention {
                (
                    after(Some(last.started_at), Duration::ZERO, failure),
                    Work::Forget,
                )
            } else {
                (
                    after(record.pruned_at, PRUNE_INTERVAL, failure),
                    Work::Prune,
                )
            });
        }
    }
    due.into_iter().min()
}

/// Returns `first` and the volumes that must be saved at the same instant, in order.
fn saved_together(
    view: &View<'_>,
    home: NodeId,
    first: &Subject<'_>,
    subjects: &[Subject<'_>],
) -> Vec<String> {
    let tasks = view.state.tasks_on(home);
    let tasks = tasks.filter(|task| !task.status.state.is_terminal());
    let mut mounted: Vec<BTreeSet<String>> = tasks.map(|t| used_volumes(t).collect()).collect();
    let mut group = BTreeSet::from([first.name.to_owned()]);
    while let Some(index) = mounted.iter().position(|names| !names.is_disjoint(&group)) {
        group.extend(mounted.swap_remove(index));
    }

    // A directory is copied with a pause, so it does not follow another volume's schedule.
    let joins = |other: &Subject<'_>| {
        let is_wanted = first.record.is_requested || other.is_image() || other.times == first.times;
        other.record.is_requested || (is_wanted && other.times != BackupTimes::Off)
    };
    subjects
        .iter()
        .filter(|other| group.contains(other.name) && queue_of(other) == Some(home))
        .filter(|other| !other.is_held(view.now) && joins(other))
        .map(|other| other.name.to_owned())
        .collect()
}
