//! Watches or cancels a deployment that another client runs.

use std::time::Duration;

use shoal_api_types::{
    client::Client,
    wire::{
        ActiveDeployment, CancelRequest, DeploymentEntry, DeploymentHistory, DeploymentResult,
        MigrationOutput,
    },
};
use shoal_types::unattended::settler_name;

use crate::{
    error::{Error, Result},
    model::{event::Channel, existing::Snapshot, journal::Mask, stack::Stack},
    plan::running::Running,
    run::{context::Context, retry::retry, survey::snapshot, tails::Tails, wait::Wait},
    text::printable,
};

const POLL: Duration = Duration::from_millis(400);

/// Returns the newest deployment that is neither a rehearsal nor the cluster's undo.
pub fn subject<'a>(history: &'a DeploymentHistory, name: &str) -> Option<&'a DeploymentEntry> {
    let mut entries = history.entries.iter();
    entries.find(|own| own.token != settler_name(name) && !own.result.is_rehearsal())
}

/// Shows the running deployment until it ends. Fails unless it succeeds.
pub async fn attach(cx: &Context, name: &str, quiet: bool) -> Result {
    let history = cx.deployment_history(name).await?;
    let Some(entry) = subject(&history, name).filter(|_| history.active.is_some()) else {
        return Err(Error::message(format!(
            "no deployment is changing {name}. See the earlier ones with: shoal project -p {name} history"
        )));
    };
    cx.line(printable::lines(&format!(
        "Deployment {} of {name} by {}:\n  {}\n",
        entry.id,
        entry.deployer(),
        entry.changes.join("\n  ")
    )))?;

    let after = Box::pin(follow(cx, name, &history, quiet)).await?;
    match same(&after, entry) {
        Some(own) if own.result == DeploymentResult::Deployed => {
            cx.line(format!("Deployed {name} (deployment {})", own.id))
        }
        Some(own) => {
            let text = format!(
                "{}\nThe deployment has not succeeded. {}",
                own.error,
                state(&after, name)
            );
            Err(Error::message(printable::lines(text.trim_start())))
        }
        None => Err(Error::message(
            "The deployment has ended without changing anything.",
        )),
    }
}

/// Cancels the running or unfinished deployment, and waits until it is undone.
pub async fn cancel(cx: &Context, name: &str, quiet: bool) -> Result {
    let request = CancelRequest {
        user: cx.caller.user(),
    };
    let before = cx.deployment_history(name).await?;
    retry(cx, async |_| {
        Ok(cx.cancel_deployment(name, &request).await?)
    })
    .await?;

    let now = cx.deployment_history(name).await?;
    let is_open = |history: &&DeploymentHistory| history.active.is_some() || history.is_partial;
    let open = [&now, &before].into_iter().find(is_open);
    let Some(entry) = open.and_then(|history| subject(history, name)) else {
        return cx.line(format!("Cancelled the automatic update of {name}"));
    };
    cx.line(printable::one_line(&format!(
        "Cancelling deployment {} of {name} by {}",
        entry.id,
        entry.deployer()
    )))?;

    let after = Box::pin(follow(cx, name, &now, quiet)).await?;
    let has_record = after.entries.iter().any(|own| own.is_restorable);
    match same(&after, entry) {
        Some(own) if own.result == DeploymentResult::Deployed => Err(Error::Message(format!(
            "deployment {} had already succeeded. To go back, run: shoal deploy -p {name} --rollback",
            own.id
        ))),
        _ if after.is_partial && has_record && after.active.is_none() => {
            Err(Error::Message(format!(
                "The deployment was stopped, but not undone. {}",
                state(&after, name)
            )))
        }
        _ => cx.line(format!("Cancelled the deployment. {}", state(&after, name))),
    }
}

/// The number of an entry changes when it is recorded.
fn same<'a>(
    history: &'a DeploymentHistory,
    entry: &DeploymentEntry,
) -> Option<&'a DeploymentEntry> {
    (history.entries.iter()).find(|own| own.started_at == entry.started_at)
}

fn state(history: &DeploymentHistory, name: &str) -> String {
    let mut entries = history.entries.iter();
    match entries.find(|own| own.is_restorable) {
        None => "Its services remain, because there is no earlier deployment.".to_owned(),
        Some(last) if history.is_partial => format!(
            "Its changes may still be live. To go back, run: shoal deploy -p {name} --rollback {}",
            last.id
        ),
        Some(last) => format!(
            "{name} runs deployment {}. Migrations are not undone.",
            last.id
        ),
    }
}

/// Prints the progress of the deployment in `first`, and returns the history after its end.
async fn follow(
    cx: &Context,
    name: &str,
    first: &DeploymentHistory,
    quiet: bool,
) -> Result<DeploymentHistory> {
    let (stack, mut board) = (&Stack(name), cx.board(Channel::Lines, quiet));
    let (mut tails, mut last_phase) = (Tails::default(), String::new());
    let Some(since) = first.active.as_ref().map(|own| own.since) else {
        return Ok(first.clone());
    };

    Wait::unlimited(cx)
        .every(POLL)
        .until(async |_| {
            let history = cx.deployment_history(name).await?;
            let now = &snapshot(cx, stack).await?;
            let running = Running { now, since };
            for service in running.migrations().filter(|_| !quiet) {
                for task in running.new_tasks(service) {
                    if let Some(text) = tails.next(cx, &service.spec.name, task).await {
                        board.clear();
                        cx.line(Mask::of_services(&now.services).text(&text))?;
                    }
                }
            }

            board.clear();
            let Some(active) = history.active.as_ref().filter(|own| own.since == since) else {
                return Ok(Some(history));
            };
            let phase = phase(active);
            if std::mem::replace(&mut last_phase, phase.clone()) != phase && !phase.is_empty() {
                cx.note(printable::one_line(&phase));
            }
            for service in running.changed() {
                board.show(&service.spec.name, &running.progress(service), None)?;
            }
            Ok(None)
        })
        .await
}

/// Describes a deployment that no longer simply runs. Otherwise the text is empty.
pub fn phase(active: &ActiveDeployment) -> String {
    match active.cancellation.as_str() {
        "" if active.is_abandoned => {
            "Its client has gone. The cluster undoes the deployment if it has broken something."
                .to_owned()
        }
        "" => String::new(),
        reason => format!("The deployment {reason}, and is being undone."),
    }
}

/// Returns the output so far of the migrations of an `active` deployment.
pub async fn output(
    api: &Client,
    name: &str,
    active: &ActiveDeployment,
) -> Result<Vec<MigrationOutput>> {
    let own = Stack(name).filters();
    let (services, tasks) = tokio::try_join!(api.services(&own, false), api.tasks(&own))?;
    let now = &Snapshot { services, tasks };
    let running = Running {
        now,
        since: active.since,
    };
    let newest: Vec<_> = (running.migrations())
        .filter_map(|own| {
            Some((
                own.spec.name.clone(),
                running.new_tasks(own).max_by_key(|task| task.created_at)?,
            ))
        })
        .collect();

    let mut outputs = Vec::new();
    for (service, task) in newest {
        let output = Tails::default().lines(api, &service, task).await.join("\n");
        let output = Mask::of_services(&now.services).text(&output);
        outputs.push(MigrationOutput { service, output });
    }
    Ok(outputs)
}
