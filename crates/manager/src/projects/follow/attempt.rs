//! Decides which revision is deployed next, and what the report of a deployment means.

use aws_lc_rs::digest::{SHA256, digest};
use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{Attempt, FollowedGit, Following, PreviewOf, Revision, Tried},
    unattended::{Job, Outcome, Report},
};

use crate::projects::{
    deployments,
    following::{check_may_follow, is_gated, of, pause_of},
    updates,
};

/// A revision fails after this many interruptions, because it may be their cause.
pub(super) const MAX_RUNS: u32 = 10;
/// More consecutive errors of a poll or an attempt than this are a problem.
pub(crate) const MAX_QUIET_ERRORS: u32 = 3;

/// Returns the name of a revision for people.
pub fn short_id(revision: &Revision) -> String {
    match revision {
        Revision::Commit(hash) => format!("{hash:.7}"),
        Revision::Images(images) => {
            let text: String = images.values().map(String::as_str).collect();
            format!("{:.7}", hex::encode(digest(&SHA256, text.as_bytes())))
        }
    }
}

pub fn is_success(tried: &Tried) -> bool {
    matches!(tried.report.outcome, Outcome::Deployed | Outcome::Unchanged)
}

/// Returns the results that no later one has replaced.
pub fn results(following: &Following) -> impl Iterator<Item = &Tried> {
    let last = following.last_commit.iter().chain(&following.last_images);
    last.chain(&following.images.failures)
}

pub(super) fn new(revision: Revision, now: Timestamp) -> Attempt {
    Attempt {
        revision,
        accept: Vec::new(),
        carry_data: false,
        skips_rehearsal: false,
        is_forced: false,
        created_at: now,
        rollout: None,
        runs: 0,
        errors: 0,
        error: String::new(),
    }
}

/// Returns the attempt to run when no other one of `stack` is running.
pub fn next(state: &State, stack: &str, following: &Following, now: Timestamp) -> Option<Attempt> {
    if pause_of(state, following).is_some() || check_may_follow(state, stack).is_err() {
        return None;
    }

    let head = new(Revision::Commit(following.head.clone()), now);
    let last = following.last_commit.as_ref();
    let has_new_commit = following.git.is_some()
        && !following.head.is_empty()
        && last.is_none_or(|last| last.same_until != following.head);

    if let Some(open) = &following.attempt {
        match &open.revision {
            Revision::Commit(hash) if *hash == following.head => return Some(open.clone()),
            Revision::Commit(_) if following.head.is_empty() => {}
            // The consent was for the earlier commit only.
            Revision::Commit(_) => {
                return Some(Attempt {
                    is_forced: open.is_forced || open.runs > 0,
                    created_at: open.created_at,
                    rollout: open.rollout.clone(),
                    errors: open.errors,
                    error: open.error.clone(),
                    ..head
                });
            }
            Revision::Images(images) => {
                let yields = has_new_commit || updates::is_withdrawn(following, images);
                if open.runs > 0 || !yields {
                    return Some(open.clone());
                }
            }
        }
    }

    if has_new_commit {
        return Some(head);
    }
    updates::due(state, stack, following).map(|images| new(Revision::Images(images), now))
}

/// Returns a job that deploys the files that `git` selects.
pub(super) fn checkout_job(state: &State, stack: &str, git: &FollowedGit) -> Job {
    let (following, source) = (of(state, stack), &git.pipeline.images_from);
    Job {
        stack: stack.to_owned(),
        selection: git.selection.clone(),
        logins: following.map(|own| own.logins.clone()).unwrap_or_default(),
        is_first: following.is_none_or(|own| own.last_commit.is_none()),
        promotion: (!source.is_empty()).then(|| deployments::promotion(state, source)),
        lifetime: following
            .and_then(|own| own.preview.as_ref())
            .map(|_| PreviewOf::LIFETIME),
        has_previews: git.pipeline.has_previews,
        ..Job::default()
    }
}

pub(super) fn job(
    state: &State,
    stack: &str,
    following: &Following,
    attempt: &Attempt,
) -> Option<Job> {
    let job = match &attempt.revision {
        Revision::Commit(hash) => {
            let last = following
                .last_commit
                .as_ref()
                .filter(|_| !attempt.is_forced);
            let git = following.git.as_ref()?;
            Job {
                expected: hash.clone(),
                is_pinned: is_gated(state, git),
                unless: last.and_then(|last| last.report.inputs.clone()),
                ..checkout_job(state, stack, git)
            }
        }
        Revision::Images(images) => Job {
            stack: stack.to_owned(),
            images: images.clone(),
            ..Job::default()
        },
    };

    Some(Job {
        accept: attempt.accept.clone(),
        carry_data: attempt.carry_data,
        skips_rehearsal: attempt.skips_rehearsal,
        rollout: attempt.rollout.clone(),
        ..job
    })
}

/// Records the end of a run of `attempt`.
pub(super) fn finish(
    following: &mut Following,
    mut attempt: Attempt,
    report: Report,
    now: Timestamp,
) {
    let outcome = report.outcome;
    match outcome {
        Outcome::Interrupted | Outcome::MustRehearse => {}
        // Each of these retries restarts services, so they must end.
        Outcome::Transient if attempt.rollout.iter().any(|own| own.runs >= MAX_RUNS) => {
            return conclude(
                following,
                attempt,
                Report {
                    outcome: Outcome::Failed,
                    ..report
                },
                now,
            );
        }
        Outcome::Transient => {
            // The checkout has succeeded, so the child may have changed services.
            attempt.is_forced |= report.commit.is_some();
            attempt.errors = attempt.errors.saturating_add(1);
            attempt.error = report.error;
        }
        Outcome::Superseded => {
            // The run was cancelled, so its successor reports a result even if it is a revert.
            attempt.is_forced |= !report.error.is_empty();
            // Without a commit that may replace it, the next poll finds one.
            if attempt.revision == Revision::Commit(following.head.clone()) {
                following.head = report.commit.map(|own| own.hash).unwrap_or_default();
            }
        }
        Outcome::Skipped => {
            if let (Some(last), Revision::Commit(hash)) =
                (&mut following.last_commit, attempt.revision)
            {
                last.same_until = hash;
            }
            following.attempt = None;
            return;
        }
        Outcome::Deployed
        | Outcome::Unchanged
        | Outcome::Planned
        | Outcome::Hazard
        | Outcome::RehearsalFailed
        | Outcome::Inconclusive
        | Outcome::Failed => return conclude(following, attempt, report, now),
    }

    if outcome != Outcome::Interrupted {
        attempt.runs = attempt.runs.saturating_sub(1);
    }
    following.attempt = Some(attempt);
}

fn conclude(following: &mut Following, attempt: Attempt, report: Report, now: Timestamp) {
    let failures = results(following).filter(|tried| !is_success(tried));
    let started_at = failures.map(|tried| tried.started_at).min();

    let (last, same_until) = match &attempt.revision {
        Revision::Commit(hash) => {
            if matches!(report.outcome, Outcome::Deployed | Outcome::Unchanged) {
                updates::reopen(following);
            }
            (&mut following.last_commit, hash.clone())
        }
        Revision::Images(images) => {
            updates::settle(following, images, &report);
            (&mut following.last_images, String::new())
        }
    };
    *last = Some(Tried {
        revision: attempt.revision,
        same_until,
        accept: attempt.accept,
        carry_data: attempt.carry_data,
        started_at: started_at.unwrap_or(attempt.created_at),
        ended_at: now,
        report,
    });
    following.attempt = None;
}
