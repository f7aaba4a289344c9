//! The recent events of the swarm, newest first.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, Event, NodeState, TaskState};
use shoal_types::Timestamp;

use super::{
    context::Context,
    format,
    icons::Icon,
    table::{self, Column},
    widgets::{self, Heading},
};
use crate::location::View;

const COLUMNS: [Column; 4] = [
    Column::new("Object"),
    Column::new("Event"),
    Column::text("Details"),
    Column::number("Time"),
];

pub(super) fn view(context: &Context) -> Markup {
    let search = context.location.search.to_lowercase();
    let events = context.data.events.iter().rev();
    let rows = events.filter_map(|event| {
        let (name, details) = (attribute(event, "name"), details(context, event));
        let text = format!("{name} {} {} {details}", event.kind, event.action);
        if !text.to_lowercase().contains(&search) {
            return None;
        }
        let target = match event.kind.as_str() {
            "task" => Some(View::Service.of(attribute(event, "com.docker.swarm.service.name"))),
            "service" => Some(View::Service.of(name)),
            "node" => Some(View::Node.of(&event.actor.id)),
            _ => None,
        };
        let cells = vec![
            html! {
                @if let Some(target) = target { a href=(target) { (name) } } @else { (name) }
                span.tag { (event.kind) }
            },
            widgets::state(condition(event), &event.action),
            html! { @if !details.is_empty() { span.muted { (details) } } },
            context.time(Timestamp(event.time_nano).into()),
        ];
        let id = format!(
            "event-{}-{}-{}",
            event.time_nano, event.actor.id, event.action
        );
        Some((id, cells))
    });
    let text = "Changes to tasks, services and nodes appear here as they happen.";
    let empty = widgets::empty(Icon::EVENT, "No recent events", text, "");
    let heading = Heading::new("Events", "Recent changes in the cluster, newest first.");
    let rows = table::table(None, &COLUMNS, rows.collect());
    table::list(context, heading, rows, empty)
}

/// Whether the view lists an event. The steps of a task's start would crowd out everything else, unless they have an error.
pub(crate) fn is_listed(event: &Event) -> bool {
    match event.kind.as_str() {
        "gap" => false,
        "task" if event.action == "remove" => false,
        "task" => {
            let state = TaskState::from(event.action.as_str());
            state == TaskState::Running
                || state.is_terminal()
                || event.actor.attributes.contains_key("error")
        }
        _ => true,
    }
}

fn attribute<'a>(event: &'a Event, key: &str) -> &'a str {
    event.actor.attributes.get(key).map_or("", String::as_str)
}

fn condition(event: &Event) -> Condition {
    match event.action.as_str() {
        "failed" | "rejected" | "orphaned" | "fail" => Condition::Failing,
        "update" if NodeState::from(attribute(event, "state.new")) == NodeState::Down => {
            Condition::Failing
        }
        "running" | "complete" | "issue" => Condition::Healthy,
        "update" => Condition::Changing,
        _ => Condition::Idle,
    }
}

/// Describes the changed attributes of an event, and the node and error of a task.
fn details(context: &Context, event: &Event) -> String {
    let mut parts = Vec::new();
    for (key, new) in &event.actor.attributes {
        let Some(key) = key.strip_suffix(".new") else {
            continue;
        };
        let name = if key == "updatestate" { "update" } else { key };
        let name = format::label(name);
        parts.push(match attribute(event, &format!("{key}.old")) {
            "" => format!("{name}: {new}"),
            old => format!("{name}: {old} → {new}"),
        });
    }
    let node = attribute(event, "com.docker.swarm.node.id");
    let node = context.overview.nodes.iter().find(|row| row.id == node);
    parts.extend(node.map(|node| format!("On {}", node.hostname)));
    parts.extend(event.actor.attributes.get("error").cloned());
    parts.join(" · ")
}
