//! The list of nodes, and one node.

use maud::{Markup, html};
use shoal_api_types::wire::{Amount, Availability, Condition, NodeRow, NodeState};

use super::{
    actions,
    context::Context,
    format,
    icons::Icon,
    problems,
    table::{self, Column},
    tasks,
    widgets::{self, Heading, fact},
};
use crate::location::View;

const COLUMNS: [Column; 8] = [
    Column::new("Node").sorted("name"),
    Column::STATUS,
    Column::new("Role"),
    Column::new("Tasks").sorted("tasks"),
    Column::new("CPU").sorted("cpu"),
    Column::new("Memory").sorted("memory"),
    Column::new("Disk"),
    Column::CONTROLS,
];

pub(super) fn list(context: &Context) -> Markup {
    let counts = &context.overview.counts;
    let summary = format!(
        "{} of {} ready, {}",
        counts.ready_nodes,
        counts.nodes,
        format::plural(counts.managers, "manager")
    );
    let text = "Access that is limited to some projects does not include the nodes.";
    let empty = widgets::empty(Icon::NODE, "No nodes", text, "");
    let rows = table(context, &context.overview.nodes, true);
    table::list(context, Heading::new("Nodes", &summary), rows, empty)
}

pub(super) fn table(context: &Context, nodes: &[NodeRow], paged: bool) -> Markup {
    let rows = nodes.iter().map(|node| {
        let capacity = node.capacity;
        let cells = vec![
            html! {
                a href=(View::Node.of(&node.id)) { (node.hostname) }
                (widgets::detail(Condition::Idle, &node.addr))
            },
            widgets::state(node.condition, status(node)),
            html! { (format::label(&node.role)) },
            html! { (node.running_tasks) },
            gauge(node.used.map(|used| used.nano_cpus), capacity.nano_cpus),
            gauge(
                node.used.map(|used| used.memory_bytes),
                capacity.memory_bytes,
            ),
            gauge(node.disk_percent, 100),
            actions::of_node(context, node, true),
        ];
        (format!("node-{}", node.id), cells)
    });
    table::table(paged.then_some(context), &COLUMNS, rows.collect())
}

pub(super) fn view(context: &Context, node: &NodeRow) -> Markup {
    let heading = Heading {
        parents: vec![("Nodes", View::Nodes.list())],
        status: Some((node.condition, status(node))),
        ..Heading::new(&node.hostname, &node.addr)
    };
    let reserved = format!(
        "{} CPU, {}",
        format::cpus(node.reserved.nano_cpus),
        format::size(node.reserved.memory_bytes)
    );
    html! {
        (heading.with(html! { div.actions { (actions::of_node(context, node, false)) } }))
        (problems::summary(context))
        dl #totals.tiles {
            (usage_tiles(["CPU", "Memory"], node.used, node.capacity))
            @if let Some(disk) = node.disk_percent {
                (widgets::tile("Disk", &format!("{disk}%"), "used", usage_meter(disk, 100)))
            }
        }
        dl #facts.card.facts {
            (fact("Role", html! { (format::label(&node.role)) }))
            (fact("Availability", html! { (format::label(node.availability.as_str())) }))
            (fact("Reserved by tasks", html! { (reserved) }))
            (fact("Status changed", context.time(node.since)))
            (fact("Version", html! { (node.engine_version) }))
        }
        (tasks::card(context))
    }
}

/// The tiles for CPU and memory. They are empty until there is a measurement.
pub(super) fn usage_tiles(labels: [&str; 2], used: Option<Amount>, capacity: Amount) -> Markup {
    let cpus = format::number(format::cpus(capacity.nano_cpus));
    html! {
        @if let Some(used) = used.filter(|_| capacity.nano_cpus > 0) {
            (widgets::tile(
                labels[0],
                &share(used.nano_cpus, capacity.nano_cpus),
                &format!("of {cpus} {}", if cpus == "1" { "CPU" } else { "CPUs" }),
                usage_meter(used.nano_cpus, capacity.nano_cpus),
            ))
            (widgets::tile(
                labels[1],
                &share(used.memory_bytes, capacity.memory_bytes),
                &format!("of {}", format::size(capacity.memory_bytes)),
                usage_meter(used.memory_bytes, capacity.memory_bytes),
            ))
        }
    }
}

fn share(part: u64, whole: u64) -> String {
    format::percent(format::float(part) / format::float(whole.max(1)))
}

fn usage_meter(part: u64, whole: u64) -> Markup {
    widgets::meter(widgets::pressure(part, whole), part, whole)
}

fn gauge(part: Option<u64>, whole: u64) -> Markup {
    html! { @if let Some(part) = part { span.gauge { (usage_meter(part, whole)) (share(part, whole)) } } }
}

fn status(node: &NodeRow) -> &str {
    match (&node.state, &node.availability) {
        (NodeState::Ready, Availability::Drain) if node.running_tasks > 0 => "draining",
        (NodeState::Ready, Availability::Drain) => "drained",
        (NodeState::Ready, Availability::Pause) => "paused",
        (NodeState::Ready, _) if node.problems > 0 => "degraded",
        (state, _) => state.as_str(),
    }
}
