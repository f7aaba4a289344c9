//! Converts the state of a project's automatic updates to the API's types.

use shoal_engine::clock::now;
use shoal_manager::{
    Control, State,
    projects::follow::{self, short_id},
};
use shoal_types::{
    object::{AccessRole, Attempt, FollowedGit, Following, Revision, Tried},
    unattended::{Outcome, Report},
};

use crate::{
    server::{error::ApiResult, routes::deployment_history::show_commit},
    wire::{self, FollowPhase, UpdateOutcome},
};

pub(super) async fn show(control: &Control, stack: &str) -> ApiResult<wire::FollowStatus> {
    let state = control.state().await?;
    let is_followed = follow::is_followed(&state, stack);
    let Some(following) = follow::of(&state, stack).filter(|_| is_followed) else {
        let phase = if is_followed {
            FollowPhase::Current
        } else {
            FollowPhase::Off
        };
        return Ok(wire::FollowStatus {
            phase,
            ..wire::FollowStatus::default()
        });
    };

    let running = following.attempt.clone().filter(|own| own.runs > 0);
    let pending = running.or_else(|| follow::next(&state, stack, following, now()));
    let (phase, reason) = phase(&state, following, pending.as_ref());
    let git = following.git.as_ref();
    let key = git.and_then(|git| git.credentials.key.as_ref());
    let waiting = following
        .images
        .candidates
        .iter()
        .filter_map(|(service, new)| {
            let text = shoal_manager::projects::updates::describe(&following.images, new)?;
            Some((service.clone(), format!("{} {text}", new.image)))
        });

    Ok(wire::FollowStatus {
        phase,
        reason: reason.to_owned(),
        git: git.map(show_settings),
        deploy_key: key.map(|key| key.public.clone()).unwrap_or_default(),
        head: following.newest().to_owned(),
        forge: git.map(|git| forge(&state, git)).unwrap_or_default(),
        forge_error: following.forge_error.clone().unwrap_or_default(),
        previews: follow::previews(&state, stack)
            .map(|(name, _)| name.to_owned())
            .collect(),
        preview_of: (following.preview.as_ref())
            .map(|own| own.project.clone())
            .unwrap_or_default(),
        output: control.follow_output(stack),
        checked_at: wire::Time(git.and_then(|_| control.follow_checked_at(stack))),
        pending: pending
            .as_ref()
            .map(|own| short_id(&own.revision))
            .or_else(|| Some(format!("{:.7}", following.gate.waiting.last()?.commit)))
            .unwrap_or_default(),
        last_commit: following.last_commit.as_ref().map(show_result),
        last_images: following.last_images.as_ref().map(show_result),
        waiting_images: waiting.collect(),
        open_images: following.images.failures.iter().map(show_result).collect(),
        ..wire::FollowStatus::default()
    })
}

fn phase<'a>(
    state: &State,
    following: &'a Following,
    pending: Option<&'a Attempt>,
) -> (FollowPhase, &'a str) {
    if let Some(pause) = follow::pause_of(state, following) {
        return (FollowPhase::Paused, pause.reason());
    }

    let error = following
        .poll_error
        .as_ref()
        .or_else(|| {
            following
                .gate
                .error
                .as_ref()
                .filter(|_| !following.gate.is_stale)
        })
        .or(following.images.error.as_ref());
    let failure = follow::results(following).find(|tried| !follow::is_success(tried));
    match (pending, error, failure.map(|tried| tried.report.outcome)) {
        (Some(attempt), ..) if attempt.errors > 0 => (FollowPhase::Retrying, &attempt.error),
        (Some(_), ..) => (FollowPhase::Deploying, ""),
        (None, Some(error), _) => (FollowPhase::Unreachable, error),
        (None, None, _) if let Some(own) = following.gate.waiting.last() => {
            let is_blocked = own.is_blocked && !following.gate.is_stale;
            (
                if is_blocked {
                    FollowPhase::Blocked
                } else {
                    FollowPhase::Checking
                },
                &own.reason,
            )
        }
        (None, None, _) if following.git.is_some() && following.head.is_empty() => (
            FollowPhase::Checking,
            "the repository has not been polled yet",
        ),
        (None, None, Some(Outcome::Hazard)) => (FollowPhase::Waiting, ""),
        (None, None, Some(_)) => (FollowPhase::Failed, ""),
        (None, None, None) => (FollowPhase::Current, ""),
    }
}

/// Returns the address of the connected forge that has the repository, or an empty text.
pub(super) fn forge(state: &State, git: &FollowedGit) -> String {
    let found = follow::forge_of(state, &git.source);
    found
        .map(|(forge, _)| forge.url.clone())
        .unwrap_or_default()
}

fn show_settings(git: &FollowedGit) -> wire::FollowRequest {
    let pipeline = git.pipeline.clone();
    wire::FollowRequest {
        pipeline: Some(wire::Pipeline {
            wait_for: pipeline.wait_for,
            ignore_checks: pipeline.ignores_checks,
            from: pipeline.images_from,
            previews: pipeline.has_previews,
            preview_data: pipeline.preview_data,
        }),
        source: git.source.familiar().to_string(),
        interval: i64::try_from(git.interval.as_nanos()).unwrap_or(i64::MAX),
        allow: git.grant.allow.iter().map(ToString::to_string).collect(),
        admin: git.grant.role == AccessRole::Admin,
        stored: git
            .stored
            .iter()
            .map(|(path, file)| wire::StoredFile {
                path: path.clone(),
                has_content: file.content.is_some(),
                is_directory: file.is_directory,
                replaces: file.replaces.clone(),
                mode: file.attributes.mode,
                uid: file.attributes.owner.0,
                gid: file.attributes.owner.1,
                ..wire::StoredFile::default()
            })
            .collect(),
        files: git.selection.files.clone(),
        profiles: git.selection.profiles.clone(),
        environment: git.selection.environment.clone().unwrap_or_default(),
        host_key: git.credentials.host_key.clone().unwrap_or_default(),
        ..wire::FollowRequest::default()
    }
}

fn show_result(tried: &Tried) -> wire::UpdateResult {
    wire::UpdateResult {
        revision: short_id(&tried.revision),
        images: match &tried.revision {
            Revision::Commit(_) => wire::Map::new(),
            Revision::Images(images) => images.clone(),
        },
        ended_at: tried.ended_at.into(),
        ..show_report(tried.report.clone())
    }
}

pub(super) fn show_report(report: Report) -> wire::UpdateResult {
    let commit = report.commit.map(show_commit);
    wire::UpdateResult {
        revision: commit
            .as_ref()
            .map(wire::DeploymentCommit::short)
            .unwrap_or_default(),
        commit,
        outcome: match report.outcome {
            Outcome::Deployed => UpdateOutcome::Deployed,
            Outcome::Unchanged => UpdateOutcome::Unchanged,
            Outcome::Planned => UpdateOutcome::Planned,
            Outcome::Hazard => UpdateOutcome::Hazard,
            Outcome::RehearsalFailed => UpdateOutcome::RehearsalFailed,
            Outcome::Inconclusive => UpdateOutcome::Inconclusive,
            _ => UpdateOutcome::Failed,
        },
        error: report.error,
        output: report.output,
        hazards: report
            .hazards
            .into_iter()
            .map(|hazard| (hazard.id, hazard.text))
            .collect(),
        missing: report.missing.iter().map(ToString::to_string).collect(),
        needs_admin: report.needs_admin,
        missing_variables: report.missing_variables,
        missing_env_files: report.missing_env_files,
        ..wire::UpdateResult::default()
    }
}
