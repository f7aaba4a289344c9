//! Removes a stack with its volumes. The leader does the work, so an interruption does not stop it.

use std::collections::BTreeSet;

use shoal_api_types::wire::Map;

use crate::{
    error::{Error, Result},
    run::{context::Context, retry::retry, wait::Wait},
};

/// What a removal would do to the data of a stack.
pub struct Preview {
    pub lines: Vec<String>,
    /// The losses that the leader refuses unless they are accepted, by ID.
    pub hazards: Map,
    /// The names of the volumes that would be deleted.
    pub volumes: Vec<String>,
}

/// Describes what would happen to the stack's volumes. Fails if the caller may not delete them.
pub async fn preview(cx: &Context, stack: &str) -> Result<Preview> {
    let api = cx.for_stack(stack);
    let plan = api.stack_removal(stack).flag("plan", true).await?;

    let deleted = plan.removed.iter().map(|object| format!("delete {object}"));
    let kept = plan
        .kept
        .iter()
        .map(|(object, reason)| format!("keep {object}: {reason}"));
    let hazards = plan
        .hazards
        .iter()
        .map(|(id, text)| format!("HAZARD: {text} (--accept {id})"));
    let volumes = plan
        .removed
        .iter()
        .filter_map(|object| object.strip_prefix("volume "));
    Ok(Preview {
        lines: deleted.chain(kept).chain(hazards).collect(),
        volumes: volumes.map(str::to_owned).collect(),
        hazards: plan.hazards,
    })
}

/// Returns whether any node has a volume of the stack.
pub(crate) async fn has_volumes(cx: &Context, stack: &str) -> Result<bool> {
    let plan = cx.stack_removal(stack).flag("plan", true).await?;
    Ok(plan
        .removed
        .iter()
        .chain(plan.kept.keys())
        .any(|object| object.starts_with("volume ")))
}

/// Removes the stack, and waits for all nodes that are up. Returns whether it had anything.
pub async fn run(cx: &Context, stack: &str, accepted: &[String]) -> Result<bool> {
    let api = cx.for_stack(stack);
    retry(cx, async |_| {
        let call = api.remove_stack(stack);
        accepted
            .iter()
            .fold(call, |call, id| call.query("accept", id))
            .await
            .map_err(Error::from)
    })
    .await?;

    let mut printed = BTreeSet::new();
    let explanation = "Waiting for the tasks to stop and the nodes to delete the data. This continues if you stop waiting";
    let removal = Wait::unlimited(cx)
        .explained(explanation)
        .until(async |_| {
            let removal = match api.stack_removal(stack).await {
                Err(error) if error.is_not_found() => {
                    return Err(Error::message(format!(
                        "stack {stack} was deployed again during its removal"
                    )));
                }
                removal => removal?,
            };
            for object in &removal.removed {
                if printed.insert(object.clone()) {
                    cx.line(format!("Removed {object}"))?;
                }
            }
            if !removal.is_running {
                return Ok(Some(removal));
            }

            Ok(None)
        })
        .await?;

    for (object, reason) in &removal.kept {
        cx.line(format!("Kept {object}: {reason}"))?;
    }
    for node in &removal.down_nodes {
        cx.note(format!(
            "WARNING: {node} is down. It deletes its data of {stack} when it returns"
        ));
    }

    let errors = removal.errors.iter().map(|(node, error)| {
        Error::message(format!(
            "failed to delete the data of {stack} on {node}, which keeps trying: {error}"
        ))
    });
    Error::all(errors.collect()).map(|()| removal != Default::default())
}
