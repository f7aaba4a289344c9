//! Renders the rows of the overview.

use shoal_api_types::convert::options;
use shoal_manager::{NodeReport, Problem};
use shoal_types::{
    NodeId, TaskState,
    object::{Node, NodeState, Service, Task, TaskSlot},
    spec::{Availability, Route, ServiceMode, stack_of},
};

use super::scope::{Scope, Summary, add, amount, concerns_node, condition_with, used_by};
use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        routes::traffic,
    },
    wire::{self, Amount, Condition},
};

pub(super) fn stack_name(service: &Service) -> String {
    stack_of(&service.spec.labels)
        .unwrap_or_default()
        .to_owned()
}

pub(super) fn without_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _)| name)
}

fn digest(image: &str) -> String {
    image.split_once('@').unwrap_or_default().1.to_owned()
}

pub(super) fn problem(caller: &Caller, problem: &Problem) -> wire::Problem {
    wire::Problem {
        kind: problem.kind.as_str().to_owned(),
        severity: problem.kind.severity().into(),
        object_type: problem.kind.object_type().to_owned(),
        object: problem.object.clone(),
        service: problem.service.clone(),
        stack: problem.stack.clone(),
        since: problem.since.into(),
        message: redact::error(caller, &problem.message),
        command: problem.command.clone(),
    }
}

pub(super) fn service_row(scope: &Scope<'_>, summary: &Summary<'_>) -> wire::ServiceRow {
    let (service, status) = (summary.service, &summary.status);
    let spec = &service.spec;
    let label = |key: &str| spec.labels.get(key).cloned().unwrap_or_default();
    let updated = scope.state.tasks_of(service.id).filter(|task| {
        task.status.state == TaskState::Running
            && shoal_manager::shown_desired(scope.state, task).wants_run()
            && task.spec == spec.task
    });
    let schedule = convert::job_status(service).schedule;
    let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let ports = ports.filter(|port| port.published > 0);
    let has_routes = !service.routes().is_empty();
    let rates = has_routes.then(|| scope.usage.requests(service.id));
    let mode = match spec.mode {
        ServiceMode::Replicated { .. } => "replicated",
        ServiceMode::Global => "global",
        ServiceMode::ReplicatedJob { .. } => "replicated job",
        ServiceMode::GlobalJob => "global job",
    };
    wire::ServiceRow {
        id: service.id.to_string(),
        version: convert::version(&service.meta),
        name: spec.name.clone(),
        stack: stack_name(service),
        condition: summary.condition,
        problems: summary.problems,
        image: without_digest(&spec.task.container.image).to_owned(),
        image_digest: digest(&spec.task.container.image),
        outage: redact::error(
            scope.selection.caller,
            summary.outage.as_deref().unwrap_or_default(),
        ),
        is_project: spec.extensions.compose && stack_of(&spec.labels).is_some(),
        mode: mode.to_owned(),
        running_tasks: status.running_tasks,
        desired_tasks: status.desired_tasks,
        completed_tasks: status.completed_tasks,
        updated_tasks: updated.count() as u64,
        update: service.update.as_ref().map(convert::update_status),
        can_roll_back: service.previous.is_some(),
        asleep: service.extensions.asleep,
        schedule: label(options::SCHEDULE),
        next_run: schedule
            .as_ref()
            .filter(|_| !service.is_held())
            .map(|schedule| schedule.next_run),
        last_run: schedule.and_then(|mut schedule| schedule.runs.pop()),
        autoscale: label(options::AUTOSCALE),
        ports: ports
            .map(|port| format!("{}->{}/{}", port.published, port.target, port.protocol))
            .collect(),
        urls: service.routes().iter().map(Route::url).collect(),
        used: summary.used,
        requests: rates.map(|rates| rates.requests),
        errors: rates.map(|rates| rates.errors),
        traffic: traffic::last_minute(scope.usage, service.id),
        limits: Amount {
            nano_cpus: spec.task.limits.nano_cpus,
            memory_bytes: spec.task.limits.memory_bytes,
        },
        updated_at: convert::updated(&service.meta),
    }
}

/// Returns the task's state as users see it, and its condition.
pub(super) fn task_state(scope: &Scope<'_>, task: &Task) -> (&'static str, Condition) {
    let status = &task.status;
    let is_lost = || {
        let node = task.node.map(|id| scope.state.node(&id));
        node.is_some_and(|node| node.is_none_or(|node| node.status.state == NodeState::Down))
    };
    let condition = match status.state {
        _ if status.has_failed() => Condition::Failing,
        state if state.is_terminal() => Condition::Idle,
        _ if is_lost() => return ("lost", Condition::Failing),
        _ if status.unready().is_some() => Condition::Warning,
        TaskState::Running if task.desired.wants_run() => Condition::Healthy,
        _ if status.err.is_empty() => Condition::Changing,
        _ => Condition::Warning,
    };
    (status.state.as_str(), condition)
}

pub(super) fn task_row(scope: &Scope<'_>, service: &Service, task: &Task) -> wire::TaskRow {
    let hostname = |id: NodeId| {
        let node = scope.state.node(&id);
        node.map_or_else(|| id.to_string(), |node| node.description.hostname.clone())
    };
    let (state, condition) = task_state(scope, task);
    let container = task.status.container.as_ref();
    wire::TaskRow {
        id: task.id.to_string(),
        name: match task.slot {
            TaskSlot::Slot(slot) => format!("{}.{slot}", service.spec.name),
            TaskSlot::Node(node) => format!("{}.{}", service.spec.name, hostname(node)),
        },
        service: service.spec.name.clone(),
        condition,
        node: task.node.map(hostname).unwrap_or_default(),
        image: without_digest(&task.spec.container.image).to_owned(),
        image_digest: digest(&task.spec.container.image),
        state: state.into(),
        desired_state: shoal_manager::shown_desired(scope.state, task)
            .as_state()
            .as_str()
            .into(),
        since: task.status.at.into(),
        error: redact::error(scope.selection.caller, &task.status.err),
        is_up_to_date: task.spec == service.spec.task,
        container_id: container
            .map(|container| container.id.to_string())
            .unwrap_or_default(),
        used: used_by(scope.usage, task),
    }
}

pub(super) fn capacity(node: &Node) -> Amount {
    Amount {
        nano_cpus: node.description.resources.nano_cpus,
        memory_bytes: node.description.resources.memory_bytes,
    }
}

pub(super) fn node_row(scope: &Scope<'_>, node: &Node) -> wire::NodeRow {
    let is_down = node.status.state == NodeState::Down;
    let (mut running_tasks, mut reserved) = (0, None);
    for task in scope.state.tasks_on(node.id) {
        if !is_down && !task.status.state.is_terminal() {
            running_tasks += u64::from(task.status.state == TaskState::Running);
            let reservation = Amount {
                nano_cpus: task.spec.reservations.nano_cpus,
                memory_bytes: task.spec.reservations.memory_bytes,
            };
            add(&mut reserved, Some(reservation));
        }
    }
    let problems = scope
        .problems
        .iter()
        .filter(|problem| concerns_node(problem, node));
    let problems: Vec<Condition> = problems.map(|problem| condition_with(problem)).collect();
    let condition = match (problems.iter().min(), node.status.state) {
        (Some(worst), _) => *worst,
        _ if node.spec.availability == Availability::Drain => Condition::Idle,
        (None, NodeState::Ready) => Condition::Healthy,
        (None, NodeState::Down) => Condition::Failing,
        (None, NodeState::Unknown | NodeState::Disconnected) => Condition::Changing,
    };
    let report = scope.usage.node(node.id).filter(|_| !is_down);
    let role = if scope.leader == Some(node.id) {
        "leader"
    } else {
        node.spec.role.as_str()
    };
    wire::NodeRow {
        id: node.id.to_string(),
        version: convert::version(&node.meta),
        hostname: node.description.hostname.clone(),
        condition,
        problems: problems.len() as u64,
        role: role.to_owned(),
        state: node.status.state.as_str().into(),
        availability: node.spec.availability.as_str().into(),
        addr: node.status.addr.clone(),
        engine_version: node.description.engine_version.clone(),
        running_tasks,
        capacity: capacity(node),
        reserved: reserved.unwrap_or_default(),
        used: report.map(|report| Amount {
            memory_bytes: report.usage.machine.memory_bytes,
            ..amount(report.usage.machine.cpus, 0.0)
        }),
        disk_percent: report.and_then(NodeReport::disk_percent),
        since: node.status.since.into(),
    }
}
