//! Waits for a service to converge, and shows its progress.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_api_types::{
    client::Filters,
    wire::{ImageCopies, NodeState, Service, Task, TaskState, UpdateState},
};
use tokio::time::Instant;

use super::{context::Context, wait::Wait};
use crate::{
    error::{Error, Result},
    model::{
        event::{Channel, ProgressLines},
        step::Operation,
    },
    plan::{
        convergence::{Rollout, Status},
        progress::{self, last_failed, view},
        schedule,
    },
    text::human,
};

/// A task that is `starting` for longer than this is waiting for a health check, which may come from its image.
const SLOW_START: Duration = Duration::from_secs(3);

/// Returns when the rollout is over. Fails unless the service reached the requested state.
pub async fn wait(cx: &Context, service: &str, quiet: bool, operation: Operation) -> Result {
    let mut board = cx.board(Channel::Lines, quiet);
    let mut interrupt = cx.caller.interruption();
    let mut rollout = Rollout::new(operation, Instant::now());

    // All branches only read, so they are cancel-safe.
    tokio::select! {
        converged = converge(cx, service, operation, &mut rollout, &mut *board) => converged?,
        error = &mut interrupt => {
            board.leave()?;
            if !rollout.has_converged() {
                board.message("Operation continuing in background.")?;
                board.message(&format!("Use `shoal service ps {service}` to check progress."))?;
            }
            return Err(error);
        }
    }

    tokio::select! {
        copied = second_copy(cx, service, None, &mut *board) => copied,
        error = &mut interrupt => Err(error),
    }
}

/// Waits until the service's cluster image would survive the loss of one node, or until no other node can fetch it.
/// `known` has the copies if the caller has just read them.
pub(crate) async fn second_copy(
    cx: &Context,
    service: &str,
    mut known: Option<ImageCopies>,
    board: &mut dyn ProgressLines,
) -> Result {
    Wait::unlimited(cx).until(async |_| {
        let copies = match known.take() {
            Some(copies) => copies,
            None => image_copies(cx, service).await?,
        };
        if copies.present.len() >= 2 {
            return Ok(Some(()));
        }
        if copies.pending.is_empty() {
            if !copies.failed.is_empty() {
                cx.note(format!(
                    "The image of {service} has no second copy: failed to copy it to {}. The node's log has the reason.",
                    copies.failed.join(", ")
                ));
            }
            return Ok(Some(()));
        }
        if !copies.present.is_empty() {
            board.show(
                "image",
                "Waiting for a second node to store the image",
                None,
            )?;
        }
        Ok(None)
    }).await
}

pub(crate) async fn image_copies(cx: &Context, service: &str) -> Result<ImageCopies> {
    match cx.image_copies(service).await {
        // Docker has no cluster images, and lacks the endpoint.
        Err(error) if error.is_not_found() => Ok(ImageCopies::default()),
        copies => Ok(copies?),
    }
}

async fn converge(
    cx: &Context,
    service: &str,
    operation: Operation,
    rollout: &mut Rollout,
    board: &mut dyn ProgressLines,
) -> Result {
    // When each starting task was first seen in that state.
    let mut starting: BTreeMap<String, Instant> = BTreeMap::new();
    Wait::unlimited(cx).until(async |_| {
        let (inspected, tasks, active) = poll(cx, service).await?;
        if inspected.is_held() {
            return board.message("the service stays stopped with its project").map(Some);
        }
        if let Some(schedule) = schedule::status(&inspected)
            && !matches!(operation, Operation::Run(_))
        {
            return board.message(&format!("next run: {}", human::utc(schedule.next_run))).map(Some);
        }
        let status = inspected.update_status.clone().unwrap_or_default();
        let rolls_back = status.state.is_rollback();
        let view = view(&inspected, &tasks, &active, rolls_back)?;
        if rolls_back {
            board.show("rollback", &status.message, None)?;
        }
        for line in &view.lines {
            board.show(&line.name, &line.text, line.fraction)?;
        }
        let now = Instant::now();
        let outcome = match operation {
            Operation::Run(number) => schedule::run_status(&inspected, number),
            Operation::Rollout | Operation::Rollback | Operation::Completion => {
                rollout.observe(&inspected, &view, now)
            }
        };
        let tasks = tasks
            .into_iter()
            .filter(|task| task.status.state == TaskState::Starting);
        starting = tasks
            .map(|task| {
                let since = starting.get(&task.id).copied().unwrap_or(now);
                (task.id, since)
            })
            .collect();
        if starting.values().any(|since| now - *since > SLOW_START) {
            board.show(
                "health",
                "tasks are waiting for their first successful health check",
                None,
            )?;
        } else {
            board.remove("health");
        }
        if matches!(
            outcome,
            Status::Done(_) | Status::Failed(_) | Status::Aborted(_)
        ) {
            board.remove("verify");
        }
        match outcome {
            Status::InProgress => {}
            Status::Verifying(left) => {
                let left = left.saturating_sub(Duration::from_nanos(1)).as_secs() + 1;
                let text = format!("Waiting {left} seconds to verify that tasks are stable...");
                board.show("verify", &text, None)?;
            }
            Status::TaskFailed => board.show("verify", "Detected task failure", None)?,
            Status::Done(message) if message.is_empty() => {
                return board.show("verify", &format!("Service {service} converged"), None).map(Some);
            }
            Status::Done(message) => {
                let constraints = progress::constraints(&inspected).filter(|_| view.desired == 0);
                let why = constraints.map(|list| format!(" the constraints ({list})"));
                return board.message(&format!("{message}{}", why.unwrap_or_default())).map(Some);
            }
            Status::Failed(why) => return Err(Error::message(why)),
            Status::Aborted(why) => {
                let reason = last_failure(cx, &inspected.id).await?;
                let hint = if status.state == UpdateState::Paused {
                    format!(
                        "\nUpdate it again, or roll it back with: shoal service rollback {service}"
                    )
                } else {
                    String::new()
                };
                return Err(Error::message(format!("{why}{reason}{hint}")));
            }
        }
        Ok(None)
    }).await
}

/// Returns the service, its tasks that have the current spec, and the IDs of the active nodes.
async fn poll(cx: &Context, name: &str) -> Result<(Service, Vec<Task>, BTreeSet<String>)> {
    let service = cx.service(name, false).await?;
    let filters = Filters::default()
        .with("service", &service.id)
        .with("_up-to-date", "true");
    let tasks = cx.tasks(&filters).await?;

    Ok((service, tasks, active_nodes(cx).await?))
}

/// Returns `: ERROR` for the task that failed last, because the update status only has its ID.
async fn last_failure(cx: &Context, service: &str) -> Result<String> {
    let tasks = cx
        .tasks(&Filters::default().with("service", service))
        .await?;
    let failed = last_failed(tasks.iter());
    Ok(failed.map_or_else(String::new, |task| {
        format!(": {}", human::task_error(&task.status.err))
    }))
}

/// Returns the IDs of the nodes that are not down.
pub(crate) async fn active_nodes(cx: &Context) -> Result<BTreeSet<String>> {
    let nodes = cx.nodes(&Filters::default()).await?.into_iter();
    Ok(nodes
        .filter(|node| node.status.state != NodeState::Down)
        .map(|node| node.id)
        .collect())
}
