//! Waits for a service, and shows how it gets to what was asked.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde_json::Value;
use tokio::time::Instant;

use super::{
    converge::{last_failed, view},
    rollout::{Asked, Rollout, Verdict},
    unplaced,
};
use crate::{
    api::{Api, Request},
    error::{CliError, Result},
    json::text,
    opts::Filters,
    output::progress::{Board, POLL},
};

/// A task that starts for longer waits for its health check, which may be its image's.
const SLOW_START: Duration = Duration::from_secs(3);

/// Ends when the rollout is over; with an error unless all is as it was asked.
pub(crate) async fn wait(api: &Api, service: &str, quiet: bool, asked: Asked) -> Result {
    let mut board = Board::new(quiet);
    let mut interrupt = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt())
        .map_err(CliError::file("SIGINT"))?;
    let mut rollout = Rollout::new(asked, now());
    // Since when each task is starting.
    let mut starting: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        let inspected = api.json(Request::get(&["services", service])).await?;
        let status = &inspected["UpdateStatus"];
        let rolls_back = text(status, "/State").starts_with("rollback");
        let filters = Filters::default()
            .with("service", text(&inspected, "/ID"))
            .with("_up-to-date", "true");
        let tasks = api.list(Request::get(&["tasks"]).filters(&filters)).await?;
        let active = active_nodes(api).await?;
        let view = view(&inspected, &tasks, &active, rolls_back)?;
        if rolls_back {
            board.show("rollback", text(status, "/Message"), None)?;
        }
        for line in &view.lines {
            board.show(&line.name, &line.text, line.fraction)?;
        }
        let verdict = rollout.look(&inspected, &view, now());
        let is_starting = |task: &&Value| text(task, "/Status/State") == "starting";
        let ids = tasks
            .iter()
            .filter(is_starting)
            .map(|task| text(task, "/ID"));
        let since = |id: &str| (id.to_owned(), starting.get(id).copied().unwrap_or_else(now));
        starting = ids.map(since).collect();
        if starting.values().any(|since| now() - *since > SLOW_START) {
            board.show(
                "health",
                "tasks are starting until a health check passes",
                None,
            )?;
        } else {
            board.remove("health");
        }
        if matches!(
            verdict,
            Verdict::Done(_) | Verdict::Failed(_) | Verdict::Undone(_)
        ) {
            board.remove("verify");
        }
        match verdict {
            Verdict::Going => {}
            Verdict::Verifying(left) => {
                let left = left.saturating_sub(Duration::from_nanos(1)).as_secs() + 1;
                let text = format!("Waiting {left} seconds to verify that tasks are stable...");
                board.show("verify", &text, None)?;
            }
            Verdict::Relapsed => board.show("verify", "Detected task failure", None)?,
            Verdict::Done(what) if what.is_empty() => {
                return board.show("verify", &format!("Service {service} converged"), None);
            }
            Verdict::Done(what) => {
                let constraints = unplaced::constraints(&inspected).filter(|_| view.wanted == 0);
                let why = constraints.map(|list| format!(" the constraints ({list})"));
                return board.message(&format!("{what}{}", why.unwrap_or_default()));
            }
            Verdict::Failed(why) => return Err(CliError::message(why)),
            Verdict::Undone(why) => {
                let reason = last_failure(api, text(&inspected, "/ID")).await?;
                let way_out = if text(status, "/State") == "paused" {
                    format!("\nUpdate it again, or go back with: shoal service rollback {service}")
                } else {
                    String::new()
                };
                return Err(CliError::message(format!("{why}{reason}{way_out}")));
            }
        }
        // Both arms may be dropped at any time: the next look starts from nothing.
        tokio::select! {
            () = tokio::time::sleep(POLL) => {}
            _ = interrupt.recv() => {
                board.leave()?;
                if !rollout.has_converged() {
                    board.message("Operation continuing in background.")?;
                    board.message(&format!("Use `shoal service ps {service}` to check progress."))?;
                }
                return Err(CliError::INTERRUPTED);
            }
        }
    }
}

fn now() -> Instant {
    Instant::now()
}

/// What the task said that failed last, behind a colon; the orchestrator gives no more than its id.
async fn last_failure(api: &Api, service: &str) -> Result<String> {
    let filters = Filters::default().with("service", service);
    let tasks = api.list(Request::get(&["tasks"]).filters(&filters)).await?;
    let failed = last_failed(tasks.iter());
    Ok(failed.map_or_else(String::new, |task| {
        format!(
            ": {}",
            crate::output::human::task_error(text(task, "/Status/Err"))
        )
    }))
}

/// Nodes that are not down.
async fn active_nodes(api: &Api) -> Result<BTreeSet<String>> {
    let nodes = api.list(Request::get(&["nodes"])).await?;
    Ok(nodes
        .iter()
        .filter(|node| text(node, "/Status/State") != "down")
        .map(|node| text(node, "/ID").to_owned())
        .collect())
}
