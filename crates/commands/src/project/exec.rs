//! `shoal project exec`: runs a command in a task, on whichever node it is.

use std::io::{self, IsTerminal as _};

use clap::Args;
use shoal_api_types::{
    client::Filters,
    wire::{Node, NodeState, Service, Task, TaskState},
};
use shoal_project::model::spec::idle_reason;

use super::{Project, forward::replica, ps::container_id};
use crate::{
    container,
    error::{CliError, Result, usage},
    opts::list,
    output,
};

#[derive(Debug, Args)]
#[command(override_usage = "shoal project exec [OPTIONS] SERVICE COMMAND [ARG...]")]
pub(super) struct ExecArgs {
    /// Run the command in the background
    #[arg(short, long)]
    detach: bool,
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = list::env)]
    env: Vec<String>,
    /// Number of the replica (default: the first one that is running)
    #[arg(long, value_name = "int")]
    index: Option<u64>,
    /// Keep STDIN open (default true)
    #[arg(short, long, value_name = "bool")]
    interactive: Option<bool>,
    /// Do not allocate a pseudo-TTY
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Give extended privileges to the command
    #[arg(long)]
    privileged: bool,
    /// Allocate a pseudo-TTY if the input and output are a terminal (default true)
    #[arg(short, long, value_name = "bool")]
    tty: Option<bool>,
    /// Username or UID (format: "<name|uid>[:<group|gid>]")
    #[arg(short, long, value_name = "string")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    workdir: Option<String>,
    #[arg(value_name = "SERVICE")]
    service: String,
    #[arg(required = true, value_name = "COMMAND", num_args = 1..)]
    command: Vec<String>,
}

pub(super) async fn run(project: &Project<'_>, args: &ExecArgs) -> Result {
    let command = match args.command.as_slice() {
        [first, rest @ ..] if first == "--" && !rest.is_empty() => rest,
        whole => whole,
    };
    if let Some(flag) = command.first().filter(|word| word.starts_with('-')) {
        return Err(usage(format!(
            "{flag} is not a program: flags go before the service"
        )));
    }

    let tasks = project.session.api.tasks(&project.stack().filters());
    let nodes = project.session.api.nodes(&Filters::default());
    let (services, tasks, nodes) =
        tokio::join!(project.services(), tasks.into_future(), nodes.into_future());
    let (services, tasks, nodes) = (services?, tasks?, nodes?);

    // `ps` calls the second replica `web.2`.
    let (name, index) = if project.find(&services, &args.service).is_ok() {
        (args.service.as_str(), args.index)
    } else {
        replica(&args.service, args.index)
    };
    let task = choose(project.find(&services, name)?, name, &tasks, &nodes, index)?;

    // A terminal would corrupt redirected data, such as a database dump.
    let has_terminal = io::stdin().is_terminal() && output::is_terminal();
    let exec = container::ExecArgs {
        detach: args.detach,
        detach_keys: None,
        env: args.env.clone(),
        env_file: Vec::new(),
        interactive: args.interactive != Some(false),
        privileged: args.privileged,
        tty: has_terminal && !args.no_tty && args.tty != Some(false),
        user: args.user.clone(),
        workdir: args.workdir.clone(),
        container: container_id(task).to_owned(),
        command: command.to_vec(),
    };
    Box::pin(container::exec(project.session, &exec)).await
}

/// Prefers a healthy task. One that still waits for its health check can be entered too.
fn choose<'a>(
    service: &Service,
    name: &str,
    tasks: &'a [Task],
    nodes: &[Node],
    index: Option<u64>,
) -> Result<&'a Task> {
    // A task keeps its last reported state when its node goes down.
    let is_lost = |task: &Task| {
        nodes
            .iter()
            .any(|node| node.id == task.node_id && node.status.state == NodeState::Down)
    };
    let is_usable = |task: &&Task| {
        task.service_id == service.id
            && matches!(task.status.state, TaskState::Running | TaskState::Starting)
            && matches!(task.desired_state, TaskState::Running | TaskState::Complete)
            && !container_id(task).is_empty()
            && !is_lost(task)
    };
    let mut usable: Vec<&Task> = tasks.iter().filter(is_usable).collect();
    usable.sort_by_key(|&task| {
        (
            task.status.state != TaskState::Running,
            task.slot,
            &task.node_id,
        )
    });

    // The tasks of a global service have no slot, so they are counted.
    let mut numbers = Vec::new();
    for (position, task) in (1..).zip(usable) {
        let number = if service.spec.mode.global.is_some() {
            position
        } else {
            task.slot
        };
        if index.is_none_or(|index| index == number) {
            return Ok(task);
        }
        numbers.push(number.to_string());
    }

    Err(CliError::Message(match index {
        Some(index) if !numbers.is_empty() => format!(
            "service {name} has no running replica {index}: set --index to one of {}",
            numbers.join(", ")
        ),
        _ => format!(
            "service {name} is {}. To use a new container, run: shoal project run {name} COMMAND",
            idle_reason(service)
        ),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    #[test]
    fn a_task_on_a_down_node_is_never_chosen() {
        let nodes: Vec<Node> = typed(json!([
            {"ID": "down", "Status": {"State": "down"}},
            {"ID": "up", "Status": {"State": "ready"}},
        ]));
        let tasks: [Task; 2] = [(1, "down"), (2, "up")].map(|(slot, node)| {
            typed(json!({
                "Slot": slot, "NodeID": node, "DesiredState": "running",
                "Status": {"State": "running", "ContainerStatus": {"ContainerID": "c"}},
            }))
        });

        let pick = |index| choose(&Service::default(), "web", &tasks, &nodes, index);
        assert_eq!(pick(None).unwrap().slot, 2);
        assert!(pick(Some(1)).is_err());
    }
}
