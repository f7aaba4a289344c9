//! Lists tasks for `service ps`, `stack ps` and `node ps`. Earlier tasks of a slot are indented below the current one.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::{
    client::{Client, Filters},
    wire::{NodeState, Service, ServiceSpec, Task, TaskState},
};
use shoal_project::{model::reference, plan::progress::pull_progress, text::human};

use super::{list::port_hosts, lookup::node_id, unplaced::explain_unplaced};
use crate::{
    error::{CliError, Result},
    opts::{self, Filter},
    output::{self, Columns, Row, table},
    session::Session,
};

/// Flags of every list of tasks.
#[derive(Debug, Args)]
pub(crate) struct TaskListArgs {
    /// Filter the output by a condition (KEY=VALUE)
    #[arg(short, long, value_name = "filter")]
    pub(crate) filter: Vec<Filter>,
    /// Format output: 'table', 'table TEMPLATE', 'json' or a Go template
    #[arg(long, value_name = "string", default_value = "")]
    format: String,
    /// Show IDs instead of service and node names
    #[arg(long)]
    no_resolve: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Only display task IDs
    #[arg(short, long)]
    quiet: bool,
}

const COLUMNS: Columns = Columns {
    kind: "*task.taskContext",
    titles: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Image", "IMAGE"),
        ("Node", "NODE"),
        ("DesiredState", "DESIRED STATE"),
        ("CurrentState", "CURRENT STATE"),
        ("Error", "ERROR"),
        ("Ports", "PORTS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Image}}\t{{.Node}}\t{{.DesiredState}}\t{{.CurrentState}}\t{{.Error}}\t{{.Ports}}",
};

/// The maximum width of an error in the table.
const MAX_ERROR: usize = 30;

pub(super) async fn run(session: &Session, names: &[String], args: &TaskListArgs) -> Result {
    let api = &session.api;
    let mut filters = opts::filters(&args.filter);
    let filter = |key: &str| {
        let all = names.iter();
        all.fold(Filters::default(), |filters, name| filters.with(key, name))
    };
    let by_id = api.services(&filter("id"), false).await?;
    let by_name = api.services(&filter("name"), false).await?;
    let mut missing = Vec::new();
    for name in names {
        match find(name, &by_id, &by_name)? {
            Some(id) => filters.add("service", id),
            None => missing.push(CliError::not_found(
                "service",
                name,
                format!("no such service: {name}"),
            )),
        }
    }
    if missing.len() == names.len() {
        return CliError::all(missing);
    }
    for node in filters.take("node") {
        filters.add("node", node_id(api, &node).await?);
    }
    let tasks = api.tasks(&filters).await?;
    let is_empty = tasks.is_empty();
    print_tasks(session, tasks, args).await?;
    if is_empty {
        explain_unplaced(&api.services(&filter("name"), true).await?);
    }
    CliError::all(missing)
}

/// Finds the ID of a service by its full ID, its name, or a unique ID prefix.
fn find<'a>(name: &str, by_id: &'a [Service], by_name: &'a [Service]) -> Result<Option<&'a str>> {
    let exact = by_id.iter().find(|service| service.id == name);
    if let Some(service) =
        exact.or_else(|| by_name.iter().find(|service| service.spec.name == name))
    {
        return Ok(Some(&service.id));
    }
    let mut matches = by_id
        .iter()
        .map(|service| service.id.as_str())
        .filter(|id| id.starts_with(name));
    match (matches.next(), matches.next()) {
        (Some(_), Some(_)) => Err(CliError::message(format!(
            "multiple services found with provided prefix: {name}"
        ))),
        (found, _) => Ok(found),
    }
}

/// The names of services and nodes by ID.
#[derive(Default)]
struct Names {
    services: BTreeMap<String, String>,
    nodes: BTreeMap<String, String>,
    /// The IDs of replicated jobs, whose first task has slot 0.
    jobs: BTreeSet<String>,
    /// The IDs of the nodes that are down.
    down: BTreeSet<String>,
    /// The specs of the services that publish ports, by ID.
    publishers: BTreeMap<String, ServiceSpec>,
}

impl Names {
    /// Leaves `jobs` and `down` empty unless the output is a terminal, so that scripts get Docker's cells.
    async fn load(api: &Client) -> Result<Self> {
        let services = api.services(&Filters::default(), false).await?;
        let nodes = api.nodes(&Filters::default()).await?;
        let (mut jobs, mut down) = (BTreeSet::new(), BTreeSet::new());
        if output::is_terminal() {
            let is_job = |service: &&Service| service.spec.mode.replicated_job.is_some();
            jobs.extend(services.iter().filter(is_job).map(|job| job.id.clone()));
            let lost = nodes
                .iter()
                .filter(|node| node.status.state == NodeState::Down);
            down.extend(lost.map(|node| node.id.clone()));
        }
        let publishers = publishers(&services);
        let (services, nodes) = (services.into_iter(), nodes.into_iter());
        Ok(Self {
            jobs,
            down,
            publishers,
            services: services
                .map(|service| (service.id, service.spec.name))
                .collect(),
            nodes: nodes
                .map(|node| (node.id.clone(), node.name().to_owned()))
                .collect(),
        })
    }
}

fn publishers(services: &[Service]) -> BTreeMap<String, ServiceSpec> {
    let found = services.iter().filter(|s| !s.spec.ports().is_empty());
    found.map(|s| (s.id.clone(), s.spec.clone())).collect()
}

/// Falls back to the ID for an object that was removed.
fn name_of<'a>(names: &'a BTreeMap<String, String>, id: &'a str) -> &'a str {
    names.get(id).map_or(id, String::as_str)
}

/// Prints tasks of any services.
pub(crate) async fn print_tasks(
    session: &Session,
    tasks: Vec<Task>,
    args: &TaskListArgs,
) -> Result {
    let names = if args.no_resolve {
        let mut names = Names::default();
        if tasks.iter().any(|t| !t.status.port_status.ports.is_empty()) {
            names.publishers = publishers(&session.api.services(&Filters::default(), false).await?);
        }
        names
    } else {
        Names::load(&session.api).await?
    };
    let format = session
        .config
        .format(&args.format, args.quiet, "tasksFormat");
    let truncate = !(args.no_trunc || args.quiet);
    let errors = errors(&tasks, &names);
    let pull = |task: &Task| {
        Some(format!(
            "{}: {}",
            task_name(task, &names),
            pull_progress(task)?
        ))
    };
    let pulls: BTreeSet<String> = tasks.iter().filter_map(pull).collect();
    let rows = rows(tasks, &names, truncate, is_table(&format), Timestamp::now());
    table::print_whole(&format, args.quiet, args.no_trunc, &COLUMNS, &rows)?;
    let Some(most) = output::columns().filter(|_| format.is_empty() && truncate) else {
        return Ok(());
    };
    let shown = table::fitted(&format, args.quiet, &COLUMNS, &rows, Some(most))?;
    for pull in pulls {
        output::line(format!("\n{pull}"))?;
    }
    let mut cut = errors.iter().filter(|(error, _)| !shown.contains(*error));
    // Errors that the table shortened are repeated in full.
    cut.try_for_each(|(error, tasks)| {
        let lines = human::wrapped(&error_line(error, tasks), most.saturating_sub(2));
        output::line(format!("\n{}", lines.join("\n  ")))
    })
}

/// Groups the names of failed tasks by their error.
fn errors(tasks: &[Task], names: &Names) -> BTreeMap<String, BTreeSet<String>> {
    let mut errors = BTreeMap::<_, BTreeSet<_>>::new();
    for task in tasks.iter().filter(|task| !task.status.err.is_empty()) {
        errors
            .entry(task.status.err.clone())
            .or_default()
            .insert(task_name(task, names));
    }
    errors
}

fn error_line(error: &str, tasks: &BTreeSet<String>) -> String {
    let first = tasks.first().map_or("", String::as_str);
    let others = match tasks.len() {
        0 | 1 => String::new(),
        count => format!(" and {} more", count - 1),
    };
    format!("ERROR in {first}{others}: {}", human::task_error(error))
}

fn task_name(task: &Task, names: &Names) -> String {
    let service = name_of(&names.services, &task.service_id);
    match task.slot {
        0 if !names.jobs.contains(&task.service_id) => format!("{service}.{}", task.node_id),
        slot => format!("{service}.{slot}"),
    }
}

fn is_table(format: &str) -> bool {
    format.is_empty() || format.starts_with("table")
}

fn rows(
    tasks: Vec<Task>,
    names: &Names,
    truncate: bool,
    indents: bool,
    now: Timestamp,
) -> Vec<Row> {
    let mut named: Vec<(String, Task)> = tasks
        .into_iter()
        .map(|task| (task_name(&task, names), task))
        .collect();
    named.sort_by(|(a, x), (b, y)| {
        // After a rollback, the running task can be older than a failed one.
        let is_over = |task: &Task| {
            !matches!(
                task.desired_state,
                TaskState::Running | TaskState::Ready | TaskState::Complete
            )
        };
        human::natural(a, b)
            .then(is_over(x).cmp(&is_over(y)))
            .then(y.created_at.cmp(&x.created_at))
    });
    let mut last = String::new();
    named
        .iter()
        .map(|(name, task)| {
            let indented = indents && *name == last;
            last.clone_from(name);
            let name = if indented {
                format!(" \\_ {name}")
            } else {
                name.clone()
            };
            row(task, name, names, truncate, now)
        })
        .collect()
}

fn row(task: &Task, name: String, names: &Names, truncate: bool, now: Timestamp) -> Row {
    let (status, image) = (&task.status, task.spec.image());
    let spec = names.publishers.get(&task.service_id);
    let mut ports = Vec::new();
    for port in &status.port_status.ports {
        let (published, target) = (port.published_port, port.target_port);
        for host in spec.map_or_else(|| vec!["*".to_owned()], |spec| port_hosts(spec, port)) {
            ports.push(format!("{host}:{published}->{target}/{}", port.protocol));
        }
    }

    let since = human::ago(status.timestamp.to_jiff(), now).to_lowercase();
    let state = if status.state == TaskState::Running && names.down.contains(&task.node_id) {
        "Lost (node is down)".to_owned()
    } else {
        format!("{} {since}", human::capitalized(status.state.as_str()))
    };
    let was_killed = shoal_types::TaskCause::from_text(&status.message)
        .is_some_and(shoal_types::TaskCause::is_kill);
    let error = match status.err.as_str() {
        "" if was_killed => format!("\"{}\"", status.message),
        "" => String::new(),
        error => format!("\"{}\"", human::truncated(error, MAX_ERROR, truncate)),
    };
    Row::default()
        .with("ID", human::id(&task.id, truncate))
        .with("Name", name)
        .with(
            "Image",
            if truncate {
                reference::shown(image)
            } else {
                image.to_owned()
            },
        )
        .with("Node", name_of(&names.nodes, &task.node_id))
        .with(
            "DesiredState",
            human::capitalized(task.desired_state.as_str()),
        )
        .with("CurrentState", state)
        .with("Error", error)
        .with("Ports", ports.join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{json::typed, output::table};

    #[test]
    fn a_host_port_is_shown_with_its_addresses() {
        let ports =
            [81, 82].map(|n| json!({"Protocol": "tcp", "PublishedPort": n, "TargetPort": 80}));
        let labels = json!({"shoal.container.port_addresses": "127.0.0.1:81:80/tcp"});
        let spec = json!({"Labels": labels, "EndpointSpec": {"Ports": ports}});
        let names = Names {
            publishers: publishers(&[typed(json!({"ID": "s", "Spec": spec}))]),
            ..Names::default()
        };

        let task = json!({"ServiceID": "s", "Status": {"PortStatus": {"Ports": ports}}});
        let rows = rows(vec![typed(task)], &names, true, true, Timestamp::UNIX_EPOCH);
        let shown = table::render("{{.Ports}}", false, &COLUMNS, &rows);
        assert_eq!(shown.unwrap(), "127.0.0.1:81->80/tcp,*:82->80/tcp\n");
    }

    #[test]
    fn a_terminal_shows_a_jobs_slot_and_a_lost_node() {
        let names = Names {
            jobs: ["job".to_owned()].into(),
            down: ["n".to_owned()].into(),
            ..Names::default()
        };
        let task = json!({"ServiceID": "job", "NodeID": "n", "Status": {"State": "running"}});
        let rows = rows(vec![typed(task)], &names, true, true, Timestamp::UNIX_EPOCH);
        let shown = table::render("{{.Name}}: {{.CurrentState}}", false, &COLUMNS, &rows);
        assert_eq!(shown.unwrap(), "job.0: Lost (node is down)\n");
    }

    #[test]
    fn earlier_tasks_of_a_slot_are_indented_below_it() {
        let names = Names {
            services: BTreeMap::from([("s".to_owned(), "web".to_owned())]),
            nodes: BTreeMap::from([("n".to_owned(), "host1".to_owned())]),
            ..Names::default()
        };
        let task = |id: &str, slot: u64, created: &str, state: &str, error: &str| {
            typed(
                json!({"ID": id, "ServiceID": "s", "NodeID": "n", "Slot": slot, "CreatedAt": created,
                   "DesiredState": if error.is_empty() { "running" } else { "shutdown" },
                   "Spec": {"ContainerSpec": {"Image": "nginx:1"}},
                   "Status": {"State": state, "Timestamp": "2026-01-01T00:00:00Z", "Err": error}}),
            )
        };
        let tasks = vec![
            task(
                "old1",
                1,
                "2026-01-01T00:00:10Z",
                "failed",
                "task: non-zero exit (137): out of memory",
            ),
            task("t10", 10, "2026-01-01T00:00:00Z", "running", ""),
            task("new1", 1, "2026-01-01T00:00:09Z", "running", ""),
        ];
        let now: Timestamp = "2026-01-01T00:01:10Z".parse().unwrap();
        let rows = rows(tasks, &names, true, true, now);
        assert_eq!(
            table::render("", false, &COLUMNS, &rows).unwrap(),
            "ID        NAME        IMAGE     NODE      DESIRED STATE   CURRENT STATE                ERROR                              PORTS\n\
             new1      web.1       nginx:1   host1     Running         Running about a minute ago                                      \n\
             old1       \\_ web.1   nginx:1   host1     Shutdown        Failed about a minute ago    \"task: non-zero exit (137): ou…\"   \n\
             t10       web.10      nginx:1   host1     Running         Running about a minute ago                                      \n"
        );
    }

    #[test]
    fn an_error_below_the_table_says_whose_it_is() {
        let tasks = ["web.1", "web.2", "web.3"].map(str::to_owned).into();
        assert_eq!(
            error_line(
                "task: non-zero exit (137): dockerexec: unhealthy container: no",
                &tasks
            ),
            "ERROR in web.1 and 2 more: task: non-zero exit (137): unhealthy container: no"
        );
    }

    #[test]
    fn services_are_found_by_id_name_and_prefix() {
        let by_id = [json!({"ID": "abc1"}), json!({"ID": "abc2"})].map(typed);
        let by_name = [json!({"ID": "xyz", "Spec": {"Name": "web"}})].map(typed);
        assert_eq!(find("abc1", &by_id, &by_name).unwrap(), Some("abc1"));
        assert_eq!(find("web", &by_id, &by_name).unwrap(), Some("xyz"));
        assert_eq!(find("abc2", &by_id, &by_name).unwrap(), Some("abc2"));
        assert_eq!(find("no", &by_id, &by_name).unwrap(), None);
        assert!(find("abc", &by_id, &by_name).is_err());
    }
}
