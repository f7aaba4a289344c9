//! Waits for a service to converge, and shows its progress.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use clap::Args;
use shoal_api_types::{
    client::{Client, Filters},
    wire::{ImageCopies, NodeState, Service, Task, TaskState, UpdateState},
};
use tokio::time::Instant;

use super::wait::Wait;
use crate::{
    engine::{
        error::{CliError, Result},
        model::{event::ProgressLines, step::Operation},
        plan::{
            convergence::{Rollout, Status},
            progress::{self, last_failed, view},
            schedule,
        },
        text::human,
    },
    output::{self, Terminal, progress::Board},
    platform::{self, SignalName},
};

/// A task that is `starting` for longer than this is waiting for a health check, which may come from its image.
const SLOW_START: Duration = Duration::from_secs(3);

// No doc comment, because clap would use it as the help text of each command.
#[derive(Debug, Clone, Copy, Args, Default)]
pub(crate) struct WaitFlags {
    /// Exit without waiting for the service to reach its desired state
    #[arg(short, long)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
}

/// Returns when the rollout is over, or at once with `--detach`. Fails unless the service reached the requested state.
pub(crate) async fn wait(
    api: &Client,
    service: &str,
    flags: WaitFlags,
    operation: Operation,
) -> Result {
    if flags.detach {
        return Ok(());
    }
    let mut board = Board::new(flags.quiet);
    let mut interrupt =
        platform::catch_signal(SignalName::SIGINT).map_err(CliError::file("SIGINT"))?;
    let mut rollout = Rollout::new(operation, Instant::now());

    // All branches only read, so they are cancel-safe.
    tokio::select! {
        converged = converge(api, service, operation, &mut rollout, &mut board) => converged?,
        _ = interrupt.recv() => {
            board.leave()?;
            if !rollout.has_converged() {
                board.message("Operation continuing in background.")?;
                board.message(&format!("Use `shoal service ps {service}` to check progress."))?;
            }
            return Err(CliError::INTERRUPTED);
        }
    }

    tokio::select! {
        copied = second_copy(api, service, None, &mut board) => copied,
        _ = interrupt.recv() => Err(CliError::INTERRUPTED),
    }
}

/// Waits until the service's cluster image would survive the loss of one node, or until no other node can fetch it.
/// `known` has the copies if the caller has just read them.
pub(crate) async fn second_copy(
    api: &Client,
    service: &str,
    mut known: Option<ImageCopies>,
    board: &mut dyn ProgressLines,
) -> Result {
    Wait::unlimited(&Terminal).until(async |_| {
        let copies = match known.take() {
            Some(copies) => copies,
            None => image_copies(api, service).await?,
        };
        if copies.present.len() >= 2 {
            return Ok(Some(()));
        }
        if copies.pending.is_empty() {
            if !copies.failed.is_empty() {
                output::note(format!(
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

pub(crate) async fn image_copies(api: &Client, service: &str) -> Result<ImageCopies> {
    match api.image_copies(service).await {
        // Release 0.2.0 has no cluster images, and lacks the endpoint.
        Err(error) if error.is_not_found() => Ok(ImageCopies::default()),
        copies => Ok(copies?),
    }
}

async fn converge(
    api: &Client,
    service: &str,
    operation: Operation,
    rollout: &mut Rollout,
    board: &mut dyn ProgressLines,
) -> Result {
    // When each starting task was first seen in that state.
    let mut starting: BTreeMap<String, Instant> = BTreeMap::new();
    Wait::unlimited(&Terminal).until(async |_| {
        let (inspected, tasks, active) = poll(api, service).await?;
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
            Status::Failed(why) => return Err(CliError::message(why)),
            Status::Aborted(why) => {
                let reason = last_failure(api, &inspected.id).await?;
                let hint = if status.state == UpdateState::Paused {
                    format!(
                        "\nUpdate it again, or roll it back with: shoal service rollback {service}"
                    )
                } else {
                    String::new()
                };
                return Err(CliError::message(format!("{why}{reason}{hint}")));
            }
        }
        Ok(None)
    }).await
}

/// Returns the service, its tasks that have the current spec, and the IDs of the active nodes.
async fn poll(api: &Client, name: &str) -> Result<(Service, Vec<Task>, BTreeSet<String>)> {
    let service = api.service(name, false).await?;
    let filters = Filters::default()
        .with("service", &service.id)
        .with("_up-to-date", "true");
    let tasks = api.tasks(&filters).await?;

    Ok((service, tasks, active_nodes(api).await?))
}

/// Returns `: ERROR` for the task that failed last, because the update status only has its ID.
async fn last_failure(api: &Client, service: &str) -> Result<String> {
    let tasks = api
        .tasks(&Filters::default().with("service", service))
        .await?;
    let failed = last_failed(tasks.iter());
    Ok(failed.map_or_else(String::new, |task| {
        format!(": {}", human::task_error(&task.status.err))
    }))
}

/// Returns the IDs of the nodes that are not down.
pub(crate) async fn active_nodes(api: &Client) -> Result<BTreeSet<String>> {
    let nodes = api.nodes(&Filters::default()).await?.into_iter();
    Ok(nodes
        .filter(|node| node.status.state != NodeState::Down)
        .map(|node| node.id)
        .collect())
}
