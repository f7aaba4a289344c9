//! Builds the counts and the tables of the overview. Only the rows of the requested page are rendered.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::convert::options;
use shoal_engine::clock::now;
use shoal_manager::{NodeReport, Problem};
use shoal_types::{
    NodeId, TaskState,
    object::{Node, NodeState, Service, Task, TaskSlot},
    spec::{Availability, Route, ServiceMode, stack_of},
};

use super::{
    page::{Paging, SortKey},
    scope::{Scope, Summary, add, amount, concerns_node, condition_with, used_by},
};
use crate::{
    convert,
    server::routes::{route_status, swarm_volumes},
    wire::{self, Amount, Condition, OverviewTable},
};

/// The rows of one page, and the number of rows before paging.
type Page<T> = (Vec<T>, u64);

pub(super) fn overview(
    scope: &Scope<'_>,
    tables: &[OverviewTable],
    paging: &Paging,
) -> wire::Overview {
    let mut shown = wire::Overview {
        counts: counts(scope),
        ..wire::Overview::default()
    };
    let first_page = paging.first_page();
    for (position, table) in tables.iter().enumerate() {
        let paging = if position == 0 { paging } else { &first_page };
        let total;
        match table {
            OverviewTable::Problems => (shown.problems, total) = problems(scope, paging),
            OverviewTable::Stacks => (shown.stacks, total) = stacks(scope, paging),
            OverviewTable::Services => (shown.services, total) = services(scope, paging),
            OverviewTable::Tasks => (shown.tasks, total) = tasks(scope, paging),
            OverviewTable::Nodes => (shown.nodes, total) = nodes(scope, paging),
            OverviewTable::Routes => (shown.routes, total) = routes(scope, paging),
            OverviewTable::Volumes => (shown.volumes, total) = volumes(scope, paging),
            OverviewTable::Runs => (shown.runs, total) = runs(scope, paging),
        }
        if position == 0 {
            shown.total = total;
        }
    }
    shown
}

fn counts(scope: &Scope<'_>) -> wire::OverviewCounts {
    let services = scope.services.iter();
    let stacks = services.filter_map(|summary| stack_of(&summary.service.spec.labels));
    let mut counts = wire::OverviewCounts {
        problems: scope.problems.len() as u64,
        all_problems: scope.all_problems,
        stacks: stacks.collect::<BTreeSet<_>>().len() as u64,
        services: scope.services.len() as u64,
        nodes: scope.nodes.len() as u64,
        volumes: volume_names(scope).len() as u64,
        ..wire::OverviewCounts::default()
    };
    for summary in &scope.services {
        counts.routes += summary.service.spec.extensions.routes.len() as u64;
        if scope.node.is_none() {
            let (running, desired) = summary.replicas();
            counts.running_tasks += running;
            counts.desired_tasks += desired;
            add(&mut counts.used, summary.used);
        }
    }
    if scope.node.is_some() {
        for (service, task) in scope.tasks() {
            let is_wanted = task.desired.wants_run() && !service.spec.mode.is_job();
            counts.desired_tasks += u64::from(is_wanted);
            counts.running_tasks += u64::from(is_wanted && task.status.state == TaskState::Running);
            add(&mut counts.used, used_by(scope.usage, task));
        }
    }
    let mut total = None;
    for node in &scope.nodes {
        counts.managers += u64::from(node.is_manager());
        if node.status.state == NodeState::Ready {
            counts.ready_nodes += 1;
            add(&mut total, Some(capacity(node)));
        }
    }
    counts.capacity = total.unwrap_or_default();
    counts
}

fn stack_name(service: &Service) -> String {
    stack_of(&service.spec.labels)
        .unwrap_or_default()
        .to_owned()
}

fn without_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _)| name)
}

pub(super) fn problem(problem: &Problem) -> wire::Problem {
    wire::Problem {
        kind: problem.kind.as_str().to_owned(),
        severity: problem.kind.severity().to_owned(),
        object_type: problem.kind.object_type().to_owned(),
        object: problem.object.clone(),
        service: problem.service.clone(),
        stack: problem.stack.clone(),
        since: problem.since.into(),
        message: problem.message.clone(),
        command: problem.command.clone(),
    }
}

fn problems(scope: &Scope<'_>, paging: &Paging) -> Page<wire::Problem> {
    let all = &scope.problems;
    let keys = all.iter().map(|problem| SortKey {
        group: problem.kind as i64,
        condition: condition_with(problem),
        name: (&problem.object, 0),
        time: problem.since,
        ..SortKey::default()
    });
    let text = |index: usize| format!("{} {}", all[index].key(), all[index].message);
    let (page, total) = paging.select(&keys.collect::<Vec<_>>(), &text);
    (
        page.into_iter().map(|index| problem(all[index])).collect(),
        total,
    )
}

fn stacks(scope: &Scope<'_>, paging: &Paging) -> Page<wire::StackRow> {
    let mut by_name: BTreeMap<&str, wire::StackRow> = BTreeMap::new();
    for summary in &scope.services {
        let Some(name) = stack_of(&summary.service.spec.labels) else {
            continue;
        };
        let row = by_name.entry(name).or_default();
        let (running, desired) = summary.replicas();
        name.clone_into(&mut row.name);
        row.condition = row.condition.min(summary.condition);
        row.problems += summary.problems;
        row.services += 1;
        row.running_tasks += running;
        row.desired_tasks += desired;
        add(&mut row.used, summary.used);
        row.updated_at = row.updated_at.max(convert::updated(&summary.service.meta));
    }
    let all: Vec<wire::StackRow> = by_name.into_values().collect();
    let keys = all.iter().map(|row| SortKey {
        group: 0,
        condition: row.condition,
        name: (&row.name, 0),
        tasks: row.running_tasks,
        used: row.used,
        time: row.updated_at.0.unwrap_or_default(),
    });
    let (page, total) = paging.select(&keys.collect::<Vec<_>>(), &|index| all[index].name.clone());
    (
        page.into_iter().map(|index| all[index].clone()).collect(),
        total,
    )
}

fn services(scope: &Scope<'_>, paging: &Paging) -> Page<wire::ServiceRow> {
    let all = &scope.services;
    let keys = all.iter().map(|summary| SortKey {
        group: 0,
        condition: summary.condition,
        name: (&summary.service.spec.name, 0),
        tasks: summary.status.running_tasks,
        used: summary.used,
        time: summary.service.meta.updated_at,
    });
    let text = |index: usize| {
        let spec = &all[index].service.spec;
        format!(
            "{} {}",
            spec.name,
            without_digest(&spec.task.container.image)
        )
    };
    let (page, total) = paging.select(&keys.collect::<Vec<_>>(), &text);
    (
        page.into_iter()
            .map(|index| service_row(scope, &all[index]))
            .collect(),
        total,
    )
}

fn service_row(scope: &Scope<'_>, summary: &Summary<'_>) -> wire::ServiceRow {
    let (service, status) = (summary.service, &summary.status);
    let spec = &service.spec;
    let label = |key: &str| spec.labels.get(key).cloned().unwrap_or_default();
    let updated = scope.state.tasks_of(service.id).filter(|task| {
        task.status.state == TaskState::Running
            && task.desired.wants_run()
            && task.spec == spec.task
    });
    let schedule = convert::job_status(service).schedule;
    let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let ports = ports.filter(|port| port.published > 0);
    let has_routes = !spec.extensions.routes.is_empty();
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
        mode: mode.to_owned(),
        running_tasks: status.running_tasks,
        desired_tasks: status.desired_tasks,
        completed_tasks: status.completed_tasks,
        updated_tasks: updated.count() as u64,
        update: service.update.as_ref().map(convert::update_status),
        can_roll_back: service.previous.is_some(),
        asleep: service.extensions.asleep,
        schedule: label(options::SCHEDULE),
        next_run: schedule.as_ref().map(|schedule| schedule.next_run),
        last_run: schedule.and_then(|mut schedule| schedule.runs.pop()),
        autoscale: label(options::AUTOSCALE),
        ports: ports
            .map(|port| format!("{}->{}/{}", port.published, port.target, port.protocol))
            .collect(),
        urls: spec.extensions.routes.iter().map(Route::url).collect(),
        used: summary.used,
        requests: rates.map(|rates| rates.requests),
        errors: rates.map(|rates| rates.errors),
        limits: Amount {
            nano_cpus: spec.task.limits.nano_cpus,
            memory_bytes: spec.task.limits.memory_bytes,
        },
        updated_at: convert::updated(&service.meta),
    }
}

/// Returns the task's state as users see it, and its condition.
fn task_state(scope: &Scope<'_>, task: &Task) -> (&'static str, Condition) {
    let status = &task.status;
    let is_lost = || {
        let node = task.node.map(|id| scope.state.node(&id));
        node.is_some_and(|node| node.is_none_or(|node| node.status.state == NodeState::Down))
    };
    let condition = match status.state {
        _ if status.has_failed() => Condition::Failing,
        state if state.is_terminal() => Condition::Idle,
        _ if is_lost() => return ("lost", Condition::Failing),
        TaskState::Running if task.desired.wants_run() => Condition::Healthy,
        _ if status.err.is_empty() => Condition::Changing,
        _ => Condition::Warning,
    };
    (status.state.as_str(), condition)
}

fn task_row(scope: &Scope<'_>, service: &Service, task: &Task) -> wire::TaskRow {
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
        state: state.to_owned(),
        desired_state: task.desired.as_state().as_str().to_owned(),
        since: task.status.at.into(),
        error: task.status.err.clone(),
        is_up_to_date: task.spec == service.spec.task,
        container_id: container
            .map(|container| container.id.to_string())
            .unwrap_or_default(),
        used: used_by(scope.usage, task),
    }
}

fn tasks(scope: &Scope<'_>, paging: &Paging) -> Page<wire::TaskRow> {
    let all = scope.tasks();
    let keys = all.iter().map(|(service, task)| {
        let slot = match task.slot {
            TaskSlot::Slot(slot) => slot.0,
            TaskSlot::Node(_) => 0,
        };
        SortKey {
            group: i64::from(task.status.state.is_terminal() || !task.desired.wants_run()),
            condition: task_state(scope, task).1,
            name: (&service.spec.name, slot),
            tasks: 0,
            used: used_by(scope.usage, task),
            time: task.status.at,
        }
    });
    let row = |index: usize| task_row(scope, all[index].0, all[index].1);
    let text = |index: usize| {
        let row = row(index);
        [row.name, row.id, row.node, row.state, row.error].join(" ")
    };
    let (page, total) = paging.select(&keys.collect::<Vec<_>>(), &text);
    (page.into_iter().map(row).collect(), total)
}

fn capacity(node: &Node) -> Amount {
    Amount {
        nano_cpus: node.description.resources.nano_cpus,
        memory_bytes: node.description.resources.memory_bytes,
    }
}

fn node_row(scope: &Scope<'_>, node: &Node) -> wire::NodeRow {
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
        state: node.status.state.as_str().to_owned(),
        availability: node.spec.availability.as_str().to_owned(),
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

fn nodes(scope: &Scope<'_>, paging: &Paging) -> Page<wire::NodeRow> {
    let all: Vec<wire::NodeRow> = scope
        .nodes
        .iter()
        .map(|node| node_row(scope, node))
        .collect();
    let keys = all.iter().map(|row| SortKey {
        group: 0,
        condition: row.condition,
        name: (&row.hostname, 0),
        tasks: row.running_tasks,
        used: row.used,
        time: row.since.0.unwrap_or_default(),
    });
    let text = |index: usize| {
        let row = &all[index];
        [
            &*row.hostname,
            &row.addr,
            &row.role,
            &row.state,
            &row.availability,
        ]
        .join(" ")
    };
    let (page, total) = paging.select(&keys.collect::<Vec<_>>(), &text);
    (
        page.into_iter().map(|index| all[index].clone()).collect(),
        total,
    )
}

fn routes(scope: &Scope<'_>, paging: &Paging) -> Page<wire::Route> {
    let (mut all, mut keys) = (Vec::new(), Vec::new());
    for summary in &scope.services {
        for route in &summary.service.spec.extensions.routes {
            all.push((summary.service, route));
            keys.push(SortKey {
                condition: summary.condition,
                name: (&route.host, 0),
                tasks: summary.status.running_tasks,
                ..SortKey::default()
            });
        }
    }
    let text = |index: usize| format!("{} {}", all[index].1.url(), all[index].0.spec.name);
    let (page, total) = paging.select(&keys, &text);
    let row = |index: usize| route_status::route(scope.state, all[index].0, all[index].1, now());
    (page.into_iter().map(row).collect(), total)
}

fn service_names<'a>(scope: &Scope<'a>) -> BTreeSet<&'a str> {
    let services = scope.services.iter().map(|summary| summary.service);
    services.map(|service| service.spec.name.as_str()).collect()
}

/// Returns the claimed volumes of the selected services, or else all named volumes of the selected nodes.
fn volume_names<'a>(scope: &Scope<'a>) -> BTreeSet<&'a str> {
    let state = scope.state;
    let mut names = BTreeSet::new();
    if scope.is_narrowed {
        let selected = service_names(scope);
        for volume in state.volumes() {
            let mut users = volume.body.users.keys();
            if users.any(|user| selected.contains(user.as_str())) {
                names.insert(volume.name.as_str());
            }
        }
        return names;
    }
    for node in scope.nodes.iter().copied() {
        names.extend(
            node.description
                .extensions
                .volumes
                .keys()
                .map(String::as_str),
        );
    }
    if scope.node.is_none() {
        names.extend(state.volumes().map(|volume| volume.name.as_str()));
    }
    names
}

fn volumes(scope: &Scope<'_>, paging: &Paging) -> Page<wire::SwarmVolume> {
    let all: Vec<&str> = volume_names(scope).into_iter().collect();
    let problems = scope.problems.iter();
    let problems = problems.filter(|problem| problem.kind.object_type() == "volume");
    let failing: BTreeSet<&str> = problems.map(|problem| problem.object.as_str()).collect();
    let keys = all.iter().copied().map(|name| SortKey {
        condition: if failing.contains(name) {
            Condition::Failing
        } else {
            Condition::Healthy
        },
        name: (name, 0),
        ..SortKey::default()
    });
    let (page, total) = paging.select(&keys.collect::<Vec<_>>(), &|index| all[index].to_owned());
    let selected = service_names(scope);
    let row = |index: usize| {
        let mut volume = swarm_volumes::show(scope.state, all[index]);
        volume
            .services
            .retain(|name| !scope.is_narrowed || selected.contains(name.as_str()));
        volume
    };
    (page.into_iter().map(row).collect(), total)
}

fn runs(scope: &Scope<'_>, paging: &Paging) -> Page<wire::RunRow> {
    let (mut all, mut keys) = (Vec::new(), Vec::new());
    for Summary { service, .. } in &scope.services {
        let schedule = convert::job_status(service).schedule;
        for run in schedule.into_iter().flat_map(|schedule| schedule.runs) {
            let time = run.started_at.0.unwrap_or_default();
            keys.push(SortKey {
                group: time.0.saturating_neg(),
                condition: match run.state.as_str() {
                    wire::JobRun::RUNNING => Condition::Changing,
                    wire::JobRun::SUCCEEDED => Condition::Healthy,
                    _ => Condition::Failing,
                },
                name: (&service.spec.name, run.number),
                time,
                ..SortKey::default()
            });
            all.push(wire::RunRow {
                service: service.spec.name.clone(),
                stack: stack_name(service),
                run,
            });
        }
    }
    let text = |index: usize| format!("{} {}", all[index].service, all[index].run.state);
    let (page, total) = paging.select(&keys, &text);
    (
        page.into_iter().map(|index| all[index].clone()).collect(),
        total,
    )
}
