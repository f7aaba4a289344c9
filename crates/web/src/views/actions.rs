//! The buttons and confirmation dialogs of actions. Each dialog shows the equivalent command.

use maud::{Markup, html};
use shoal_api_types::wire::{self, Availability};
use shoal_types::object::AccessRole;

use super::{context::Context, deployments, icons::Icon, widgets};
use crate::{action::Action, job::Job, location::Location};

pub(super) fn of_service(context: &Context, service: &wire::ServiceRow) -> Markup {
    let button = |action| {
        button(
            context,
            action,
            &service.id,
            &service.name,
            &service.name,
            false,
        )
    };
    html! {
        @if context.has_role(AccessRole::Deploy) {
            div.actions {
                @if service.mode == "replicated" && service.autoscale.is_empty() {
                    // Only a project's plan finds hazards, such as a second server on a database's files.
                    @if service.is_project {
                        a.button href=(Location { item: service.name.clone(), ..Job::Scale.of(&service.stack) }) { (Icon::SCALE) "Scale" }
                    } @else {
                        (button(Action::Scale(service.desired_tasks)))
                    }
                }
                (button(if service.schedule.is_empty() { Action::Restart } else { Action::Run }))
                // The services of a project must not run different versions.
                @if service.is_project {
                    a.button href=(Job::Rollback.of(&service.stack)) { (Icon::ROLL_BACK) "Roll back project" }
                } @else if service.can_roll_back {
                    (button(Action::Rollback))
                }
            }
        }
    }
}

pub(super) fn of_node(context: &Context, node: &wire::NodeRow, in_row: bool) -> Markup {
    let action = if node.availability == Availability::Active {
        Action::Drain
    } else {
        Action::Activate
    };
    // Hostnames need not be unique, so the form names the ID.
    html! {
        @if context.has_role(AccessRole::Admin) { (button(context, action, &node.id, &node.hostname, &node.id, in_row)) }
    }
}

fn describe(action: Action) -> (Icon, &'static str, &'static str) {
    match action {
        Action::Scale(_) => (
            Icon::SCALE,
            "Scale",
            "Starts or stops tasks until the service has this number of replicas.",
        ),
        Action::Restart => (
            Icon::RESTART,
            "Restart",
            "Replaces every task, at the pace of the service's update settings.",
        ),
        Action::Rollback => (
            Icon::ROLL_BACK,
            "Roll back",
            "Restores the settings from before the last update, including the image and the number of replicas.",
        ),
        Action::Run => (
            Icon::RUN,
            "Run",
            "Starts a run now. The schedule does not change.",
        ),
        Action::Drain => (
            Icon::DRAIN,
            "Drain",
            "Moves the node's tasks to other nodes. A task that fits on no other node stops and waits.",
        ),
        Action::Activate => (
            Icon::RUN,
            "Activate",
            "Allows new tasks on the node. Running tasks do not move back.",
        ),
    }
}

fn button(
    context: &Context,
    action: Action,
    id: &str,
    name: &str,
    target: &str,
    in_row: bool,
) -> Markup {
    let (icon, label, explanation) = describe(action);
    let dialog = format!("{}-{id}", action.name());
    let title = format!("{label} {name}");
    let reverted = &context.data.details.reverted;
    let command = action.command(name);
    html! {
        button.button.quiet[in_row] type="button" data-open=(dialog) aria-haspopup="dialog" aria-label=(title) {
            (icon) (label)
        }
        dialog id=(dialog) aria-label=(title) {
            form method="post" action="action" {
                div { h2 { (title) } p.muted { (explanation) } }
                @if action == Action::Rollback && !reverted.is_empty() { (deployments::changes(reverted)) }
                input type="hidden" name="action" value=(action.name());
                input type="hidden" name="target" value=(target);
                @if let Action::Scale(replicas) = action {
                    label {
                        "Replicas"
                        input type="number" name="replicas" value=(replicas) min="0" required autofocus;
                    }
                    div.command {
                        code {
                            (command.trim_end_matches(|c: char| c.is_ascii_digit()))
                            span data-mirror="replicas" { (replicas) }
                        }
                        (widgets::copy_button())
                    }
                } @else {
                    (widgets::command(&command))
                }
                div.actions {
                    button.button type="button" data-close autofocus[!matches!(action, Action::Scale(_))] { "Cancel" }
                    button.button.primary.bad[action == Action::Drain] type="submit" { (label) }
                }
            }
        }
    }
}
