//! `shoal project ps`: the project's tasks on all nodes.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::{
    client::Filters,
    convert::options,
    wire::{Node, NodeState, Service, Task, TaskState},
};
use shoal_project::model::changes::port_texts;
use shoal_project::{
    model::{reference, spec::idle_reason},
    run::expiry,
    text::{human, printable},
};
use shoal_types::spec::Route;

use super::Project;
use crate::{
    error::Result,
    opts::TableFormat,
    output::{self, Columns, Row, table},
    service::port_hosts,
};

const STATES: [&str; 6] = [
    "pending",
    "starting",
    "running",
    "restarting",
    "exited",
    "lost",
];

#[derive(Debug, Args)]
pub(super) struct PsArgs {
    /// Also show the tasks that have ended
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    format: TableFormat,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only display container IDs
    #[arg(short, long)]
    quiet: bool,
    /// Only display the names of the services
    #[arg(long)]
    services: bool,
    /// Only show the tasks in this state
    #[arg(long, value_name = "list", value_parser = STATES)]
    status: Vec<String>,
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
}

const COLUMNS: Columns = Columns {
    kind: "*project.taskContext",
    titles: &[
        ("ID", "CONTAINER ID"),
        ("Task", "TASK"),
        ("Name", "NAME"),
        ("Project", "PROJECT"),
        ("Service", "SERVICE"),
        ("Image", "IMAGE"),
        ("Node", "NODE"),
        ("State", "STATE"),
        ("Status", "STATUS"),
        ("ExitCode", "EXIT CODE"),
        ("Error", "ERROR"),
        ("Ports", "PORTS"),
    ],
    table: "{{.Name}}\t{{.Image}}\t{{.Node}}\t{{.Status}}\t{{.Ports}}",
};

/// A task to show.
struct Entry<'a> {
    task: &'a Task,
    node: Option<&'a Node>,
    /// One of [`STATES`].
    state: &'static str,
    /// The task's error, or that of the task that it replaces.
    error: &'a str,
}

pub(super) async fn run(project: &Project<'_>, args: &PsArgs) -> Result {
    let api = &project.session.api;
    let (services, tasks, nodes, expiry) = tokio::join!(
        project.services(),
        api.tasks(&project.stack().filters()).into_future(),
        api.nodes(&Filters::default()).into_future(),
        expiry::note(api, &project.name),
    );
    let (services, tasks, nodes) = (services?, tasks?, nodes?);

    let shows_ended = args.all || args.status.iter().any(|state| state == "exited");
    let (mut rows, mut words, mut notes) = (Vec::new(), Vec::new(), Vec::new());
    for service in project.select(&services, &args.names)? {
        let short = project.short_name(&service.spec.name);
        let mut entries = entries(service, &tasks, &nodes, shows_ended);
        if entries.is_empty() {
            notes.push(format!("{short}: {}", idle_reason(service)));
        }
        entries
            .retain(|entry| args.status.is_empty() || args.status.iter().any(|s| s == entry.state));

        for entry in entries {
            if !entry.error.is_empty() {
                let error = human::task_error(entry.error);
                notes.push(format!(
                    "{}: {}",
                    entry.name(short),
                    printable::one_line(&error)
                ));
            }
            words.push(if args.services {
                short
            } else {
                container_id(entry.task)
            });
            rows.push(entry.row(project, service, !args.no_trunc));
        }
    }

    if args.services || args.quiet {
        words.retain(|word| !word.is_empty());
        words.dedup();
        return words.iter().try_for_each(output::line);
    }
    table::print_whole(&args.format, false, args.no_trunc, &COLUMNS, &rows)?;
    notes.extend(expiry);
    if args.format.is_empty() && !notes.is_empty() {
        notes.dedup();
        output::note(format!("\n{}", notes.join("\n")));
    }
    Ok(())
}

pub(super) fn container_id(task: &Task) -> &str {
    let status = task.status.container_status.as_ref();
    status.map_or("", |status| &status.container_id)
}

/// Returns the tasks of `service` by slot, newest first. A failure that no task has replaced is
/// always listed, because it is an outage.
fn entries<'a>(
    service: &Service,
    tasks: &'a [Task],
    nodes: &'a [Node],
    shows_ended: bool,
) -> Vec<Entry<'a>> {
    // The tasks of a global service have no slot.
    let place = |task: &'a Task| (task.slot, (task.slot == 0).then_some(&task.node_id));
    let has_failed =
        |task: &Task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
    let mut own: Vec<&Task> = tasks
        .iter()
        .filter(|task| task.service_id == service.id)
        .collect();
    own.sort_by_key(|&task| (place(task), std::cmp::Reverse(task.created_at)));

    let mut entries = Vec::new();
    for slot in own.chunk_by(|&a, &b| place(a) == place(b)) {
        let is_vacant = slot.iter().all(|task| task.status.state.is_terminal());
        for (age, &task) in slot.iter().enumerate() {
            let node = nodes.iter().find(|node| node.id == task.node_id);
            let failure = slot
                .get(age + 1)
                .copied()
                .filter(|before| has_failed(before));
            let state = match &task.status.state {
                state if state.is_terminal() => "exited",
                _ if node.is_some_and(|node| node.status.state == NodeState::Down) => "lost",
                TaskState::Running => "running",
                _ if node.is_none() => "pending",
                _ if failure.is_some() => "restarting",
                _ => "starting",
            };

            let is_current = match state {
                "exited" => age == 0 && is_vacant && has_failed(task),
                "running" => true,
                _ => age == 0,
            };
            if is_current || shows_ended {
                let cause = failure.filter(|_| state == "restarting").unwrap_or(task);
                entries.push(Entry {
                    task,
                    node,
                    state,
                    error: &cause.status.err,
                });
            }
        }
    }
    entries
}

impl Entry<'_> {
    fn name(&self, service: &str) -> String {
        match self.task.slot {
            0 => service.to_owned(),
            slot => format!("{service}.{slot}"),
        }
    }

    fn row(&self, project: &Project<'_>, service: &Service, truncate: bool) -> Row {
        let (task, short) = (self.task, project.short_name(&service.spec.name));
        let code = task
            .status
            .container_status
            .as_ref()
            .map_or(0, |status| status.exit_code);
        let ago = human::ago(task.status.timestamp.to_jiff(), Timestamp::now()).to_lowercase();
        let status = match self.state {
            "running" if matches!(task.desired_state, TaskState::Shutdown | TaskState::Remove) => {
                "Stopping".to_owned()
            }
            "running" => format!("Up {}", ago.trim_end_matches(" ago")),
            "exited" if code != 0 || task.status.state == TaskState::Complete => {
                format!("Exited ({code}) {ago}")
            }
            "exited" => format!("{} {ago}", human::capitalized(task.status.state.as_str())),
            "lost" => "Lost (node is down)".to_owned(),
            state => human::capitalized(state),
        };
        let image = task.spec.image();
        let image = if truncate {
            reference::shown(image)
        } else {
            image.to_owned()
        };
        let ports = (self.state == "running").then(|| ports(service, task));

        Row::default()
            .with("ID", human::id(container_id(task), truncate))
            .with("Task", &task.id)
            .with("Name", self.name(short))
            .with("Project", &project.name)
            .with("Service", short)
            .with("Image", image)
            .with("Node", self.node.map_or("", Node::name))
            .with("State", self.state)
            .with("Status", status)
            .with_value("ExitCode", code)
            .with("Error", self.error)
            .with("Ports", ports.unwrap_or_default())
    }
}

/// Lists the URLs and published ports that lead to a task.
fn ports(service: &Service, task: &Task) -> String {
    let routes = options::routes(&service.spec.labels).unwrap_or_default();
    let mut texts: Vec<String> = routes.iter().map(Route::url).collect();

    let ingress = service
        .endpoint
        .ports
        .iter()
        .filter(|port| port.publish_mode == "ingress");
    let all = ingress.chain(&task.status.port_status.ports);
    texts.extend(port_texts(&service.spec, all, |port, published, target| {
        let hosts = port_hosts(&service.spec, port).into_iter();
        let texts = hosts.map(|host| format!("{host}:{published}->{target}/{}", port.protocol));
        texts.collect::<Vec<_>>().join(", ")
    }));
    texts.join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    #[test]
    fn outages_are_listed_and_replaced_tasks_are_not() {
        let nodes: Vec<Node> = typed(json!([
            {"ID": "up", "Status": {"State": "ready"}},
            {"ID": "down", "Status": {"State": "down"}},
        ]));
        // The tasks of one slot, newest first.
        for (slot, expected) in [
            ("running@up failed@up", "running"),
            ("failed@up running@up", "running"),
            ("starting@up running@up", "starting running"),
            ("ready@up failed@up", "restarting"),
            ("failed@up failed@up", "exited"),
            ("complete@up failed@up", ""),
            ("running@down", "lost"),
            ("pending@ running@down", "pending"),
        ] {
            let task = |(state, node)| {
                typed(json!({"Slot": 1, "NodeID": node, "Status": {"State": state}}))
            };
            let tasks: Vec<Task> = slot
                .split(' ')
                .filter_map(|text| text.split_once('@'))
                .map(task)
                .collect();

            let shown = |all| entries(&Service::default(), &tasks, &nodes, all);
            let states: Vec<_> = shown(false).iter().map(|entry| entry.state).collect();
            assert_eq!(states.join(" "), expected, "{slot}");
            assert_eq!(shown(true).len(), tasks.len());
        }
    }
}
