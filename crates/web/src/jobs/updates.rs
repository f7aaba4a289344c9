//! Deploys the newest commit or images, or an update that waits.

use std::collections::BTreeSet;

use shoal_api_types::wire::{
    AccessRole, FollowPhase, FollowRequest, FollowStatus, SyncRequest, UpdateOutcome, UpdateResult,
};
use shoal_project::{
    error::{Error, Result},
    model::{event::Channel, options::Options, stack::Stack},
    ops::{self, follow::sync},
    plan::safety::Safety,
    run::{context::Context, urls},
    text::shell::quote_if_needed,
};

use super::run::{Run, flags};
use crate::job::Review;

pub(super) async fn newest_images(cx: &Context, run: &Run) -> Result {
    let name = run.target();
    let images = ops::images::newest(cx, name, &[]).await?;
    if images.is_empty() {
        return cx.line(format!("{name} has no new images."));
    }

    let proposal = Box::pin(ops::images::plan(
        cx,
        name,
        &images,
        Options::default(),
        &Safety::default(),
    ))
    .await?;
    run.confirm_and_apply(
        cx,
        &proposal,
        format!(
            "shoal deploy -p {} --update-images --yes",
            quote_if_needed(name)
        ),
    )
    .await?;
    check_urls(cx, run).await
}

pub(super) async fn newest_commit(cx: &Context, run: &Run) -> Result {
    let name = run.target();
    // A plan beside a running deployment would be outdated at once.
    let before = wait(cx, run, cx.follow_status(name).await?).await?;
    let plan = cx.plan_sync(name).await?;
    if let Some(git) = before
        .git
        .clone()
        .filter(|_| plan.needs_admin || !plan.missing.is_empty())
    {
        return Box::pin(with_exceptions(cx, run, git, &plan)).await;
    }
    if plan.outcome == UpdateOutcome::Unchanged && before.phase == FollowPhase::Current {
        return cx.line(format!(
            "{name} already runs the newest commit, {}.",
            plan.title()
        ));
    }

    if is_rejected(&plan) && before.phase == FollowPhase::Current {
        // Until its next poll, the project would claim to be up to date. The plan's error matters more than this one.
        drop(cx.sync_project(name, &SyncRequest::default()).await);
    }

    let resume = before.phase == FollowPhase::Paused;
    if resume {
        cx.note(format!(
            "Automatic updates are {}. This resumes them.",
            before.summary()
        ));
    }
    if plan.may_carry() {
        cx.note("If a volume was only renamed, do not accept its hazard. To keep its data, select Review and deploy on the project's page, once the commit waits there.");
    }
    let command = match &before.last_commit {
        _ if resume => run.command("sync --resume"),
        Some(last) if last.commit == plan.commit => {
            run.command("sync --retry") + &flags("revision", &[&last.revision])
        }
        _ => run.command("sync"),
    };
    let consent = run.confirm(review_of_plan(cx, name, &plan, command).await?)?;
    let mut now = wait(
        cx,
        run,
        cx.sync_project(
            name,
            &SyncRequest {
                resume,
                ..SyncRequest::default()
            },
        )
        .await?,
    )
    .await?;

    // A poll skips a commit that has been tried, even if variables were stored since.
    let is_planned =
        |now: &FollowStatus| plan.commit.as_ref().is_some_and(|own| own.hash == now.head);
    if let Some(last) = before
        .last_commit
        .filter(|last| now.last_commit.as_ref() == Some(last))
    {
        if !is_planned(&now) {
            return Err(Error::message(
                "A newer commit has replaced the planned one. Nothing was deployed.",
            ));
        }
        let request = SyncRequest {
            revision: last.revision,
            ..SyncRequest::default()
        };
        if last.outcome != UpdateOutcome::Hazard
            || !consent
                .accept
                .iter()
                .any(|id| last.hazards.contains_key(id))
        {
            now = wait(cx, run, cx.sync_project(name, &request).await?).await?;
        }
    }

    // The consent applies only to the planned commit, and the leader takes it once that waits.
    if let Some(last) = now.last_commit.clone().filter(|last| !last.is_success())
        && is_planned(&now)
    {
        let accept: Vec<_> = consent
            .accept
            .into_iter()
            .filter(|id| last.hazards.contains_key(id))
            .collect();
        if !accept.is_empty() {
            let request = SyncRequest {
                revision: last.revision,
                accept,
                ..SyncRequest::default()
            };
            now = wait(cx, run, cx.sync_project(name, &request).await?).await?;
        }
    }
    conclude(cx, run, &now, now.last_commit.as_ref()).await
}

/// Deploys a commit that needs more access than the repository has, once an administrator allows it.
async fn with_exceptions(
    cx: &Context,
    run: &Run,
    mut git: FollowRequest,
    refused: &UpdateResult,
) -> Result {
    let (name, form) = (run.target(), &run.form);
    if run.viewer.role < AccessRole::Admin {
        return Err(Error::message(format!(
            "{}\nAn administrator can allow that with Deploy commit.",
            refused.error
        )));
    }

    let added: Vec<_> = form
        .with_prefix("allow:")
        .map(|(allow, _)| allow.to_owned())
        .collect();
    git.allow.extend(added.clone());
    git.admin |= form.is_set("admin");
    git.allow.retain(|_| !git.admin);
    // The status has the stored files without their content.
    git.stored.clear();

    let plan = cx.plan_follow(name, &git).await?;
    run.reply.borrow_mut().lacks = UpdateResult {
        missing: plan.missing.clone(),
        needs_admin: plan.needs_admin,
        ..UpdateResult::default()
    };
    let command = run.command(&format!("follow {}", quote_if_needed(&git.source)))
        + &flags("allow", &git.allow)
        + &run.switch("admin");
    let mut review = review_of_plan(cx, name, &plan, command).await?;
    let access = if git.admin {
        "the admin role".to_owned()
    } else {
        added.join(", ")
    };
    review.notes.push(format!(
        "From now on, every commit of this repository may use {access}."
    ));

    git.accept = run.confirm(review)?.accept;
    git.revision = plan.commit.map(|commit| commit.hash).unwrap_or_default();
    let status = wait(cx, run, cx.follow(name, &git).await?).await?;
    conclude(cx, run, &status, status.last_commit.as_ref()).await
}

pub(super) async fn decide(cx: &Context, run: &Run) -> Result {
    let (name, revision) = (run.target(), run.form.get("item"));
    let before = cx.follow_status(name).await?;
    let Some(result) = before
        .results()
        .find(|own| own.revision == revision && !own.is_success())
    else {
        return Err(Error::message(
            "This update no longer waits. A newer one may have replaced it.",
        ));
    };

    let (carry_data, no_rehearse) = (
        run.form.is_set("carry-data"),
        run.form.is_set("no-rehearse"),
    );
    let command = run.command("sync --retry")
        + &flags("revision", &[revision])
        + &run.switch("carry-data")
        + &run.switch("no-rehearse");
    let mut review = review(result, command);
    if result.outcome != UpdateOutcome::Hazard {
        // The output belongs to the failure, and trying again accepts none of its losses.
        review.lines = vec![format!("Deploy revision {} again.", result.title())];
        review.hazards.retain(|_| run.form.is_set("intended"));
    }
    if carry_data {
        // Accepting that a volume is detached would leave its data behind.
        review.hazards.clear();
        review.lines = vec![format!("Revision {}", result.title()), "Give each renamed volume the data of the one that it replaces, and deploy the revision.".to_owned()];
        cx.note("If a hazard remains, nothing changes and the update waits again.");
    }
    let accept = run.confirm(review)?.accept;

    let request = SyncRequest {
        resume: false,
        revision: revision.to_owned(),
        accept,
        carry_data,
        no_rehearse,
        skip_checks: false,
    };
    let now = wait(cx, run, cx.sync_project(name, &request).await?).await?;
    let last = if result.images.is_empty() {
        now.last_commit.as_ref()
    } else {
        now.results().find(|own| own.revision == revision)
    };
    conclude(cx, run, &now, last).await
}

fn is_rejected(plan: &UpdateResult) -> bool {
    !plan.is_success() && plan.outcome != UpdateOutcome::Hazard
}

/// Fails if the leader could not plan the commit.
pub(super) async fn review_of_plan(
    cx: &Context,
    name: &str,
    plan: &UpdateResult,
    command: String,
) -> Result<Review> {
    if is_rejected(plan) {
        let commit = (plan.commit.as_ref()).map(|_| format!("Revision {}\n", plan.title()));
        return Err(Error::message(format!(
            "{}{}{}",
            commit.unwrap_or_default(),
            output(plan),
            plan.error
        )));
    }

    // The output has the times of builds, so the plan is identified by its inputs.
    let (services, variables) = (
        cx.services(&Stack(name).filters(), false).await?,
        cx.variables(name).await?,
    );
    let specs = services
        .iter()
        .map(|own| serde_json::to_string(&own.spec).unwrap_or_default());
    let inputs: BTreeSet<_> = specs
        .chain(variables.into_iter().map(|own| own.id))
        .collect();
    let mut review = review(plan, command);
    review.basis.get_or_insert_default().extend(inputs);
    review
        .notes
        .push("Later commits are deployed automatically, unless they have hazards.".to_owned());
    Ok(review)
}

fn review(result: &UpdateResult, command: String) -> Review {
    let text = if result.outcome == UpdateOutcome::Hazard {
        output(result)
    } else {
        &result.output
    };
    Review {
        lines: format!("Revision {}\n{text}", result.title())
            .lines()
            .map(str::to_owned)
            .collect(),
        hazards: result.hazards.clone().into_iter().collect(),
        basis: Some(
            result
                .commit
                .as_ref()
                .map_or(&result.revision, |commit| &commit.hash)
                .clone(),
        ),
        command,
        ..Review::default()
    }
}

/// Returns the output without the error at its end.
fn output(result: &UpdateResult) -> &str {
    result
        .output
        .strip_suffix(&result.error)
        .unwrap_or(&result.output)
}

/// Shows the output of the cluster's deployment until it ends.
pub(super) async fn wait(cx: &Context, run: &Run, first: FollowStatus) -> Result<FollowStatus> {
    let mut board = cx.board(Channel::Transient, false);
    let mut show = |now: FollowStatus| {
        let text = format!("{}\n{}", now.summary(), now.output);
        drop(board.show("Update", &text, None));
    };
    sync::wait(cx, run.target(), first, &mut show).await
}

/// Fails unless `result` is live, and the project's URLs work.
pub(super) async fn conclude(
    cx: &Context,
    run: &Run,
    status: &FollowStatus,
    result: Option<&UpdateResult>,
) -> Result {
    let has_ended = !matches!(status.phase, FollowPhase::Off | FollowPhase::Paused)
        && status.pending.is_empty();
    let Some(result) = result.filter(|_| has_ended) else {
        return Err(Error::message(format!(
            "{}: {}",
            run.target(),
            status.summary()
        )));
    };

    cx.line(output(result))?;
    let line = format!("Revision {}: {}", result.title(), result.outcome.label());
    if !result.is_success() {
        return Err(Error::message(format!("{line}\n{}", result.error)));
    }
    cx.line(line + "\n\nChecking the addresses:")?;
    check_urls(cx, run).await
}

/// A manager requests URLs only for an administrator, because a route can name any host.
async fn check_urls(cx: &Context, run: &Run) -> Result {
    let stack = &Stack(run.target());
    let report = urls::Report {
        checks: true,
        visits: run.is_local || run.viewer.role == AccessRole::Admin,
        is_rollback: false,
        quiet: false,
    };
    Box::pin(report.print(cx, stack, urls::Addresses::read(cx, stack).await)).await
}
