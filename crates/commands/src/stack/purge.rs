//! Removes a stack with its volumes. The leader does the work, so an interruption does not stop it.

use std::collections::BTreeSet;

use shoal_project::{
    error::unsupported,
    run::{retry::retry, wait::Wait},
};

use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
    session::Session,
};

/// Describes what would happen to the stack's volumes. Fails if the caller may not delete them.
pub(crate) async fn preview(session: &Session, stack: &str) -> Result<Vec<String>> {
    let api = session.api.clone().with_stack(stack);
    let plan = api
        .stack_removal(stack)
        .flag("plan", true)
        .await
        .map_err(unsupported("--volumes"))?;

    let deleted = plan.removed.iter().map(|object| format!("delete {object}"));
    let kept = plan
        .kept
        .iter()
        .map(|(object, reason)| format!("keep {object}: {reason}"));
    Ok(deleted.chain(kept).collect())
}

pub(crate) fn question(stack: &str) -> String {
    format!("Remove {stack} and delete its data? This cannot be undone.")
}

/// Removes the stack, and waits for all nodes that are up.
pub(crate) async fn run(session: &Session, stack: &str) -> Result {
    let api = session.api.clone().with_stack(stack);
    retry(&Terminal, async |_| {
        api.remove_stack(stack)
            .await
            .map_err(unsupported("--volumes"))
    })
    .await?;

    let mut printed = BTreeSet::new();
    let explanation = "Waiting for the tasks to stop and the nodes to delete the data. This continues if you press Ctrl-C";
    let removal = Wait::unlimited(&Terminal)
        .explained(explanation)
        .until(async |_| {
            let removal = match api.stack_removal(stack).await {
                Err(error) if error.is_not_found() => {
                    return Err(CliError::message(format!(
                        "stack {stack} was deployed again during its removal"
                    )));
                }
                removal => removal?,
            };
            for object in &removal.removed {
                if printed.insert(object.clone()) {
                    output::line(format!("Removed {object}"))?;
                }
            }
            if !removal.is_running {
                return Ok(Some(removal));
            }

            Ok(None)
        })
        .await?;

    for (object, reason) in &removal.kept {
        output::line(format!("Kept {object}: {reason}"))?;
    }
    for node in &removal.down_nodes {
        output::note(format!(
            "WARNING: {node} is down. It deletes its data of {stack} when it returns"
        ));
    }
    if removal == Default::default() {
        crate::stack::warn_empty(session, stack).await;
    }

    let errors = removal.errors.iter().map(|(node, error)| {
        CliError::message(format!(
            "failed to delete the data of {stack} on {node}, which keeps trying: {error}"
        ))
    });
    CliError::all(errors.collect())
}
