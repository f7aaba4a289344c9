//! The output and the result of a confirmed job.

use maud::{Markup, html};
use shoal_api_types::wire::Condition;

use super::{
    context::Context,
    deployments,
    icons::Icon,
    widgets::{self, Heading},
};
use crate::{
    job::{Job, Operation},
    location::{Location, View},
};

/// The number of operations that the overview and a project list.
const RECENT: usize = 3;

pub(super) fn location(job: Job, target: &str, id: &str) -> Location {
    let project = if job.is_of_project() || job == Job::Create {
        target
    } else {
        ""
    };
    Location {
        item: id.to_owned(),
        ..View::Operation.of(project)
    }
}

fn status(operation: &Operation) -> (Condition, &'static str) {
    match operation.result {
        None => (Condition::Changing, "running"),
        Some(Ok(())) => (Condition::Healthy, "done"),
        Some(Err(_)) => (Condition::Failing, "failed"),
    }
}

pub(super) fn view(context: &Context) -> Markup {
    let project = context.overview.stacks.first();
    let Some(own) = context
        .data
        .operations
        .iter()
        .find(|own| own.id == context.location.item)
    else {
        let text = "A result is shown only to the person who started the change, with the same access, and until the leading manager changes or restarts. Check the state, and repeat the change if it is unfinished.";
        let next = project.map_or_else(Location::default, |project| View::Stack.of(&project.name));
        return html! {
            section.card.empty.warn { (Icon::WARNING) h1 { "The result is not known here" } p { (text) } a.button href=(next) { "Continue" } }
        };
    };

    let next = match project {
        Some(project) => View::Stack.of(&project.name),
        None if own.job.is_of_project() => View::Stacks.list(),
        None => own.job.parent(""),
    };
    let heading = Heading {
        status: Some(status(own)),
        ..Heading::new(own.job.about().title, &own.target)
    };
    let progress = own
        .progress
        .iter()
        .map(|(name, text)| format!("{name} {text}"));
    let lines: Vec<_> = own.lines.iter().cloned().chain(progress).collect();

    html! {
        (heading.with(html! {}))
        section #operation.card.body.job aria-label="Output" {
            (widgets::command(&own.command))
            @if !lines.is_empty() { (deployments::changes(&lines)) }
            div #result role="status" {
                @match &own.result {
                    None => p.muted { "This continues if you close the tab." },
                    Some(Err(error)) => div.output.toned.bad { (error) },
                    Some(Ok(())) => {
                        p.name { "Done." }
                        @for url in project.iter().filter(|_| matches!(own.job, Job::Create | Job::Commit | Job::Images | Job::Decide)).flat_map(|own| &own.urls) { p { (widgets::external_link(url)) } }
                    }
                }
            }
            div.actions { a #continue.button.primary[own.result.is_some()] href=(next) { "Continue" } }
        }
    }
}

/// Leads back to the operations whose tabs were closed.
pub(super) fn recent(context: &Context) -> Markup {
    let name = &context.location.name;
    let all = context
        .data
        .operations
        .iter()
        .filter(|own| name.is_empty() || own.target == *name);
    let rows = html! {
        @for (_, own) in all.enumerate().filter(|(index, own)| *index < RECENT || own.result.is_none()) {
            @let (condition, label) = status(own);
            div.banner.entry {
                a.subject href=(location(own.job, &own.target, &own.id)) { span.name { (own.target) } " · " (own.job.about().title) }
                (context.time(own.started_at))
                (widgets::state(condition, label))
            }
        }
    };
    widgets::card("Your changes", None, rows)
}
