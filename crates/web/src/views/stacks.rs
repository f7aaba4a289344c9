//! The list of stacks, and one stack.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, StackRow};
use shoal_types::object::AccessRole;

use super::{
    banners,
    context::Context,
    deployments, format, forms,
    icons::Icon,
    operation, problems, routes, service, services,
    table::{self, Column},
    updates, volumes,
    widgets::{self, Heading},
};
use crate::{
    job::Job,
    location::{Location, View},
};

const COLUMNS: [Column; 8] = [
    Column::new("Project").sorted("name"),
    Column::STATUS,
    Column::text("URL"),
    Column::new("Release").sorted("time"),
    Column::new("Backup"),
    Column::new("Tasks").sorted("tasks"),
    Column::CPU,
    Column::MEMORY,
];

pub(super) fn table(context: &Context, stacks: &[StackRow], is_paged: bool) -> Markup {
    let rows = stacks.iter().map(|stack| {
        let [cpu, memory] = widgets::usage(stack.used);
        let cells = vec![
            html! {
                (widgets::link(View::Stack, &stack.name))
                @if context.overview.maintenance.iter().any(|entry| entry.stack == stack.name) { span.tag { "maintenance" } }
                @if !stack.fork_of.is_empty() { span.tag { "fork of " (stack.fork_of) } }
                @if stack.expires_at.0.is_some() { span.detail { "Expires " (context.time(stack.expires_at)) } }
            },
            html! {
                (widgets::state(stack.condition, status(stack)))
                @if stack.problems > 0 { span.tag { (format::plural(stack.problems, "problem")) } }
            },
            html! {
                @if let [first, others @ ..] = &stack.urls[..] {
                    (widgets::external_link(first))
                    @if !others.is_empty() { span.tag title=(others.join(" ")) { "+" (others.len()) } }
                }
            },
            html! {
                @if stack.release > 0 { "#" (stack.release) " " code { (format!("{:.7}", stack.commit)) } " · " }

                (context.time(stack.updated_at))
            },
            html! {
                (context.time(stack.backup_at))
                @if stack.backup_at.0.is_none() && stack.services > 0 && context.overview.backups.is_some() { span.muted { "never" } }
            },
            widgets::replicas(stack.condition, stack.running_tasks, stack.desired_tasks),
            cpu,
            memory,
        ];
        (format!("stack-{}", stack.name), cells)
    });
    table::table(is_paged.then_some(context), &COLUMNS, rows.collect())
}

pub(super) fn list(context: &Context) -> Markup {
    let heading = Heading::new("Projects", "Find a project by its name or its domain.");
    table::list(
        context,
        heading,
        table(context, &context.overview.stacks, true),
        empty(),
    )
}

pub(super) fn empty() -> Markup {
    widgets::empty(
        Icon::STACK,
        "No projects",
        "An administrator can create one from Git. Or, in a directory with a compose.yaml, run:",
        "shoal deploy",
    )
}

pub(super) fn view(context: &Context, stack: &StackRow) -> Markup {
    html! {
        (header(context, stack))
        @if let Some(at) = stack.expires_at.to_jiff() {
            section #expiry.card.banner.busy {
                (Icon::CLOCK)
                div {
                    @if stack.fork_of.is_empty() {
                        "This preview"
                    } @else {
                        "This fork of " span.name { (stack.fork_of) } " has no outside access, and"
                    }
                    " expires " (context.time(stack.expires_at)) (at.strftime(", on %F at %R UTC."))
                    " It is then removed with its volumes."
                }
            }
        }
        @if stack.services == 0 {
            section #undeployed.card.banner.busy {
                (Icon::VOLUME)
                div { "This project has no services. Any volumes and stored variables are kept until you select Remove, and delete them there." }
            }
        }
        (problems::summary(context))
        (widgets::card("Services", None, services::table(context, &context.overview.services, true)))
        (updates::card(context))
        (deployments::recent(context))
        (widgets::card("Routes", None, routes::table(context, false)))
        (widgets::card("Volumes", None, volumes::table(context, false)))
        (variables(context, stack))
        (operation::recent(context))
    }
}

/// The heading, tabs and banners, which all views of a stack share.
pub(super) fn header(context: &Context, stack: &StackRow) -> Markup {
    let summary = format!(
        "{}, {} of {} running",
        format::plural(stack.services, "service"),
        stack.running_tasks,
        format::plural(stack.desired_tasks, "task"),
    );
    let heading = Heading {
        parents: vec![("Projects", View::Stacks.list())],
        status: Some(
            if stack.condition == Condition::Healthy && !context.overview.maintenance.is_empty() {
                (Condition::Warning, "maintenance")
            } else {
                (stack.condition, status(stack))
            },
        ),
        ..Heading::new(&stack.name, &summary)
    };
    let tab =
        |view: View, label: &str| widgets::tab(&view.of(&stack.name), context.location.view, label);
    html! {
        (heading.with(jobs(context, stack)))
        nav #tabs.tabs aria-label="Project" {
            (tab(View::Stack, "Details"))
            @if context.has_role(AccessRole::Read) {
                (tab(View::Deployments, "Deployments"))
                (tab(View::Requests, "Requests"))
                (tab(View::StackLogs, "Logs"))
            }
            @if context.has_role(AccessRole::Admin) { (tab(View::Points, "Restore points")) }
        }
        (banners::all(context))
    }
}

fn status(stack: &StackRow) -> &str {
    match stack.condition {
        _ if !stack.activity.is_empty() => &stack.activity,
        _ if stack.services == 0 => "not deployed",
        Condition::Failing => "failing",
        Condition::Warning => "degraded",
        Condition::Changing => "deploying",
        Condition::Healthy => "healthy",
        Condition::Idle => "idle",
    }
}

fn jobs(context: &Context, stack: &StackRow) -> Markup {
    let link = |job, label| forms::link(context, job, &stack.name, label, "button");
    let follows_git = context
        .data
        .details
        .follow
        .as_ref()
        .is_some_and(|own| own.git.is_some());
    let is_running = stack.services > 0 && stack.activity != "stopped";

    html! {
        div.actions {
            @if stack.activity.ends_with("stopped") { (link(Job::Start, "Start")) }
            @else if follows_git { (link(Job::Commit, "Deploy commit")) }
            @if is_running { (link(Job::Images, "Update images")) }
            @if stack.services > 0 { (link(Job::Backup, "Back up")) }
            @if !context.overview.maintenance.is_empty() { (link(Job::MaintenanceOff, "End maintenance")) }
            @else if context.overview.counts.routes > 0 { (link(Job::MaintenanceOn, "Maintenance")) }
            @if is_running { (link(Job::Stop, "Stop")) }
            (link(Job::Remove, "Remove"))
        }
    }
}

fn variables(context: &Context, stack: &StackRow) -> Markup {
    if !context.has_role(AccessRole::Deploy) {
        return service::variables(context);
    }

    let details = &context.data.details;
    html! {
        section #variables.card aria-label="Variables" {
            header {
                h2 { "Variables" }
                div.links { (forms::link(context, Job::SetVariable, &stack.name, "Set a variable", "link")) }
            }
            div.chips {
                @if details.variables.is_empty() { p.muted { "The services have no variables." } }
                @for (name, is_stored) in &details.variables {
                    @let mut scopes = details.scopes.iter().filter(|own| own.0 == *name).map(|own| own.1.as_str());
                    (variable(context, name, scopes.next().unwrap_or_default(), *is_stored))
                    @for scope in scopes { (variable(context, name, scope, true)) }
                }
            }
        }
    }
}

fn variable(context: &Context, name: &str, scope: &str, is_stored: bool) -> Markup {
    let form = |job: Job| Location {
        item: name.to_owned(),
        scope: scope.to_owned(),
        ..job.of(&context.location.name)
    };
    let pending = &context.data.details.pending_variables;
    html! {
        span {
            a href=(form(Job::SetVariable)) { code { (name) } }
            @if !scope.is_empty() { span.tag { "only " (scope) } }
            @if pending.iter().any(|own| own == name) {
                span.tag { "pending until the next deployment" }
            } @else if is_stored { span.tag { "stored" } }
            @if is_stored { " " a.link href=(form(Job::UnsetVariable)) { "Remove" span.hidden { " " (name) " " (scope) } } }
        }
    }
}
