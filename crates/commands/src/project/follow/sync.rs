//! `shoal project sync`: checks for a new revision now, and waits for its deployment.

use std::io::{self, IsTerminal};

use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};
use shoal_api_types::wire::{FollowPhase, FollowStatus, SyncRequest, UpdateOutcome, UpdateResult};
use shoal_project::{ops::follow, text::printable};

use super::{flags, needs, show, status};
use crate::{
    error::{CliError, Result},
    opts::hazards::hazard_id,
    output,
    project::Project,
    session::retried,
};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("decision").multiple(true).conflicts_with("resume")))]
pub(crate) struct SyncArgs {
    /// Accept this hazard of the waiting revision
    #[arg(long, value_name = "list", value_parser = hazard_id, group = "decision")]
    accept: Vec<String>,
    /// Give each volume that the waiting revision renames the data of the volume that it replaces
    #[arg(long, group = "decision")]
    carry_data: bool,
    /// Deploy the failed or waiting revision without a rehearsal
    #[arg(long, group = "decision")]
    no_rehearse: bool,
    /// Continue paused updates, and deploy the newest revision over any manual changes
    #[arg(long)]
    resume: bool,
    /// Try a failed revision again
    #[arg(long, group = "decision")]
    retry: bool,
    /// Accept or retry only this revision (default: the one that has failed or is waiting)
    #[arg(long, value_name = "string", value_parser = NonEmptyStringValueParser::new(), requires = "decision")]
    revision: Option<String>,
    /// Deploy the commit of --revision although it has not passed its checks
    #[arg(long, group = "decision", requires = "revision", conflicts_with_all = ["accept", "carry_data", "no_rehearse", "retry"])]
    skip_checks: bool,
}

pub(crate) async fn run(project: &Project<'_>, args: &SyncArgs) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let has_decided = args.retry || args.no_rehearse || args.carry_data || !args.accept.is_empty();
    let asks = !has_decided && io::stdin().is_terminal() && output::is_terminal();
    let before = status(project).await?;

    let mut request = SyncRequest {
        resume: args.resume,
        skip_checks: args.skip_checks,
        revision: args
            .revision
            .clone()
            .filter(|_| args.skip_checks)
            .unwrap_or_default(),
        ..SyncRequest::default()
    };
    if asks && !args.resume && before.phase == FollowPhase::Paused {
        let question = format!(
            "Updates are {}. Deploy the newest revision and continue?",
            before.summary()
        );
        request.resume = output::confirm(&question)?;
    }
    let mut now = retried(|| api.sync_project(name, &request)).await?;

    if has_decided {
        // The decision is about the revision that was known before this check.
        let fits =
            |result: &&UpdateResult| args.accept.iter().any(|id| result.hazards.contains_key(id));
        let shown = open(&before).find(fits).or_else(|| open(&before).next());
        let revision = args
            .revision
            .clone()
            .or_else(|| shown.map(|own| own.revision.clone()));
        now = wait(project, now).await?;

        let is_open = open(&now).any(|result| Some(&result.revision) == revision.as_ref());
        match revision {
            Some(revision) if is_open || args.revision.is_some() => {
                let (accept, carry_data) = (args.accept.clone(), args.carry_data);
                let request = SyncRequest {
                    resume: false,
                    skip_checks: false,
                    no_rehearse: args.no_rehearse,
                    revision,
                    accept,
                    carry_data,
                };
                now = api.sync_project(name, &request).await?;
            }
            Some(revision) => output::note(format!(
                "A newer revision has replaced {revision}, so your decision does not apply"
            )),
            None => output::note("No revision was waiting for a decision"),
        }
    }
    finish(project, &before, now, asks).await
}

pub(super) fn open(status: &FollowStatus) -> impl Iterator<Item = &UpdateResult> {
    status.results().filter(|result| !result.is_success())
}

async fn wait(project: &Project<'_>, first: FollowStatus) -> Result<FollowStatus> {
    let mut shown = String::new();
    let mut show = |now: FollowStatus| {
        if now.phase == FollowPhase::Checking {
            let line = format!("Commit {}", now.summary());
            if !now.pending.is_empty() && std::mem::replace(&mut shown, line.clone()) != line {
                output::note(printable::one_line(&line));
            }
        } else if shown != now.pending {
            shown = now.pending;
            output::note(format!(
                "Deploying {shown}. Its output follows when it ends; shoal deploy --attach shows its migrations meanwhile. The cluster continues if you end this command"
            ));
        }
    };
    follow::sync::wait(&project.session.engine(), &project.name, first, &mut show).await
}

/// Waits for the deployment, and prints the results. Fails unless the newest revision is live.
pub(super) async fn finish(
    project: &Project<'_>,
    before: &FollowStatus,
    mut now: FollowStatus,
    asks: bool,
) -> Result {
    let name = &project.name;
    loop {
        now = wait(project, now).await?;
        let is_new = |result: &UpdateResult| before.results().all(|old| old != result);
        for result in now
            .results()
            .filter(|result| !result.is_success() || is_new(result))
        {
            output::line(format!(
                "Revision {}: {}",
                printable::one_line(&result.title()),
                result.outcome.label()
            ))?;
            show::output(result)?;
            if !is_new(result) {
                output::line(
                    "That is the result of an earlier attempt. The revision was not tried again.",
                )?;
            }
        }

        if !now.forge_error.is_empty() {
            output::note(format!(
                "WARNING: {}",
                printable::one_line(&now.forge_error)
            ));
        }

        let first = open(&now).next().cloned();
        let result = match (&now.phase, first) {
            (FollowPhase::Current, _) if now.git.is_some() => {
                return output::line(format!("{name} is up to date with commit {:.7}", now.head));
            }
            (FollowPhase::Current, _) => {
                return output::line(format!(
                    "No update of {name} is due. Images are checked on the schedule of x-updates"
                ));
            }
            (FollowPhase::Failed | FollowPhase::Waiting, Some(result)) => result,
            (FollowPhase::Blocked, _) => {
                return Err(CliError::message(format!(
                    "Commit {}.\nPush a fix, or run the check again. An administrator can deploy the commit all the same with: shoal project -p {name} sync --revision {} --skip-checks",
                    printable::one_line(&now.summary()),
                    now.pending
                )));
            }
            _ => return Err(CliError::message(format!("{name}: {}", now.summary()))),
        };

        let decision = if asks { ask(&result)? } else { None };
        let Some(request) = decision else {
            return Err(CliError::Message(advice(name, &now, &result)));
        };
        now = project.session.api.sync_project(name, &request).await?;
    }
}

fn ask(result: &UpdateResult) -> Result<Option<SyncRequest>> {
    let mut request = SyncRequest {
        revision: result.revision.clone(),
        ..SyncRequest::default()
    };
    if result.outcome != UpdateOutcome::Hazard {
        return Ok(
            (needs(result).is_none() && output::confirm("Try it again?")?).then_some(request),
        );
    }
    if result.may_carry() && output::confirm("Was a volume renamed, and should it keep its data?")?
    {
        request.carry_data = true;
        return Ok(Some(request));
    }

    for (id, text) in &result.hazards {
        output::line(text)?;
        if !output::confirm("Do you intend that?")? {
            return Ok(None);
        }
        request.accept.push(id.clone());
    }
    Ok(Some(request))
}

pub(super) fn advice(name: &str, status: &FollowStatus, result: &UpdateResult) -> String {
    let revision = &result.revision;
    let command = format!("shoal project -p {name} sync --revision {revision}");
    let mut lines = vec![if result.images.is_empty() {
        format!("Revision {revision} is not live.")
    } else {
        format!(
            "The image update {revision} is not live. Newer images are tried on the schedule of x-updates."
        )
    }];

    if let Some(needs) = needs(result) {
        lines.push(needs);
        lines.push(if status.preview_of.is_empty() {
            format!("To grant that, pass it to shoal project -p {name} follow")
        } else {
            "A preview gets no exceptions: leave that out of the environment preview".to_owned()
        });
    } else if result.outcome == UpdateOutcome::Hazard {
        let accept = flags("--accept", result.hazards.keys());
        lines.extend(
            result.may_carry().then(|| {
                format!("To keep the data of a renamed volume, run: {command} --carry-data")
            }),
        );
        lines.push(format!(
            "If you intend what the hazards describe, run: {command}{accept}"
        ));
    } else if result.outcome == UpdateOutcome::Inconclusive {
        lines.push(format!(
            "Remove the cause, and try it again with: {command} --retry"
        ));
        lines.push("To deploy it without a rehearsal, add --no-rehearse".to_owned());
    } else {
        lines.push(format!(
            "Publish a fix, or try it again with: {command} --retry"
        ));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn carrying_is_not_advised_for_a_host_path() {
        for (id, expected) in [("detach:s_data", true), ("detach:/srv/data", false)] {
            let mut result = UpdateResult {
                outcome: UpdateOutcome::Hazard,
                ..UpdateResult::default()
            };
            result.hazards.insert(id.to_owned(), String::new());
            let advice = advice("s", &FollowStatus::default(), &result);
            assert_eq!(advice.contains("--carry-data"), expected);
        }
    }
}
