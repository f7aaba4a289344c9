//! The rows of each table, as text. The columns are ordered by importance, because a narrow terminal drops the last ones.

use jiff::Timestamp;
use shoal_api_types::wire::{
    Amount, Availability, Condition, NodeRow, NodeState, Overview, OverviewTable, Problem,
    ServiceRow, StackRow, TaskRow, TaskState, Time, UpdateState,
};
use shoal_project::text::human;

/// The object that the keys of a row act on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Target {
    Stack(String),
    Service(String),
    Node(String),
    /// `container` is empty unless the task is running.
    Task {
        id: String,
        container: String,
    },
    None,
}

#[derive(Debug)]
pub(super) struct Row {
    /// Identifies the row while its position changes.
    pub(super) id: String,
    pub(super) name: String,
    pub(super) target: Target,
    pub(super) condition: Condition,
    /// The cells after the name.
    pub(super) cells: Vec<String>,
    /// The text below the table while the row is selected.
    pub(super) detail: String,
}

pub(super) fn titles(table: OverviewTable) -> &'static [&'static str] {
    match table {
        OverviewTable::Problems => &["OBJECT", "SEVERITY", "AGE", "PROBLEM"],
        OverviewTable::Stacks => &["STACK", "STATUS", "TASKS", "CPU", "MEMORY", "SERVICES"],
        OverviewTable::Tasks => &["TASK", "STATE", "NODE", "AGE", "CPU", "MEMORY", "ERROR"],
        OverviewTable::Nodes => &["NODE", "STATUS", "ROLE", "TASKS", "CPU", "MEMORY", "DISK"],
        _ => &["SERVICE", "STATUS", "TASKS", "CPU", "MEMORY", "IMAGE"],
    }
}

pub(super) fn rows(table: OverviewTable, overview: &Overview, now: Timestamp) -> Vec<Row> {
    match table {
        OverviewTable::Problems => overview
            .problems
            .iter()
            .map(|row| problem(row, now))
            .collect(),
        OverviewTable::Stacks => overview.stacks.iter().map(stack).collect(),
        OverviewTable::Tasks => overview.tasks.iter().map(|row| task(row, now)).collect(),
        OverviewTable::Nodes => overview.nodes.iter().map(node).collect(),
        _ => overview.services.iter().map(service).collect(),
    }
}

fn cpus(used: Option<Amount>) -> String {
    used.map_or_else(|| "-".to_owned(), |used| human::cpus(used.nano_cpus))
}

fn memory(used: Option<Amount>) -> String {
    used.map_or_else(
        || "-".to_owned(),
        |used| human::binary_size(used.memory_bytes),
    )
}

fn age(since: Time, now: Timestamp) -> String {
    match since
        .to_jiff()
        .map(|since| (now.as_second() - since.as_second()).max(0))
    {
        None => "-".to_owned(),
        Some(seconds @ ..60) => format!("{seconds}s"),
        Some(seconds @ 60..3600) => format!("{}m", seconds / 60),
        Some(seconds @ 3600..86_400) => format!("{}h", seconds / 3600),
        Some(seconds) => format!("{}d", seconds / 86_400),
    }
}

fn word(condition: Condition) -> String {
    let word = match condition {
        Condition::Failing => "failing",
        Condition::Warning => "warning",
        Condition::Changing => "changing",
        Condition::Healthy => "healthy",
        Condition::Idle => "idle",
    };
    word.to_owned()
}

pub(super) fn condition_of(problem: &Problem) -> Condition {
    if problem.is_critical() {
        Condition::Failing
    } else {
        Condition::Warning
    }
}

fn problem(row: &Problem, now: Timestamp) -> Row {
    Row {
        id: format!("{}/{}", row.kind, row.object),
        name: row.object.clone(),
        target: match (row.object_type.as_str(), row.service.as_str()) {
            ("node", _) => Target::Node(row.object.clone()),
            (_, "") => Target::None,
            (_, service) => Target::Service(service.to_owned()),
        },
        condition: condition_of(row),
        cells: vec![
            row.severity.to_string(),
            age(row.since, now),
            row.message.clone(),
        ],
        detail: format!("$ {}", row.command),
    }
}

fn stack(row: &StackRow) -> Row {
    Row {
        id: row.name.clone(),
        name: row.name.clone(),
        target: Target::Stack(row.name.clone()),
        condition: row.condition,
        cells: vec![
            word(row.condition),
            format!("{}/{}", row.running_tasks, row.desired_tasks),
            cpus(row.used),
            memory(row.used),
            row.services.to_string(),
        ],
        detail: String::new(),
    }
}

fn service(row: &ServiceRow) -> Row {
    let update = row.update.as_ref().map(|update| &update.state);
    let status = match (row.condition, update) {
        (Condition::Changing, Some(UpdateState::Updating)) => {
            format!("updating {}/{}", row.updated_tasks, row.desired_tasks)
        }
        (Condition::Changing, Some(UpdateState::RollbackStarted)) => "rolling back".to_owned(),
        (Condition::Idle, _) if row.asleep => "asleep".to_owned(),
        (condition, _) => word(condition),
    };
    let tasks = if row.mode.ends_with("job") && row.running_tasks == 0 {
        format!("{} done", row.completed_tasks)
    } else {
        format!("{}/{}", row.running_tasks, row.desired_tasks)
    };
    let facts = [&row.mode, &row.schedule, &row.autoscale, &row.image].into_iter();
    let facts = facts.chain(&row.urls).chain(&row.ports).map(String::as_str);
    Row {
        id: row.id.clone(),
        name: row.name.clone(),
        target: Target::Service(row.name.clone()),
        condition: row.condition,
        cells: vec![
            status,
            tasks,
            cpus(row.used),
            memory(row.used),
            row.image.clone(),
        ],
        detail: facts
            .filter(|fact| !fact.is_empty())
            .collect::<Vec<_>>()
            .join(", "),
    }
}

fn task(row: &TaskRow, now: Timestamp) -> Row {
    let error = human::task_error(&row.error);
    let container = if row.state == TaskState::Running || row.state == TaskState::Starting {
        row.container_id.clone()
    } else {
        String::new()
    };
    Row {
        id: row.id.clone(),
        name: row.name.clone(),
        target: Target::Task {
            id: row.id.clone(),
            container,
        },
        condition: row.condition,
        detail: format!("{}, {}  {error}", human::short_id(&row.id), row.image),
        cells: vec![
            row.state.to_string(),
            row.node.clone(),
            age(row.since, now),
            cpus(row.used),
            memory(row.used),
            error,
        ],
    }
}

fn node(row: &NodeRow) -> Row {
    let is_held = row.state == NodeState::Ready && row.availability != Availability::Active;
    let status = if is_held {
        row.availability.as_str()
    } else {
        row.state.as_str()
    };
    Row {
        id: row.id.clone(),
        name: row.hostname.clone(),
        target: Target::Node(row.id.clone()),
        condition: row.condition,
        cells: vec![
            status.to_owned(),
            row.role.clone(),
            row.running_tasks.to_string(),
            cpus(row.used),
            memory(row.used),
            row.disk_percent
                .map_or_else(|| "-".to_owned(), |percent| format!("{percent}%")),
        ],
        detail: format!(
            "{}, Shoal {}, has {}, of which {} are reserved",
            row.addr,
            row.engine_version,
            human::amount(row.capacity),
            human::amount(row.reserved)
        ),
    }
}
