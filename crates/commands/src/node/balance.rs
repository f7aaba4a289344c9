//! `shoal node balance`: shows and applies the moves that the cluster does not make by itself.

use std::time::Instant;

use shoal_api_types::{
    client::{Client, Filters},
    wire::{BalanceMove, BalancePlan, Task, TaskState},
};
use shoal_project::{
    run::wait::Wait,
    text::{
        human::{self, plural},
        printable,
    },
};

use crate::{
    error::{CliError, Result},
    opts::Consent,
    output::{self, Columns, Row, Terminal, table},
    session::{Session, retried},
    volume::arrival::{self, PROOF, START_TIMEOUT, is_running},
};

const COLUMNS: Columns = Columns {
    kind: "*formatter.nodeContext",
    titles: &[
        ("Node", "NODE"),
        ("Memory", "MEMORY"),
        ("Tasks", "STATELESS TASKS"),
        ("Volumes", "VOLUMES"),
    ],
    table: "{{.Node}}\t{{.Memory}}\t{{.Tasks}}\t{{.Volumes}}",
};

pub(super) async fn run(session: &Session, consent: Consent) -> Result {
    let plan = session.api.balance_plan().await?;
    print_nodes(&plan)?;

    let (automatic, manual): (Vec<_>, Vec<_>) = plan.moves.iter().partition(|own| own.is_automatic);
    if !automatic.is_empty() {
        output::line(format!(
            "The cluster will move {} by itself, one at a time.",
            plural(automatic.len() as u64, "task")
        ))?;
    }
    if !plan.pause.is_empty() {
        output::line(format!(
            "Some moves must wait, because {}.",
            printable::one_line(&plan.pause)
        ))?;
    }
    if manual.is_empty() {
        return output::line(if automatic.is_empty() {
            "No possible move would improve the balance now."
        } else {
            "No other move is needed."
        });
    }

    for planned in &manual {
        output::line(describe(&plan, planned))?;
    }
    if !consent.applies("Nothing was moved")? {
        return Ok(());
    }

    for (done, planned) in manual.iter().enumerate() {
        let rest = format!(
            "\n{done} of {} completed. Run the command again for a new plan.",
            plural(manual.len() as u64, "move")
        );
        apply(session, &plan, planned)
            .await
            .map_err(|error| error.wrap("", &rest))?;
    }
    output::line(format!(
        "Completed {}.",
        plural(manual.len() as u64, "move")
    ))
}

fn print_nodes(plan: &BalancePlan) -> Result {
    let change = |now: u64, planned: u64| {
        if now == planned {
            now.to_string()
        } else {
            format!("{now} -> {planned}")
        }
    };
    let mut nodes: Vec<_> = plan.nodes.iter().collect();
    nodes.sort_by(|a, b| human::natural(&a.hostname, &b.hostname));

    let rows = nodes.into_iter().map(|node| {
        let note = if node.is_available {
            ""
        } else {
            " (unavailable)"
        };
        Row::default()
            .with("Node", format!("{}{note}", node.hostname))
            .with("Memory", human::binary_size(node.memory_bytes))
            .with("Tasks", change(node.tasks, node.planned_tasks))
            .with("Volumes", change(node.volumes, node.planned_volumes))
    });
    table::print("", false, &COLUMNS, &rows.collect::<Vec<_>>())?;
    output::line("")
}

fn hostname(plan: &BalancePlan, id: &str) -> String {
    let node = plan.nodes.iter().find(|node| node.id == id);
    printable::one_line(node.map_or(id, |node| &node.hostname)).to_string()
}

fn describe(plan: &BalancePlan, planned: &BalanceMove) -> String {
    let (from, to) = (hostname(plan, &planned.from), hostname(plan, &planned.to));
    let services = planned.services.join(", ");
    if planned.volumes.is_empty() {
        format!(
            "Move {services} from {from} to {to}. It restarts, and loses any data outside volumes"
        )
    } else {
        format!(
            "Move volume {} from {from} to {to}. This restarts {services}",
            planned.volumes.join(", ")
        )
    }
}

async fn apply(session: &Session, plan: &BalancePlan, planned: &BalanceMove) -> Result {
    let (api, node) = (&session.api, &hostname(plan, &planned.to));
    output::line(format!(
        "Moving {} to {node}. If you interrupt the command, this move continues.",
        planned.services.join(", ")
    ))?;

    if let Some(volume) = planned.volumes.first() {
        Box::pin(arrival::move_volume(
            session,
            volume,
            (&planned.to, node),
            &planned.services,
            (&Default::default(), Default::default()),
            false,
        ))
        .await?;
        return output::line(format!(
            "{}: running on {node}",
            planned.services.join(", ")
        ));
    }

    let mut earlier = Vec::new();
    for service in &planned.services {
        let filters = Filters::default().with("service", service);
        earlier.push(retried(|| api.tasks(&filters)).await?);
    }

    retried(|| api.move_task(&planned.task, &planned.to)).await?;

    let from = hostname(plan, &planned.from);
    let way_back = format!("\nThe cluster runs it on {from} again if that node is available.");
    for (service, earlier) in planned.services.iter().zip(&earlier) {
        wait_for_tasks(api, service, earlier, planned)
            .await
            .map_err(|error| {
                error.wrap(format!("{service} failed to start on {node}: "), &way_back)
            })?;
        output::line(format!("{service}: running on {node}"))?;
    }
    Ok(())
}

/// Waits until the service has as many running tasks as `earlier`, with a new one on the target.
async fn wait_for_tasks(
    api: &Client,
    service: &str,
    earlier: &[Task],
    planned: &BalanceMove,
) -> Result {
    // Another run of the command may have started the same move.
    let slot = earlier
        .iter()
        .find(|task| task.id == planned.task)
        .map(|task| task.slot);
    let is_successor = |task: &Task| {
        Some(task.slot) == slot
            && task.node_id == planned.to
            && task.desired_state != TaskState::Shutdown
    };

    let count = |tasks: &[Task]| tasks.iter().filter(|task| is_running(task)).count();
    let mut since = None;

    let failure = Wait::within(&Terminal, START_TIMEOUT)
        .until(async |is_late| {
            let tasks = api
                .tasks(&Filters::default().with("service", service))
                .await?;
            let is_new = |task: &&Task| {
                earlier
                    .iter()
                    .all(|old| old.id != task.id || is_successor(old))
            };
            let mut new = tasks
                .iter()
                .filter(is_new)
                .filter(|task| task.node_id == planned.to);
            let mut wanted = tasks
                .iter()
                .filter(is_new)
                .filter(|task| matches!(task.desired_state, TaskState::Ready | TaskState::Running));

            let is_complete = count(&tasks) >= count(earlier);
            if is_complete && new.clone().any(is_running) {
                return Ok(
                    (since.get_or_insert_with(Instant::now).elapsed() >= PROOF).then_some(None)
                );
            }
            since = None;

            let is_undone = is_complete && wanted.all(is_running);
            let has_failed = new
                .clone()
                .any(|task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected));
            let error = new
                .find(|task| !task.status.err.is_empty())
                .map(|task| task.status.err.clone());
            let fallback = if is_undone {
                "the cluster has cancelled the move"
            } else {
                "timed out"
            };
            Ok((is_undone || is_late || has_failed)
                .then(|| Some(error.unwrap_or_else(|| fallback.to_owned()))))
        })
        .await?;

    failure.map_or(Ok(()), |reason| {
        Err(CliError::message(format!(
            "{}. See: shoal service ps {service}",
            printable::one_line(&reason)
        )))
    })
}
