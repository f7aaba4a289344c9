//! The list of stacks, and one stack.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, StackRow};

use super::{
    context::Context,
    format,
    icons::Icon,
    problems, routes, services,
    table::{self, Column},
    volumes,
    widgets::{self, Heading},
};
use crate::location::View;

const COLUMNS: [Column; 7] = [
    Column::new("Stack").sorted("name"),
    Column::STATUS,
    Column::new("Tasks").sorted("tasks"),
    Column::number("Services"),
    Column::CPU,
    Column::MEMORY,
    Column::number("Updated").sorted("time"),
];

pub(super) fn list(context: &Context) -> Markup {
    let rows = context.overview.stacks.iter().map(|stack| {
        let [cpu, memory] = widgets::usage(stack.used);
        let cells = vec![
            widgets::link(View::Stack, &stack.name),
            html! {
                (widgets::state(stack.condition, status(stack)))
                @if stack.problems > 0 { span.tag { (format::count(stack.problems, "problem")) } }
            },
            widgets::replicas(stack.condition, stack.running_tasks, stack.desired_tasks),
            html! { (stack.services) },
            cpu,
            memory,
            context.time(stack.updated_at),
        ];
        (format!("stack-{}", stack.name), cells)
    });
    let empty = widgets::empty(
        Icon::STACK,
        "No stacks",
        "A stack is the services of one Compose project. In a directory with a compose.yaml, run:",
        "shoal deploy",
    );
    let heading = Heading::new("Stacks", "Services that are deployed together.");
    let rows = table::table(Some(context), &COLUMNS, rows.collect());
    table::list(context, heading, rows, empty)
}

pub(super) fn view(context: &Context, stack: &StackRow) -> Markup {
    let overview = context.overview;
    let summary = format!(
        "{}, {} of {} running",
        format::count(stack.services, "service"),
        stack.running_tasks,
        format::count(stack.desired_tasks, "task"),
    );
    let heading = Heading {
        parents: vec![("Stacks", View::Stacks.list())],
        status: Some((stack.condition, status(stack))),
        ..Heading::new(&stack.name, &summary)
    };
    html! {
        (heading.with(html! {}))
        (problems::summary(context))
        (widgets::card("Services", None, services::table(context, &overview.services, true)))
        (widgets::card("Routes", None, routes::table(context, false)))
        (widgets::card("Volumes", None, volumes::table(context, false)))
    }
}

fn status(stack: &StackRow) -> &'static str {
    match stack.condition {
        Condition::Failing => "failing",
        Condition::Warning => "degraded",
        Condition::Changing => "deploying",
        Condition::Healthy => "healthy",
        Condition::Idle => "idle",
    }
}
