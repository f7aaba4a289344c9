//! Builds the counts and the tables of the overview. Only the rows of the requested page are rendered.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::clock::now;
use shoal_types::{
    TaskState,
    object::{NodeState, TaskSlot},
    spec::stack_of,
};

use super::{
    page::{Paging, SortKey},
    projects,
    rows::{
        capacity, node_row, problem, service_row, stack_name, task_row, task_state, without_digest,
    },
    scope::{Scope, Summary, add, condition_with, used_by},
};
use crate::{
    convert,
    server::{
        access::redact,
        routes::{maintenance, route_status, volume_protection::VolumeFacts},
    },
    wire::{self, Condition, OverviewTable},
};

/// The rows of one page, and the number of rows before paging.
type Page<T> = (Vec<T>, u64);

/// Selects a page by the rows' `keys` and searchable `text`, and renders its rows.
fn paged<'a, T>(
    paging: &Paging,
    keys: impl IntoIterator<Item = SortKey<'a>>,
    text: &dyn Fn(usize) -> String,
    row: impl Fn(usize) -> T,
) -> Page<T> {
    let (page, total) = paging.select(&keys.into_iter().collect::<Vec<_>>(), text);
    (page.into_iter().map(row).collect(), total)
}

pub(super) fn overview(
    scope: &Scope<'_>,
    tables: &[OverviewTable],
    paging: &Paging,
) -> wire::Overview {
    let managers = scope.state.nodes().filter(|node| node.is_manager());
    let oldest = managers.min_by_key(|node| node.meta.created_at);
    let mut shown = wire::Overview {
        cluster: oldest
            .map(|node| node.description.hostname.clone())
            .unwrap_or_default(),
        counts: counts(scope),
        maintenance: in_maintenance(scope),
        ..wire::Overview::default()
    };
    let first_page = paging.first_page();
    for (position, table) in tables.iter().enumerate() {
        let paging = if position == 0 { paging } else { &first_page };
        let total;
        match table {
            OverviewTable::Problems => (shown.problems, total) = problems(scope, paging),
            OverviewTable::Stacks => (shown.stacks, total) = stacks(scope, paging),
            OverviewTable::Services => (shown.services, total) = services(scope, paging, false),
            OverviewTable::Schedules => (shown.services, total) = services(scope, paging, true),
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
    if scope.selection.has_details {
        projects::add_details(scope, &volume_names(scope), &mut shown);
    }
    shown
}

fn in_maintenance(scope: &Scope<'_>) -> Vec<wire::Maintenance> {
    let services = scope.services.iter();
    let found = services.filter_map(|summary| {
        let stack = shoal_types::spec::stack_of(&summary.service.spec.labels);
        stack.zip(shoal_manager::maintenance_of(scope.state, summary.service))
    });
    let by_stack: BTreeMap<_, _> = found.collect();
    by_stack.into_iter().map(maintenance::show).collect()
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
        counts.routes += summary.service.routes().len() as u64;
        if scope.node.is_none() {
            let (running, desired) = summary.replicas();
            counts.running_tasks += running;
            counts.desired_tasks += desired;
            add(&mut counts.used, summary.used);
        }
    }
    if scope.node.is_some() {
        for (service, task) in scope.tasks() {
            let is_wanted = shoal_manager::shown_desired(scope.state, task).wants_run()
                && !service.spec.mode.is_job();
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
    if !scope.is_narrowed {
        counts.volumes_without_backups = shoal_manager::volumes_without_backups(scope.state) as u64;
        let tokens = scope.state.list::<shoal_types::object::kind::Token>();
        counts.expiring_tokens = tokens
            .filter(|token| token.body.expires_soon(now()))
            .count() as u64;
    }
    counts.capacity = total.unwrap_or_default();
    counts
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
    let text = |index: usize| {
        let message = redact::error(scope.selection.caller, &all[index].message);
        format!("{} {message}", all[index].key())
    };
    let row = |index: usize| problem(scope.selection.caller, all[index]);
    paged(paging, keys, &text, row)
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
    for record in scope.state.projects() {
        if let Some(row) = by_name.get_mut(record.name.as_str())
            && let Some(expiry) = &record.body.expiry
            && shoal_manager::projects::stacks::is_current(scope.state, record)
        {
            row.expires_at = expiry.counted_at.after(expiry.remaining).into();
            row.fork_of = scope
                .state
                .fork_of(&record.name)
                .map(|fork| fork.source.clone())
                .unwrap_or_default();
        }
    }
    // A project that was removed without its data, or has never started, must not vanish from the page.
    for name in projects::dormant(scope) {
        by_name.entry(name).or_insert_with(|| wire::StackRow {
            name: name.to_owned(),
            ..wire::StackRow::default()
        });
    }
    // An unfinished deployment concerns the stack, but none of its services.
    for problem in scope
        .problems
        .iter()
        .filter(|problem| problem.service.is_empty())
    {
        if let Some(row) = by_name.get_mut(problem.stack.as_str()) {
            if !problem.kind.is_about_updates() {
                row.condition = row.condition.min(condition_with(problem));
            }
            row.problems += 1;
        }
    }
    let all: Vec<wire::StackRow> = by_name.into_values().collect();
    let keys = all.iter().map(|row| SortKey {
        // A waiting update needs attention, although the project is healthy.
        group: -i64::from(
            scope.selection.has_details && (row.problems > 0 || row.condition < Condition::Healthy),
        ),
        condition: row.condition,
        name: (&row.name, 0),
        tasks: row.running_tasks,
        used: row.used,
        time: row.updated_at.0.unwrap_or_default(),
    });
    let text = |index: usize| projects::searchable(scope, &all[index].name);
    paged(paging, keys, &text, |index| all[index].clone())
}

fn services(scope: &Scope<'_>, paging: &Paging, only_scheduled: bool) -> Page<wire::ServiceRow> {
    let mut all: Vec<&Summary<'_>> = scope.services.iter().collect();
    if only_scheduled {
        all.retain(|summary| convert::job_status(summary.service).schedule.is_some());
    }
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
    paged(paging, keys, &text, |index| service_row(scope, all[index]))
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
        [row.name, row.id, row.node, row.state.to_string(), row.error].join(" ")
    };
    paged(paging, keys, &text, row)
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
            row.state.as_str(),
            row.availability.as_str(),
        ]
        .join(" ")
    };
    paged(paging, keys, &text, |index| all[index].clone())
}

fn routes(scope: &Scope<'_>, paging: &Paging) -> Page<wire::Route> {
    let (mut all, mut keys) = (Vec::new(), Vec::new());
    for summary in &scope.services {
        for route in summary.service.routes() {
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
    let certificates = route_status::OwnCertificates::of(scope.state);
    let row = |index: usize| {
        let (service, route) = all[index];
        let shown = route_status::route(scope.state, &certificates, service, route, now());
        redact::route(scope.selection.caller, shown)
    };
    paged(paging, keys, &text, row)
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
    let text = |index: usize| all[index].to_owned();
    let selected = service_names(scope);
    let facts = VolumeFacts::new(scope.state, scope.usage);
    let row = |index: usize| {
        let mut volume = facts.show(all[index]);
        volume
            .services
            .retain(|name| !scope.is_narrowed || selected.contains(name.as_str()));
        volume
    };
    paged(paging, keys, &text, row)
}

fn runs(scope: &Scope<'_>, paging: &Paging) -> Page<wire::RunRow> {
    let (mut all, mut keys) = (Vec::new(), Vec::new());
    for Summary { service, .. } in &scope.services {
        let schedule = convert::job_status(service).schedule;
        for run in schedule.into_iter().flat_map(|schedule| schedule.runs) {
            let time = run.started_at.0.unwrap_or_default();
            keys.push(SortKey {
                group: time.0.saturating_neg(),
                condition: match run.state {
                    wire::RunState::Running => Condition::Changing,
                    wire::RunState::Succeeded => Condition::Healthy,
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
    paged(paging, keys, &text, |index| all[index].clone())
}
