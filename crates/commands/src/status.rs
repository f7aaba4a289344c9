//! `shoal status`: the list of problems, and an exit status for scripts.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::{
    client::{Client, Filters},
    wire::{Info, LocalNodeState, Maintenance, OverviewCounts, OverviewQuery, Problem, Severity},
};
use shoal_project::{
    ops::maintenance::effect,
    run::expiry,
    text::{
        human::{self, plural},
        printable,
    },
};

use crate::{
    error::{CliError, Result, exit_with},
    opts::TableFormat,
    output::{self, Columns, Row, table},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    format: TableFormat,
    /// Only show the problems of this stack
    #[arg(long, value_name = "string", default_value = "")]
    stack: String,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.problemContext",
    titles: &[
        ("Severity", "SEVERITY"),
        ("Kind", "KIND"),
        ("ObjectType", "TYPE"),
        ("Object", "OBJECT"),
        ("Service", "SERVICE"),
        ("Stack", "STACK"),
        ("Since", "SINCE"),
        ("Message", "MESSAGE"),
        ("Command", "COMMAND"),
    ],
    table: "{{.Severity}}\t{{.Kind}}\t{{.Object}}\t{{.Message}}",
};

/// The indentation of a problem's details, which is the width of the severity column.
const INDENT: &str = "          ";

pub(crate) async fn run(session: &Session, args: &StatusArgs) -> Result {
    // A lost quorum is listed as a problem, so it needs no warning.
    let api = session.api.clone().on_warning(|_| {});
    let (problems, summary) = match of_swarm(&api, &args.stack, args.format.is_empty()).await {
        Err(error @ CliError::Refused { status: 503, .. }) if args.stack.is_empty() => {
            let info = api.info().await?;
            if info.swarm.control_available {
                return Err(error);
            }
            of_node(&api, &info).await?
        }
        found => found?,
    };
    if args.format.is_empty() {
        let (width, now) = (output::columns(), Timestamp::now());
        for problem in &problems {
            output::line(describe(problem, width, now))?;
        }
        output::line(summary)?;
    } else {
        let rows: Vec<Row> = problems.iter().map(row).collect();
        table::print(&args.format, false, &COLUMNS, &rows)?;
    }
    exit_with(u8::from(!problems.is_empty()))
}

async fn of_swarm(api: &Client, stack: &str, shows_hints: bool) -> Result<(Vec<Problem>, String)> {
    let query = OverviewQuery {
        stack: stack.to_owned(),
        ..OverviewQuery::default()
    };
    let moves = async {
        // A deploy token may not read this plan.
        let plan = (shows_hints && stack.is_empty())
            .then(|| api.balance_plan())?
            .await
            .ok()?;
        Some(plan.moves.iter().filter(|own| !own.is_automatic).count() as u64)
    };
    let (overview, problems, mut forks, moves) = tokio::join!(
        api.overview(&query),
        api.problems(stack),
        expiry::forks(api),
        moves
    );
    let overview = overview?;
    let counts = overview.counts;
    if counts.services == 0 && !stack.is_empty() {
        let message = format!("nothing found in stack: {stack}");
        return Err(CliError::not_found("stack", stack, message));
    }
    let problems = problems?;
    let is_stale = problems.iter().any(|problem| problem.kind == "quorum_lost");
    let prefix = if is_stale { "Last known: " } else { "" };

    let listed = problems
        .iter()
        .filter(|problem| problem.kind == "token_expiring");
    if counts.expiring_tokens > listed.count() as u64 && shows_hints {
        output::note(format!(
            "WARNING: {} will expire within 14 days. See: shoal token ls",
            plural(counts.expiring_tokens, "access token")
        ));
    }
    if counts.managers == 2 && stack.is_empty() && shows_hints {
        output::note(
            "Hint: with two managers, the loss of either stops all changes. Add a third with \"shoal node add\" or \"shoal node promote\"",
        );
    }

    if let Some(moves @ 1..) = moves {
        output::note(format!(
            "Hint: {} would balance the nodes. See: shoal node balance --plan",
            plural(moves, "move")
        ));
    }

    let mut summary = format!("{prefix}{}", totals(&counts));
    if shows_hints && !overview.maintenance.is_empty() {
        for maintenance in &overview.maintenance {
            output::line(describe(
                &notice(maintenance),
                output::columns(),
                Timestamp::now(),
            ))?;
        }
        let stacks = plural(overview.maintenance.len() as u64, "stack");
        summary = format!("{summary}, {stacks} in maintenance");
    }

    forks.retain(|fork| !fork.is_removing && (stack.is_empty() || fork.name == stack));
    if !forks.is_empty() {
        let names: Vec<&str> = forks.iter().map(|fork| fork.name.as_str()).collect();
        summary = format!("{summary}. Forks are not checked: {}", names.join(", "));
    }
    Ok(counted(problems, &(summary + ".")))
}

/// Puts the number of problems before their summary.
fn counted(problems: Vec<Problem>, summary: &str) -> (Vec<Problem>, String) {
    let count = count_of(problems.len() as u64);
    (problems, format!("{count}. {summary}"))
}

/// Maintenance is printed like a problem. It is intended, so it does not change the exit status.
fn notice(maintenance: &Maintenance) -> Problem {
    Problem {
        severity: "notice".into(),
        object_type: "stack".to_owned(),
        object: maintenance.stack.clone(),
        since: maintenance.since,
        message: format!("is in maintenance. {}", effect(&maintenance.allow)),
        command: format!("shoal project -p {} maintenance off", maintenance.stack),
        ..Problem::default()
    }
}

/// Returns `3/3 nodes ready, 2 services, 5/6 tasks running`.
pub(crate) fn totals(counts: &OverviewCounts) -> String {
    let nodes = match counts.nodes {
        0 => String::new(),
        nodes => format!("{}/{nodes} nodes ready, ", counts.ready_nodes),
    };
    format!(
        "{nodes}{}, {}/{} tasks running",
        plural(counts.services, "service"),
        counts.running_tasks,
        counts.desired_tasks
    )
}

pub(crate) fn count_of(problems: u64) -> String {
    match problems {
        0 => "No problems".to_owned(),
        count => plural(count, "problem"),
    }
}

/// Finds the problems that a node knows without a manager: its membership, faults and containers.
async fn of_node(api: &Client, info: &Info) -> Result<(Vec<Problem>, String)> {
    let problem =
        |kind: &str, object_type: &str, object: &str, message: &str, command: String| Problem {
            kind: kind.to_owned(),
            severity: Severity::Critical,
            object_type: object_type.to_owned(),
            object: object.to_owned(),
            message: message.to_owned(),
            command,
            ..Problem::default()
        };
    let (swarm, mut problems) = (&info.swarm, Vec::new());
    if swarm.local_node_state == LocalNodeState::Locked {
        let message = "this manager is locked, and does not take part in the swarm";
        let command = "shoal swarm unlock".to_owned();
        problems.push(problem("node_locked", "node", &info.name, message, command));
    } else if !swarm.error.is_empty() {
        let command = match swarm.local_node_state {
            LocalNodeState::Inactive => {
                "shoal context update CONTEXT --docker host=ssh://USER@MANAGER"
            }
            _ => "journalctl -u shoal -n 50",
        }
        .to_owned();
        problems.push(problem(
            "node_disconnected",
            "node",
            &info.name,
            &swarm.error,
            command,
        ));
    }

    // Not every token may run the diagnosis.
    let diagnosis = api.doctor().await.unwrap_or_default();
    if !diagnosis.sickness.is_empty() {
        let command = "shoal doctor".to_owned();
        problems.push(problem(
            "node_sick",
            "node",
            &info.name,
            &diagnosis.sickness,
            command,
        ));
        // Listing them may wait for the disk.
        return Ok(counted(problems, "The containers were not checked."));
    }

    for (filter, kind, action) in [
        (
            ("status", "restarting"),
            "container_restarting",
            "logs --tail 50",
        ),
        (
            ("health", "unhealthy"),
            "container_unhealthy",
            "inspect --format '{{json .State.Health}}'",
        ),
    ] {
        let filters = Filters::default().with(filter.0, filter.1);
        for container in api.containers(false).filters(&filters).await? {
            let name = container.names.first().unwrap_or(&container.id);
            let name = name.trim_start_matches('/');
            let command = format!("shoal {action} {name}");
            problems.push(problem(kind, "container", name, &container.status, command));
        }
    }

    let role = match swarm.local_node_state {
        LocalNodeState::Inactive => "This node is not part of a swarm.",
        _ => "For the swarm's problems, run this on a manager.",
    };
    let running = plural(info.containers_running, "container");
    let summary = format!("{running} running on this node.\n{role}");
    if diagnosis.has_left && problems.is_empty() {
        let advice =
            "It has left one, whose services were not checked: for those, run this on a manager.";
        return Ok((problems, format!("{summary} {advice}")));
    }
    Ok(counted(problems, &summary))
}

/// Returns the lines of one problem. The command is never wrapped, so that it can be copied.
fn describe(problem: &Problem, width: Option<usize>, now: Timestamp) -> String {
    let mut text = format!(
        "{:1$}",
        printable::one_line(problem.severity.as_str()).to_uppercase(),
        INDENT.len()
    );
    let title = match problem.object_type.as_str() {
        "swarm" => problem.object.clone(),
        object_type => format!("{object_type} {}", problem.object),
    };
    text.push_str(&printable::one_line(&title));
    if let Some(since) = problem.since.to_jiff() {
        let age = human::duration(now.as_second() - since.as_second());
        text.push_str(&format!(", for {}", age.to_lowercase()));
    }
    let width = width.map_or(usize::MAX, |width| width.saturating_sub(INDENT.len()));
    for line in human::wrapped(&printable::one_line(&problem.message), width) {
        text.push_str(&format!("\n{INDENT}{line}"));
    }
    format!(
        "{text}\n{INDENT}$ {}\n",
        printable::one_line(&problem.command)
    )
}

fn row(problem: &Problem) -> Row {
    let since = problem.since.to_jiff().map(|since| since.to_string());
    Row::default()
        .with("Severity", &problem.severity)
        .with("Kind", &problem.kind)
        .with("ObjectType", &problem.object_type)
        .with("Object", &problem.object)
        .with("Service", &problem.service)
        .with("Stack", &problem.stack)
        .with("Since", since.unwrap_or_default())
        .with("Message", &problem.message)
        .with("Command", &problem.command)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    #[test]
    fn a_problem_is_wrapped_and_escaped_but_its_command_stays_on_one_line() {
        let problem: Problem = typed(json!({
            "Severity": "critical", "ObjectType": "service", "Object": "web\u{1b}[2J", "Since": "2026-01-01T00:00:00Z",
            "Message": "failed 5 times: out of memory", "Command": "shoal service update --limit-memory 32m web",
        }));
        let now = "2026-01-01T00:02:00Z".parse().unwrap();
        let lines = [
            "CRITICAL  service web\\x1b[2J, for 2 minutes",
            "          failed 5 times: out",
            "          of memory",
            "          $ shoal service update --limit-memory 32m web\n",
        ];
        assert_eq!(describe(&problem, Some(30), now), lines.join("\n"));
    }
}
