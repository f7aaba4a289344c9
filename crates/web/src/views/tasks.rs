//! The tasks of a service or a node.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, TaskRow, TaskState};

use super::{
    context::Context,
    format,
    icons::Icon,
    table::{self, Column},
    widgets,
};
use crate::location::{Location, View};

pub(super) fn card(context: &Context) -> Markup {
    let on_node = context.location.view == View::Node;
    let columns = [
        Column::new("Task").sorted("name"),
        Column::text("Status").sorted("condition"),
        Column::name(if on_node { "Service" } else { "Node" }),
        Column::CPU,
        Column::MEMORY,
        Column::number("Changed").sorted("time"),
        Column::CONTROLS,
    ];
    let row = |task: &TaskRow| {
        let [cpu, memory] = widgets::usage(task.used);
        let cells = vec![
            html! {
                span.muted[task.desired_state != TaskState::Running] title=(task.id) { (task.name) }
                @if task.state == TaskState::Running && !task.is_up_to_date { span.tag { "outdated" } }
                @if on_node || !task.is_up_to_date {
                    (widgets::detail(Condition::Idle, &format::image(&task.image, &task.image_digest)))
                }
            },
            html! { (widgets::state(task.condition, task.state.as_str())) (widgets::detail(Condition::Idle, &task.error)) },
            match (on_node, context.viewer.stack.is_empty()) {
                (true, _) => widgets::link(View::Service, &task.service),
                (false, true) => widgets::link(View::Node, &task.node),
                (false, false) => html! { (task.node) },
            },
            cpu,
            memory,
            context.time(task.since),
            shell_link(context, task),
        ];
        (format!("task-{}", task.id), cells)
    };

    let tasks = context.overview.tasks.iter();
    let (ended, active): (Vec<&TaskRow>, Vec<&TaskRow>) =
        tasks.partition(|task| task.state.is_terminal());
    let failed = ended
        .iter()
        .filter(|task| task.condition == Condition::Failing)
        .count();
    let content = html! {
        @if active.is_empty() { p.banner.muted { "No active tasks." } }
        (table::table(Some(context), &columns, active.into_iter().map(row).collect()))
        @if !ended.is_empty() {
            details #ended {
                summary {
                    (format::plural(ended.len() as u64, "ended task"))
                    @if failed > 0 { span.toned.bad { (failed) " failed" } }
                }
                (table::table(None, &columns, ended.into_iter().map(row).collect()))
            }
        }
    };
    widgets::card("Tasks", None, content)
}

fn shell_link(context: &Context, task: &TaskRow) -> Markup {
    let location = Location {
        task: task.id.clone(),
        ..View::Shell.of(&task.service)
    };
    html! {
        // A task that never becomes ready is the one that needs a look inside.
        @if context.viewer.can_exec && matches!(task.state, TaskState::Starting | TaskState::Running) && !task.container_id.is_empty() {
            a.button.quiet href=(location) aria-label={ "Shell in " (task.name) } { (Icon::SHELL) "Shell" }
        }
    }
}
