//! The deployments of a stack.

use maud::{Markup, html};
use shoal_api_types::wire::{
    Condition, DeploymentEntry, DeploymentHistory, DeploymentResult, Moment, ProjectEvent, StackRow,
};
use shoal_project::ops::control;
use shoal_types::object::AccessRole;

use super::{context::Context, format, forms, icons::Icon, stacks, updates, widgets};
use crate::{
    job::Job,
    location::{Location, View},
};

/// The number of deployments on a stack's first tab.
const RECENT: usize = 3;

fn history<'a>(context: &Context<'a>) -> Option<&'a DeploymentHistory> {
    let loaded = context.data.details.deployments.as_ref()?.as_ref().ok();
    loaded.filter(|history| !history.entries.is_empty())
}

pub(super) fn view(context: &Context, stack: &StackRow) -> Markup {
    html! {
        (stacks::header(context, stack))
        (updates::card(context))
        section #deployments.card aria-label="Deployments" {
            @if let Some(history) = history(context) {
                (list(context, history, usize::MAX))
            } @else if let Some(Err(error)) = &context.data.details.deployments {
                (widgets::empty(Icon::WARNING, "Failed to load the deployments", error, ""))
            } @else {
                (widgets::empty(Icon::STACK, "No deployments", "Only this command records its deployments:", "shoal deploy"))
            }
        }
    }
}

pub(super) fn recent(context: &Context) -> Markup {
    html! {
        @if let Some(history) = history(context) {
            section #deployments.card aria-label="Deployments" {
                header {
                    h2 { "Deployments" }
                    a.link href=(View::Deployments.of(&context.location.name)) { "View all" span.hidden { " deployments" } }
                }
                (list(context, history, RECENT))
            }
        }
    }
}

fn list(context: &Context, history: &DeploymentHistory, count: usize) -> Markup {
    let is_live = |moment: &Moment| matches!(moment, Moment::Deployment(entry) if entry.is_live);
    let moments = history.timeline().into_iter().enumerate();
    let shown = moments.filter(|(index, moment)| *index < count || is_live(moment));
    html! {
        @if !history.modified.is_empty() {
            div.banner.warn.ruled {
                (Icon::WARNING)
                div { "Changed or removed since the live deployment: " (history.modified.join(", ")) }
            }
        }
        @if let Some(phase) = history.active.as_ref().map(control::phase).filter(|text| !text.is_empty()) {
            div.banner.warn.ruled { (Icon::WARNING) div { bdi { (phase) } } }
        }
        ul {
            @for (_, moment) in shown {
                @match moment {
                    Moment::Deployment(entry) => { (deployment(context, history, entry)) }
                    Moment::Event(own) => { (event(context, own)) }
                }
            }
        }
    }
}

fn deployment(context: &Context, history: &DeploymentHistory, entry: &DeploymentEntry) -> Markup {
    let is_newest = history
        .entries
        .first()
        .is_some_and(|own| own.id == entry.id);
    let is_open = is_newest && (history.active.is_some() || history.is_partial);
    html! {
        li.deployment id={ "deployment-" (entry.id) } {
            details open[is_open] {
                summary { (headline(context, entry)) }
                div.body { (body(entry)) }
            }
            @if is_open && history.active.iter().all(|own| own.cancellation.is_empty()) {
                (forms::link(context, Job::Cancel, &context.location.name, "Cancel", "button quiet"))
            }
            @if entry.is_restorable && (!entry.is_live || !history.modified.is_empty()) && context.has_role(AccessRole::Deploy) {
                @let target = Location { item: entry.id.clone(), ..Job::Rollback.of(&context.location.name) };
                a.button.quiet href=(target) aria-label={ "Roll back to deployment " (entry.id) } {
                    (Icon::ROLL_BACK) "Roll back"
                }
            }
        }
    }
}

fn event(context: &Context, event: &ProjectEvent) -> Markup {
    let (nanos, description) = (event.time.0.unwrap_or_default().0, event.description());
    html! {
        li.event id={ "event-" (nanos) "-" (event.text.len()) } {
            span.subject {
                bdi { (format::label(&event.kind)) @if !description.is_empty() { ": " (description) } }
                span.detail {
                    @if !event.by.is_empty() { "by " bdi { (event.by) } " · " }
                    (context.time(event.time))
                }
            }
        }
    }
}

fn headline(context: &Context, entry: &DeploymentEntry) -> Markup {
    let condition = match entry.result {
        _ if entry.is_live => Condition::Healthy,
        DeploymentResult::Running => Condition::Changing,
        DeploymentResult::Failed | DeploymentResult::Undone | DeploymentResult::RehearsalFailed => {
            Condition::Failing
        }
        DeploymentResult::Interrupted | DeploymentResult::RehearsalInconclusive => {
            Condition::Warning
        }
        _ => Condition::Idle,
    };
    let (title, is_rehearsal) = (entry.title(), entry.result.is_rehearsal());
    let (noun, verb) = if is_rehearsal {
        ("Rehearsal ", "rehearsed by ")
    } else {
        ("Deployment ", "deployed by ")
    };
    html! {
        span.serial { (entry.id) }
        span.subject {
            bdi.name { @if title.is_empty() { (noun) (entry.id) } @else { (title) } }
            span.detail {
                @if let Some(commit) = &entry.commit {
                    code title=(commit.hash) { (commit.short()) } " by " bdi { (commit.author) } " · "
                }
                (verb) bdi { (entry.deployer()) } " · " (context.time(entry.started_at))
            }
            @if is_rehearsal { span.detail { (entry.verdict) } }
        }
        (widgets::state(condition, if entry.is_live { "live" } else { entry.result.label() }))
    }
}

fn body(entry: &DeploymentEntry) -> Markup {
    let seconds =
        u64::try_from(format::seconds(entry.ended_at) - format::seconds(entry.started_at));
    html! {
        @if entry.is_abridged {
            p.muted { "Its changes and output are not stored." }
        } @else if entry.changes.is_empty() {
            p.muted { "No changes." }
        } @else {
            h3 { "Changes" }
            (changes(&entry.changes))
        }
        @if !entry.error.is_empty() { h3 { "Error" } pre.output.bad tabindex="0" { (entry.error) } }
        @for migration in &entry.migrations {
            h3 { "Output of " (migration.service) }
            pre.output tabindex="0" { @if migration.output.is_empty() { "(none)" } @else { (migration.output) } }
        }
        @if !entry.verdict.is_empty() && !entry.result.is_rehearsal() { h3 { "Error rate" } p { (entry.verdict) } }
        @if let Ok(seconds) = seconds { p.detail { "Took " (format::duration(seconds)) } }
    }
}

/// The lines of a plan. The indented ones describe the step above them.
pub(super) fn changes(lines: &[String]) -> Markup {
    html! {
        div.output {
            @for line in lines {
                div.inner[line.starts_with(' ')].warn[line.starts_with("WARNING")] { (line.strip_prefix("  ").unwrap_or(line)) }
            }
        }
    }
}

/// The newest deployments of the cluster.
pub(super) fn of_cluster(context: &Context) -> Markup {
    html! {
        @if !context.overview.deployments.is_empty() {
            section #recent.card aria-label="Recent deployments" {
                header { h2 { "Recent deployments" } }
                @for recent in &context.overview.deployments {
                    div.banner.entry {
                        span.name.owner { (widgets::link(View::Deployments, &recent.stack)) }
                        (headline(context, &recent.entry))
                    }
                }
            }
        }
    }
}
