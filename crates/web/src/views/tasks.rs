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
use crate::{
    action::shell_word,
    location::{Location, View},
};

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
    let has_shell = active.iter().any(|task| is_alive(task));
    let content = html! {
        @if active.is_empty() { p.banner.muted { "No active tasks." } }
        (table::table(Some(context), &columns, active.into_iter().map(row).collect()))
        @if failed > 0 && !has_shell { (substitute(context)) }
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

/// A task that never becomes ready is the one that needs a look inside.
fn is_alive(task: &TaskRow) -> bool {
    matches!(task.state, TaskState::Starting | TaskState::Running) && !task.container_id.is_empty()
}

/// Names the command that gives a shell for a service whose tasks exit at once.
fn substitute(context: &Context) -> Markup {
    let service = (context.overview.services.first())
        .filter(|own| context.location.view == View::Service && !own.stack.is_empty());
    html! {
        @if let Some(service) = service.filter(|_| context.viewer.can_exec) {
            @let name = service.name.strip_prefix(&format!("{}_", service.stack)).unwrap_or(&service.name);
            @let command = format!("shoal project -p {} run --entrypoint sh {}", shell_word(&service.stack), shell_word(name));
            div #substitute.banner { div { "No task runs long enough for a shell. This starts one with the same image and variables: " (widgets::command(&command)) } }
        }
    }
}

fn shell_link(context: &Context, task: &TaskRow) -> Markup {
    let location = Location {
        task: task.id.clone(),
        ..View::Shell.of(&task.service)
    };
    html! {
        @if context.viewer.can_exec && is_alive(task) {
            a.button.quiet href=(location) aria-label={ "Shell in " (task.name) } { (Icon::SHELL) "Shell" }
        }
    }
}
