//! Decides when repositories are polled and deployments start. It does no IO.
//!
//! The planner's memory only delays and limits work, so a new leader starts with an empty one.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    git::{GitError, Refs},
    object::{Attempt, FollowedGit, Following, ForkPurpose, Grant, Pause, Revision},
    unattended::{Job, Outcome, Report, caller_name},
};

use super::{
    attempt::{self, MAX_QUIET_ERRORS, MAX_RUNS},
    gate,
};
use crate::{
    projects::{
        deployments,
        following::{self, edit, of, pause_of},
        forks, stacks,
    },
    variables,
    volumes::nodes::is_drained,
};

/// The limit for all deployments, and for those that have started within [`TURN`].
pub(super) const MAX_DEPLOYMENTS: usize = 16;
const MAX_NEW_DEPLOYMENTS: usize = 4;

/// How long a deployment or rehearsal keeps others waiting. After that, it may be hanging.
const TURN: Duration = Duration::from_secs(30);
/// Limits the polls that have started within [`BURST`], so hanging ones block no others.
const MAX_NEW_POLLS: usize = 4;
const BURST: Duration = Duration::from_secs(2);
const FIRST_RETRY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    /// The monotonic time, for delays.
    pub(super) steady: Timestamp,
    /// The time for records.
    pub(super) wall: Timestamp,
}

#[derive(Debug)]
pub(super) enum Action {
    Commit(Vec<Change>),
    /// Lists the references, and passes them to [`Planner::polled`].
    Poll(Box<Poll>),
    /// Commits the changes, runs the job if that succeeds, and calls [`Planner::ended`].
    Deploy(Vec<Change>, Box<Run>),
    /// Ends the deployment of this stack without a report.
    Cancel(String),
    /// A repository or credential is no longer in use.
    Disconnect,
}

#[derive(Debug, Clone)]
pub(super) struct Poll {
    pub(super) git: FollowedGit,
    /// The projects that use the repository, each with its head before the poll.
    pub(super) heads: Vec<(String, String)>,
}

#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) attempt: Attempt,
    started_at: Timestamp,
    pub(super) job: Job,
    pub(super) grant: Grant,
    /// `None` for an update of images.
    pub(super) git: Option<FollowedGit>,
}

/// A repository and its credentials.
#[derive(Debug)]
struct Remote {
    git: FollowedGit,
    polled_at: Timestamp,
    is_polling: bool,
    errors: u32,
}

#[derive(Debug, Default)]
struct Project {
    running: Option<Attempt>,
    started_at: Timestamp,
    ended_at: Timestamp,
    rehearses: bool,
}

#[derive(Debug, Default)]
pub(super) struct Planner {
    remotes: Vec<Remote>,
    projects: BTreeMap<String, Project>,
    ahead_since: Option<Timestamp>,
}

impl Planner {
    pub(super) fn decide(&mut self, state: &State, now: Now) -> Vec<Action> {
        let mut actions = Vec::new();
        self.projects.retain(|stack, project| {
            let following = of(state, stack);
            let stored = following.and_then(|own| own.attempt.as_ref());
            if project
                .running
                .take_if(|running| !is_same_run(stored, running))
                .is_some()
            {
                actions.push(Action::Cancel(stack.clone()));
            }
            following.is_some()
        });

        // Previews go last. Otherwise the project that has waited longest goes first.
        let mut records: Vec<_> = following::all(state).collect();
        records.sort_by_cached_key(|&(stack, following)| {
            (
                following.preview.is_some(),
                self.projects.get(stack).map(|own| own.ended_at),
                stack,
            )
        });

        self.ahead_since =
            stacks::has_node_ahead(state).then(|| self.ahead_since.unwrap_or(now.steady));
        match self.ahead_since {
            None => {
                self.polls(state, &records, now, &mut actions);
                actions.extend(
                    records
                        .iter()
                        .filter_map(|(stack, following)| self.step(state, stack, following, now)),
                );
            }
            Some(since) if now.steady.since(since) >= stacks::AHEAD_LIMIT => {
                actions.extend(records.iter().map(|(stack, _)| {
                    Action::Commit(edit(state, stack, |own| {
                        (own.epoch, own.attempt) = (None, None);
                    }))
                }));
            }
            Some(_) => {}
        }
        actions.retain(|action| !matches!(action, Action::Commit(changes) if changes.is_empty()));
        actions
    }

    fn polls(
        &mut self,
        state: &State,
        records: &[(&str, &Following)],
        now: Now,
        actions: &mut Vec<Action>,
    ) {
        let active: Vec<(_, &FollowedGit)> = records
            .iter()
            .filter(|(_, following)| pause_of(state, following).is_none())
            .filter_map(|record| Some((*record, record.1.git.as_ref()?)))
            .collect();

        let mut used = vec![false; self.remotes.len()];
        let mut due = Vec::new();
        for ((_, following), git) in &active {
            let known = self
                .remotes
                .iter()
                .position(|remote| is_same_remote(&remote.git, git));
            let index = known.unwrap_or(self.remotes.len());
            if known.is_none() {
                used.push(true);
                self.remotes.push(Remote {
                    git: FollowedGit::clone(git),
                    polled_at: Timestamp::EPOCH,
                    is_polling: false,
                    errors: 0,
                });
            }
            used[index] = true;

            let remote = &self.remotes[index];
            // A new preview has no commit yet.
            let is_new = following.newest().is_empty() && following.poll_error.is_none();
            let interval = if is_new && remote.errors == 0 {
                FollowedGit::MIN_INTERVAL
            } else {
                git.interval
            };
            let due_at = remote.polled_at.after(delay(interval, remote.errors));
            if !remote.is_polling && due_at <= now.steady {
                due.push((remote.polled_at, index));
            }
        }
        due.sort_unstable();
        due.dedup();

        let is_new =
            |remote: &&Remote| remote.is_polling && now.steady.since(remote.polled_at) < BURST;
        due.truncate(MAX_NEW_POLLS.saturating_sub(self.remotes.iter().filter(is_new).count()));
        for (_, index) in due {
            let remote = &mut self.remotes[index];
            (remote.is_polling, remote.polled_at) = (true, now.steady);
            let users = active
                .iter()
                .filter(|(_, git)| is_same_remote(git, &remote.git));
            let heads = users.map(|((stack, following), _)| {
                ((*stack).to_owned(), following.newest().to_owned())
            });
            actions.push(Action::Poll(Box::new(Poll {
                git: remote.git.clone(),
                heads: heads.collect(),
            })));
        }

        let (count, mut used) = (used.len(), used.into_iter());
        self.remotes
            .retain(|remote| used.next() == Some(true) || remote.is_polling);
        actions.extend((self.remotes.len() < count).then_some(Action::Disconnect));
    }

    /// Returns whether the result should be stored with [`store_poll`].
    pub(super) fn polled(&mut self, poll: &Poll, is_ok: bool) -> bool {
        let remote = self
            .remotes
            .iter_mut()
            .find(|remote| is_same_remote(&remote.git, &poll.git));
        remote.is_some_and(|remote| {
            remote.is_polling = false;
            remote.errors = if is_ok {
                0
            } else {
                remote.errors.saturating_add(1)
            };
            is_ok || remote.errors > MAX_QUIET_ERRORS
        })
    }

    fn step(
        &mut self,
        state: &State,
        stack: &str,
        following: &Following,
        now: Now,
    ) -> Option<Action> {
        let is_removed = following.pause == Some(Pause::Removal)
            && state.services_in_stack(stack).next().is_none();
        if is_removed || following::is_plain_fork(state, stack) {
            return Some(Action::Commit(Vec::from_iter(
                state.edit_project(stack, |own| own.source = None),
            )));
        }
        if self
            .projects
            .get(stack)
            .is_some_and(|own| own.running.is_some())
        {
            return None;
        }

        let Some(mut run) = next_run(state, stack, following, now.wall) else {
            following.attempt.as_ref()?;
            return Some(Action::Commit(edit(state, stack, |own| own.attempt = None)));
        };
        following::check_may_update(state, stack).ok()?;
        if run.attempt.runs >= MAX_RUNS {
            let error = format!(
                "the deployment was interrupted {MAX_RUNS} times: check the memory and the logs of the managers"
            );
            let report = Report {
                error,
                ..Report::default()
            };
            let give_up = |own: &mut Following| attempt::finish(own, run.attempt, report, now.wall);
            return Some(Action::Commit(edit(state, stack, give_up)));
        }

        let running = self.projects.values().filter(|own| own.running.is_some());
        let mut new = running
            .clone()
            .filter(|own| now.steady.since(own.started_at) < TURN);
        let is_full =
            running.count() >= MAX_DEPLOYMENTS || new.clone().count() >= MAX_NEW_DEPLOYMENTS;
        let is_rehearsing = new.any(|own| own.rehearses);
        let project = self.projects.entry(stack.to_owned()).or_default();
        let interval = following
            .git
            .as_ref()
            .map_or(FIRST_RETRY, |git| git.interval);
        let retry_at = project.ended_at.after(delay(interval, run.attempt.errors));
        // A newer commit may be the fix, so it does not wait for the backoff of its predecessor.
        let is_retry = run.attempt.errors > 0
            && following
                .attempt
                .iter()
                .any(|old| old.revision == run.attempt.revision);
        if is_full || (project.rehearses && is_rehearsing) || (is_retry && now.steady < retry_at) {
            return None;
        }

        run.attempt.runs += 1;
        run.job.may_rehearse = project.rehearses;
        (project.running, project.started_at) = (Some(run.attempt.clone()), now.steady);
        let changes = edit(state, stack, |own| own.attempt = Some(run.attempt.clone()));
        Some(Action::Deploy(changes, Box::new(run)))
    }

    /// Notes the end of `run`, after its report has been stored with [`store_report`].
    pub(super) fn ended(&mut self, run: &Run, outcome: Outcome, now: Now) {
        if let Some(project) = self.projects.get_mut(&run.job.stack)
            && project
                .running
                .take_if(|running| *running == run.attempt)
                .is_some()
        {
            project.ended_at = now.steady;
            project.rehearses |= outcome == Outcome::MustRehearse;
        }
    }
}

fn next_run(state: &State, stack: &str, following: &Following, now: Timestamp) -> Option<Run> {
    let attempt = attempt::next(state, stack, following, now)?;
    let git = following.git.clone();
    // An image update obeys the recipe, so it has only the rights of a token that has written that.
    let obeys_token = matches!(attempt.revision, Revision::Images(_))
        && deployments::recipe::of(state, stack).is_some_and(|recipe| recipe.token.is_some());
    let grant = git
        .as_ref()
        .filter(|_| !obeys_token)
        .map(|git| git.grant.clone());
    Some(Run {
        started_at: now,
        job: attempt::job(state, stack, following, &attempt)?,
        grant: grant.or_else(|| following::grant(state, stack))?,
        git: git.filter(|_| matches!(attempt.revision, Revision::Commit(_))),
        attempt,
    })
}

/// Returns the time until the next try, after `errors` consecutive ones have failed.
fn delay(interval: Duration, errors: u32) -> Duration {
    let first = interval.min(FIRST_RETRY);
    let cap = first * 10;
    errors.checked_sub(1).map_or(interval, |earlier| {
        shoal_backoff::delay(first, cap, earlier)
    })
}

fn is_same_run(stored: Option<&Attempt>, run: &Attempt) -> bool {
    stored.is_some_and(|own| {
        (&own.revision, own.created_at, own.runs) == (&run.revision, run.created_at, run.runs)
    })
}

fn is_same_remote(one: &FollowedGit, other: &FollowedGit) -> bool {
    one.source.url == other.source.url && one.credentials == other.credentials
}

/// Returns the command that records a poll of `git` for `stack`, whose head was `head` before it.
pub(super) fn store_poll(
    state: &State,
    (stack, head): &(String, String),
    git: &FollowedGit,
    refs: &Result<Refs, GitError>,
    now: Timestamp,
) -> Vec<Change> {
    edit(state, stack, |following| {
        // A slow poll must not replace the result of a later one.
        let current = following
            .git
            .as_ref()
            .filter(|own| is_same_remote(own, git) && following.newest() == head);
        let Some(current) = current else { return };

        let refs = refs.as_ref().map_err(Clone::clone);
        match refs.and_then(|refs| refs.commit(&current.source.reference)) {
            Ok(commit) => {
                gate::offer(following, &commit, following::is_gated(state, current), now);
                following.poll_error = None;
            }
            // Messages contain durations and ports, so storing each would write at every poll.
            Err(error) => {
                following.poll_error.get_or_insert(error.message);
            }
        }
    })
}

/// Returns the command that records the report of `run`, unless that run was cancelled.
pub(super) fn store_report(
    state: &State,
    run: &Run,
    report: &Report,
    now: Timestamp,
) -> Vec<Change> {
    // The command's last error only says that the deployment was undone.
    let (stack, mut report) = (&run.job.stack, report.clone());
    if let Some(entry) = deployments::history(state, stack, now).pop()
        && report.outcome == Outcome::Failed
        && entry.deployer.token == caller_name(stack)
        && entry.started_at >= run.attempt.created_at
        && !entry.error.0.is_empty()
    {
        report.error = entry.error.0;
    }
    variables::mask(state, stack, [&mut report.error, &mut report.output]);

    // The gate may have been added during the run, and the newer commit has not passed it.
    let git = of(state, stack).and_then(|own| own.git.as_ref());
    if report.outcome == Outcome::Superseded
        && git.is_some_and(|git| following::is_gated(state, git))
    {
        report.commit = None;
    }

    // A node that was lost, returned or drained during the rehearsal is the likely cause. So is
    // the fault that has interrupted an earlier run, because nodes need time to reconnect.
    // Another project's rehearsal may have taken the memory or the disk space.
    let is_disturbed = run.attempt.errors < MAX_QUIET_ERRORS
        && (run.attempt.runs > 1
            || state
                .forks()
                .any(|(_, fork)| fork.purpose == ForkPurpose::Rehearsal && fork.source != *stack)
            || state.nodes().any(|node| {
                node.status.since > run.started_at
                    || (is_drained(node) && node.meta.updated_at > run.started_at)
            }));
    if report.outcome == Outcome::Inconclusive
        && (is_disturbed || forks::waits_for_node(state, stack))
    {
        report.outcome = Outcome::Transient;
    }
    // The revision is not at fault if the project was stopped during the run.
    if matches!(
        report.outcome,
        Outcome::Failed | Outcome::RehearsalFailed | Outcome::Inconclusive
    ) && following::check_may_update(state, stack).is_err()
    {
        report.outcome = Outcome::Transient;
    }

    edit(state, stack, |following| {
        if let Some(stored) = following
            .attempt
            .take_if(|own| is_same_run(Some(own), &run.attempt))
        {
            attempt::finish(following, stored, report, now);
        }
    })
}
