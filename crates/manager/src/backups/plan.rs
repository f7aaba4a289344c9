//! Selects each node's next job: the one that has been due for the longest time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Timestamp,
    object::{BackupFailure, OperationSource, kind},
    spec::BackupTimes,
};

use super::{
    node::is_down,
    project, repository,
    run_id::{self, Scope},
    subject::{self, Subject, past, retry_at},
};
use crate::volumes::sets;

const CHECK_INTERVAL: Duration = Duration::from_hours(24);
const PRUNE_INTERVAL: Duration = Duration::from_hours(7 * 24);

/// A sequence of jobs: those of a node's volumes, or with `None` those of the leader.
pub(super) type Queue = Option<NodeId>;

pub(super) struct View<'a> {
    pub(super) state: &'a State,
    pub(super) now: Timestamp,
    /// The time of the oldest change that the last backup of the cluster lacks.
    pub(super) unsaved_since: Option<Timestamp>,
    pub(super) running: &'a [Job],
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) work: Work,
    /// Only a backup has more than one.
    pub(super) names: Vec<String>,
    /// The project that a backup saves, completely or in part.
    pub(super) stack: Option<String>,
    /// The backup of a project occupies all of its homes.
    pub(super) queues: BTreeSet<Queue>,
}

impl Job {
    fn new(work: Work, stack: Option<String>, repositories: BTreeMap<String, Queue>) -> Self {
        let mut queues: BTreeSet<Queue> = repositories.values().copied().collect();
        // A long upload of volumes must not delay the backups of the cluster.
        if queues.len() > 1 {
            queues.remove(&None);
        }
        Self {
            work,
            names: repositories.into_keys().collect(),
            stack,
            queues,
        }
    }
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

pub(super) fn next_jobs(view: &View<'_>) -> Vec<Job> {
    let state = view.state;
    let Some(config) = subject::active_config(state) else {
        return Vec::new();
    };
    let max_jobs = config.body.target.max_jobs();

    let subjects = subject::all(state);
    let read = read_by_restores(state);
    let mut due: Vec<_> = subjects
        .iter()
        .filter(|subject| subject.record.run.is_none())
        .filter_map(|subject| {
            Some((
                next_work(view, subject, read.contains(&*subject.name))?,
                subject,
            ))
        })
        .filter(|((at, _), _)| *at <= view.now)
        .collect();
    due.sort_by_key(|(work, _)| *work);

    let whole = subjects.iter().filter(|subject| subject.project.is_some());
    let projects: BTreeMap<_, _> = whole.map(|subject| (&subject.stack, subject)).collect();
    let new = due
        .into_iter()
        .filter_map(|((_, work), subject)| match work {
            Work::Backup => backup(view, subject, projects.get(&subject.stack).copied()),
            _ => Some(Job::new(work, None, [entry(subject)].into())),
        });

    let mut queues: BTreeSet<Queue> = view
        .running
        .iter()
        .flat_map(|job| job.queues.clone())
        .collect();
    // After a move, the old home may still be working on the repository.
    let mut names: BTreeSet<String> = view
        .running
        .iter()
        .flat_map(|job| job.names.clone())
        .collect();
    let startable = unfinished_runs(view).into_iter().chain(new).filter(|job| {
        if job.names.iter().any(|name| names.contains(name)) {
            return false;
        }

        // A waiting job reserves its queues. Otherwise they might never be free at the same time.
        let is_free = queues.is_disjoint(&job.queues);
        queues.extend(&job.queues);
        names.extend(job.names.iter().cloned());
        is_free
    });
    startable
        .take(max_jobs.saturating_sub(view.running.len()))
        .collect()
}

/// Returns the run that saves `first`, unless it must wait. `whole` is its project.
fn backup(view: &View<'_>, first: &Subject<'_>, whole: Option<&Subject<'_>>) -> Option<Job> {
    let mut saved = BTreeMap::from([entry(first)]);
    if let Some(home) = queue_of(first) {
        saved.extend(saved_together(view, home, first));
    }

    let Some((whole, stack)) = whole.zip(first.stack.as_ref()) else {
        return Some(Job::new(Work::Backup, None, saved));
    };
    let members = whole.members();
    let is_running = members
        .iter()
        .chain([whole])
        .any(|own| own.record.run.is_some());
    if is_running || project::must_wait(view.state, stack, whole.record.is_requested, view.now) {
        return None;
    }

    let is_due = |own: &&Subject<'_>| own.due(None, view.now).is_some_and(|at| at <= view.now);
    let ready = members.iter().filter(|member| !member.is_held(view.now));
    saved.extend(ready.clone().filter(is_due).map(entry));
    if is_due(&whole)
        || members
            .iter()
            .all(|member| saved.contains_key(&*member.name))
    {
        saved.extend(ready.chain([whole]).map(entry));
    }
    Some(Job::new(Work::Backup, Some(stack.clone()), saved))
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

fn entry(subject: &Subject<'_>) -> (String, Queue) {
    (subject.name.clone().into_owned(), queue_of(subject))
}

/// Returns the jobs that complete the committed runs, as after an election.
fn unfinished_runs(view: &View<'_>) -> Vec<Job> {
    let mut runs: BTreeMap<&str, BTreeMap<String, Queue>> = BTreeMap::new();
    for record in view.state.list::<kind::BackupRecord>() {
        if let Some(run) = &record.body.run {
            let queue = repository::is_volume(&record.name).then_some(run.node);
            runs.entry(&run.id)
                .or_default()
                .insert(record.name.clone(), queue);
        }
    }

    let jobs = runs.into_iter().filter_map(|(id, mut saved)| {
        let scope = run_id::scope(id);
        let (Scope::Part(stack) | Scope::Project(stack)) = scope else {
            return Some(Job::new(Work::Resume, None, saved));
        };

        if scope == Scope::Project(stack) {
            saved.extend(latecomers(view.state, stack, view.now));
        }
        let waits = run_id::fingerprint(id).is_none()
            && project::must_wait(view.state, stack, run_id::is_requested(id), view.now);
        (!waits).then(|| Job::new(Work::Backup, Some(stack.to_owned()), saved))
    });
    jobs.collect()
}

/// Returns the volumes that could join the project's run, such as those of a new deployment.
pub(super) fn latecomers(state: &State, stack: &str, now: Timestamp) -> Vec<(String, Queue)> {
    let whole = project::of_stack(state, stack);
    let members = whole.iter().flat_map(Subject::members);
    members
        .filter(|member| member.record.run.is_none() && !member.is_held(now))
        .map(entry)
        .collect()
}

/// Returns the next work on a repository, with the time at which it is due.
fn next_work(view: &View<'_>, subject: &Subject<'_>, is_read: bool) -> Option<(Timestamp, Work)> {
    let members = subject.members();
    let has_only_held = !members.is_empty() && members.iter().all(|own| own.is_held(view.now));
    if subject.is_held(view.now) || has_only_held {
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

/// Returns the volumes that are saved with `first`, because a task mounts them together.
fn saved_together(view: &View<'_>, home: NodeId, first: &Subject<'_>) -> Vec<(String, Queue)> {
    let group = sets::of_running_tasks(view.state, home, &first.name);

    // A directory is copied with a pause, so it does not follow another volume's schedule.
    let joins = |other: &Subject<'_>| {
        let is_wanted = first.record.is_requested || other.is_image() || other.times == first.times;
        other.record.is_requested || (is_wanted && other.times != BackupTimes::Off)
    };
    group
        .iter()
        .filter_map(|name| subject::named(view.state, name))
        .filter(|other| queue_of(other) == Some(home))
        .filter(|other| other.record.run.is_none() && !other.is_held(view.now) && joins(other))
        .map(|other| entry(&other))
        .collect()
}

/// Returns the number of jobs that would start on an idle cluster.
pub(crate) fn count_jobs(state: &State, now: Timestamp) -> usize {
    next_jobs(&View {
        state,
        now,
        unsaved_since: None,
        running: &[],
    })
    .len()
}
