//! Decides what the commands of people do to a project's automatic updates.
//!
//! An automatic update gets the lease only while its attempt is stored and the updates are not
//! paused. A rollback pauses them, and so does a person's deployment of a project that follows Git.
//! The pause is part of the command that grants the lease, so no update can start in between.

use shoal_raft_store::{Change, State};
use shoal_types::{
    ServiceId, Timestamp,
    object::{
        Attempt, Deployer, FollowedGit, Following, HistoryEntry, HistoryResult, Pause, Revision,
    },
    selection::SourceRecord,
    spec::stack_of,
    unattended::{Outcome, Report, Rollout, caller_name},
};

use super::{
    attempt::{self, is_success, results, short_id},
    gate,
};
use crate::{
    ControlError,
    projects::{
        deployments::{self, recipe},
        following::{edit, forge_of, is_gated, of, pause, pause_of},
        stack_record::epoch,
        updates,
    },
};

/// The decisions of `shoal project sync`.
#[derive(Debug, Clone, Default)]
pub struct Consent {
    pub resume: bool,
    /// The failed or waiting revision to try again, the live commit, or empty.
    pub revision: String,
    pub accept: Vec<String>,
    pub carry_data: bool,
    pub skips_rehearsal: bool,
    /// `revision` is deployed although it waits at the gate.
    pub skips_checks: bool,
}

/// The services may differ from any commit now, so the head is deployed even if it has been tried.
fn resume(state: &State, following: &mut Following) {
    (following.epoch, following.pause) = (epoch(state), None);
    (following.attempt, following.last_commit) = (None, None);
    // The head may be the faulty commit whose revert is still being checked.
    if !following.gate.waiting.is_empty() {
        following.head.clear();
        following.gate.is_stale = true;
    }
    updates::reopen(following);
}

/// Returns the changes that accompany a new lease of `stack`.
pub(crate) fn before_lease(
    state: &State,
    stack: &str,
    holder: &Deployer,
    is_rollback: bool,
    entry: Option<&HistoryEntry>,
) -> Result<Vec<Change>, ControlError> {
    let following = of(state, stack);
    if holder.token == caller_name(stack) {
        let is_wanted =
            following.is_some_and(|own| own.attempt.is_some() && pause_of(state, own).is_none());
        let begin = |own: &mut Following| {
            if let Some(attempt) = own
                .attempt
                .as_mut()
                .filter(|_| entry.is_none_or(|entry| !entry.is_rehearsal))
            {
                let commit = match &attempt.revision {
                    Revision::Commit(hash) => hash.clone(),
                    Revision::Images(_) => String::new(),
                };
                attempt.rollout.take_if(|own| own.commit != commit);
                attempt
                    .rollout
                    .get_or_insert_with(|| Rollout {
                        since: state.clock(),
                        commit,
                        runs: 0,
                    })
                    .runs += 1;
            }
        };
        return is_wanted.then(|| edit(state, stack, begin)).ok_or_else(|| {
            ControlError::precondition(format!("the automatic update of {stack} was cancelled"))
        });
    }

    // A deployment with a cause, such as a changed variable, keeps the code that is live.
    let has_files = entry.is_none_or(|entry| entry.cause.is_empty() && !entry.is_rehearsal);
    Ok(match following {
        _ if is_rollback => pause(state, stack, Pause::Rollback),
        Some(own) if has_files && own.git.is_some() => pause(state, stack, Pause::Deployment),
        // Without Git, these files are the new basis of the image updates.
        Some(_) if has_files => edit(state, stack, |own| resume(state, own)),
        _ => Vec::new(),
    })
}

/// Returns the command that must precede a person's removal of a service. Docker's `stack rm`
/// is only a series of those, and no update may create the services again.
pub(crate) fn before_removal(state: &State, id: ServiceId) -> Vec<Change> {
    let spec = state
        .service(&id)
        .map(|service| &service.spec)
        .filter(|spec| !spec.is_one_off());
    let Some((spec, stack)) = spec.and_then(|spec| Some((spec, stack_of(&spec.labels)?))) else {
        return Vec::new();
    };

    let is_last = state
        .services_in_stack(stack)
        .all(|other| other.id == id || other.spec.is_one_off());
    let is_lasting = !spec.mode.is_job() || spec.extensions.schedule.is_some();
    match of(state, stack) {
        Some(own) if is_last || (is_lasting && own.git.is_some()) => {
            pause(state, stack, Pause::Removal)
        }
        _ => Vec::new(),
    }
}

/// Returns the command that ends the automatic update of `stack` as a failure, if there is one.
pub(crate) fn cancel(
    state: &State,
    stack: &str,
    reason: &str,
    now: Timestamp,
) -> Option<Vec<Change>> {
    let attempt = of(state, stack)?.attempt.clone()?;
    let report = Report {
        error: format!("the deployment {reason}"),
        ..Report::default()
    };
    Some(edit(state, stack, |own| {
        attempt::finish(own, attempt, report, now);
    }))
}

/// The hazards of `consent` are accepted only if it names `head`.
pub(super) fn follow(
    state: &State,
    stack: &str,
    git: &FollowedGit,
    head: &str,
    consent: &Consent,
) -> Vec<Change> {
    // The checks of the live commit cannot protect anything, and may be long gone.
    let mut entries = deployments::history(state, stack, state.clock()).into_iter();
    let live = entries.rfind(|own| own.result == HistoryResult::Deployed);
    let is_live =
        (live.and_then(|own| own.commit)).is_some_and(|own| own.hash == head && !own.is_dirty);
    let waits = is_gated(state, git) && !(is_live && git.pipeline.images_from.is_empty());

    edit(state, stack, |following| {
        resume(state, following);
        (following.git, following.poll_error) = (Some(git.clone()), None);
        (following.head, following.forge_error) = (String::new(), None);
        gate::offer(following, head, waits, state.clock());

        if consent.revision != head {
            return;
        }
        let accept = consent.accept.clone();
        if let Some(waiting) = following.gate.waiting.last_mut() {
            waiting.accept = accept;
        } else {
            let first = attempt::new(Revision::Commit(head.to_owned()), state.clock());
            following.attempt = Some(Attempt { accept, ..first });
        }
    })
}

/// Fails if the cluster cannot do what the pipeline of `git` asks for, or must not.
pub(super) fn check_pipeline(
    state: &State,
    stack: &str,
    git: &FollowedGit,
) -> Result<(), ControlError> {
    let (pipeline, data) = (&git.pipeline, git.pipeline.preview_data.as_str());
    let sources = recipe::of(state, data).and_then(|own| SourceRecord::parse(&own.sources));
    let environment = sources.and_then(|own| own.selection.environment);

    let problem = if pipeline.needs_forge() && forge_of(state, &git.source).is_none() {
        format!(
            "the forge of {} is not connected: run shoal forge add",
            git.source.server()
        )
    } else if pipeline.images_from == stack {
        format!("{stack} cannot take its images from itself: name the project that tests them")
    } else if !data.is_empty()
        && matches!(environment.as_deref(), None | Some("production" | "prod"))
    {
        format!(
            "previews cannot copy {data}, because a pull request could read its secrets. Name a project that is deployed with an environment other than production, such as staging"
        )
    } else {
        return Ok(());
    };
    Err(ControlError::precondition(problem))
}

pub(super) fn unfollow(state: &State, stack: &str) -> Vec<Change> {
    edit(state, stack, |following| {
        let old = std::mem::take(following);
        following.epoch = epoch(state);
        following.logins.clone_from(&old.logins);
        if updates::is_followed(state, stack) {
            following.pause = pause_of(state, &old).filter(|pause| *pause != Pause::Deployment);
            following.attempt = old
                .attempt
                .filter(|own| matches!(own.revision, Revision::Images(_)));
            (following.images, following.last_images) = (old.images, old.last_images);
        }
    })
}

pub(super) fn sync(
    state: &State,
    stack: &str,
    consent: &Consent,
    now: Timestamp,
) -> Result<Vec<Change>, ControlError> {
    let Some(following) = of(state, stack) else {
        return Ok(Vec::new());
    };

    if let Some(pause) = pause_of(state, following) {
        if consent.resume {
            return Ok(edit(state, stack, |own| resume(state, own)));
        }
        return Err(ControlError::precondition(format!(
            "the automatic updates of {stack} are paused, because {}. To deploy the newest \
             revision and continue, run: shoal project -p {stack} sync --resume",
            pause.reason()
        )));
    }

    if consent.skips_checks {
        let mut waiting = following.gate.waiting.iter();
        let index = waiting.position(|own| own.commit.starts_with(&consent.revision));
        let index = index.filter(|_| consent.revision.len() >= 7).ok_or_else(|| {
            ControlError::precondition(format!(
                "revision {} is not waiting for checks. See the one that is with: shoal project follow",
                consent.revision
            ))
        })?;
        return Ok(edit(state, stack, |own| {
            gate::release(own, index, now);
            own.gate.error = None;
        }));
    }

    let mut attempt = following.attempt.clone();
    if !consent.revision.is_empty() {
        attempt = Some(repetition(following, consent, now)?);
    } else if let Some(open) = &mut attempt {
        // This ends the backoff.
        (open.errors, open.error) = (0, String::new());
    } else if lacks_migrations(state, stack, following) {
        attempt = Some(Attempt {
            is_forced: true,
            ..attempt::new(Revision::Commit(following.head.clone()), now)
        });
    }
    Ok(edit(state, stack, |own| {
        own.attempt = attempt;
        // A check may have been run again.
        own.gate.is_stale = !own.gate.waiting.is_empty();
    }))
}

/// Returns whether the newest commit is live, on data from before its migrations.
fn lacks_migrations(state: &State, stack: &str, following: &Following) -> bool {
    let last = following.last_commit.as_ref();
    last.is_some_and(|last| is_success(last) && last.same_until == following.head)
        && !crate::projects::deployments::unmigrated_volumes(state, stack).is_empty()
}

fn repetition(
    following: &Following,
    consent: &Consent,
    now: Timestamp,
) -> Result<Attempt, ControlError> {
    let is_newest = |revision: &Revision, same_until: &str| match revision {
        Revision::Commit(_) => same_until == following.head,
        Revision::Images(images) => !updates::is_withdrawn(following, images),
    };
    let is_named = |revision: &Revision| match revision {
        Revision::Commit(hash) => hash.starts_with(&consent.revision),
        Revision::Images(_) => short_id(revision) == consent.revision,
    };
    // The live commit is deployed again to apply variables that were only stored.
    let is_plain = consent.accept.is_empty() && !consent.carry_data;
    let tried = results(following).find(|tried| {
        (!is_success(tried) || (is_plain && matches!(tried.revision, Revision::Commit(_))))
            && is_named(&tried.revision)
            && is_newest(&tried.revision, &tried.same_until)
    });
    let Some(tried) = tried.filter(|_| following.attempt.is_none()) else {
        return Err(ControlError::precondition(format!(
            "revision {} is not waiting: a newer one may have replaced it. See it with: shoal project sync",
            consent.revision
        )));
    };

    if is_success(tried) {
        return Ok(Attempt {
            skips_rehearsal: consent.skips_rehearsal,
            is_forced: true,
            ..attempt::new(Revision::Commit(following.head.clone()), now)
        });
    }

    let hazards = tried.report.hazards.iter().map(|hazard| &hazard.id);
    let known: Vec<&String> = hazards.chain(&tried.accept).collect();
    if let Some(id) = consent.accept.iter().find(|id| !known.contains(id)) {
        let message = format!(
            "revision {} has no hazard {id:.200}: copy the hazard from shoal project sync",
            consent.revision
        );
        return Err(ControlError::invalid("Accept", message));
    }

    let revision = match &tried.revision {
        Revision::Commit(_) => Revision::Commit(following.head.clone()),
        Revision::Images(images) => Revision::Images(images.clone()),
    };
    // A person may decide about the hazards of a revision one after another.
    let is_accepted = |id: &&String| consent.accept.contains(id) || tried.accept.contains(id);
    Ok(Attempt {
        accept: known.into_iter().filter(is_accepted).cloned().collect(),
        carry_data: consent.carry_data
            || (tried.carry_data && tried.report.outcome != Outcome::Failed),
        skips_rehearsal: consent.skips_rehearsal,
        is_forced: true,
        ..attempt::new(revision, now)
    })
}
