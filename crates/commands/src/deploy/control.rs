//! `shoal deploy --attach` and `--cancel`, and the cancellation that precedes a rollback.

use futures_util::FutureExt as _;
use shoal_api_types::wire::DeploymentResult;
use shoal_project::{model::survey::Survey, ops::control, run::context::Context, text::printable};

use super::DeployArgs;
use crate::{error::Result, output};

pub(super) async fn run(cx: &Context, args: &DeployArgs, name: &str) -> Result {
    let work = if args.cancel {
        control::cancel(cx, name, args.quiet).boxed_local()
    } else {
        control::attach(cx, name, args.quiet).boxed_local()
    };

    tokio::select! {
        result = work => result,
        error = cx.caller.interruption() => {
            output::note(if args.cancel {
                "\nDetached. The undo continues.".to_owned()
            } else {
                format!("\nDetached. The deployment continues. To stop it, run: shoal deploy -p {name} --cancel")
            });
            Err(error)
        }
    }
}

/// Cancels a running deployment, which would block a rollback. Returns the number to roll back to.
pub(super) async fn clear_way(
    cx: &Context,
    args: &DeployArgs,
    name: &str,
    number: Option<u64>,
) -> Result<Option<u64>> {
    let history = cx.deployment_history(name).await?;
    let is_running = history.active.as_ref().is_some_and(|own| !own.is_abandoned);
    let entry = control::subject(&history, name);
    let Some(entry) = entry.filter(|_| is_running && !args.consent.preview.plan) else {
        return Ok(number);
    };

    // The default is chosen now. After the undo, it would be one deployment further back.
    let survey = Survey::read(cx, name, false).boxed_local().await?;
    let target = survey
        .history
        .target(number, &survey.existing.services)?
        .number;

    output::note(printable::one_line(&format!(
        "{} is deploying {name} now.",
        entry.deployer()
    )));
    (args.consent.confirmation).ask("Cancel that deployment?", "Nothing was changed")?;
    if let Err(error) = control::cancel(cx, name, args.quiet).boxed_local().await {
        // The rollback may succeed where the undo has failed, or after the deployment's own end.
        let after = cx.deployment_history(name).await?;
        if after
            .entries
            .iter()
            .any(|own| own.result == DeploymentResult::Running)
        {
            return Err(error);
        }
        output::note(error.to_string());
    }
    // With its data, the default is the point before the cancelled deployment.
    Ok(if args.with_data { number } else { Some(target) })
}
