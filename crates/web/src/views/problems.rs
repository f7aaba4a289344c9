//! The list of problems, with the command that helps for each.

use maud::{Markup, html};
use shoal_api_types::wire;

use super::{
    context::Context,
    format,
    icons::Icon,
    table,
    widgets::{self, Heading},
};
use crate::location::{Location, View};

/// The number of problems that a view shows above its own content.
const SUMMARY_ROWS: usize = 6;

const NONE: &str = "No problems";
const NONE_TEXT: &str = "Failed nodes, crashing tasks, stalled updates and full disks appear here.";

pub(super) fn view(context: &Context) -> Markup {
    let problems = &context.overview.problems;
    let heading = Heading::new("Problems", "The same list as shoal status.");
    let content = html! {
        @if !problems.is_empty() { (rows(context, problems)) }
        (table::table(Some(context), &[], Vec::new()))
    };
    let empty = widgets::empty(Icon::GOOD, NONE, NONE_TEXT, "");
    table::list(context, heading, content, empty)
}

/// The first problems of the selected object. It is empty if there are none.
pub(super) fn summary(context: &Context) -> Markup {
    let problems = &context.overview.problems;
    let shown = problems.get(..SUMMARY_ROWS).unwrap_or(problems);
    let total = context.overview.counts.problems;
    html! {
        @if !shown.is_empty() {
            section #problems.card aria-label="Problems" {
                header {
                    h2 { (format::plural(total, "problem")) }
                    @if shown.len() < problems.len() { a.link href=(View::Problems.list()) { "View all problems" } }
                }
                (rows(context, shown))
            }
        }
    }
}

pub(super) fn all_clear() -> Markup {
    html! {
        section #problems.card.banner.good { (Icon::GOOD) div { h2 { (NONE) } p.muted { (NONE_TEXT) } } }
    }
}

fn rows(context: &Context, problems: &[wire::Problem]) -> Markup {
    html! {
        ul {
            @for problem in problems {
                @let (tone, icon) = if problem.is_critical() { ("bad", Icon::CRITICAL) } else { ("warn", Icon::WARNING) };
                li.banner.problem.(tone) id={ "problem-" (problem.kind) "-" (problem.object) } {
                    (icon)
                    div {
                        div {
                            span.hidden { (problem.severity.as_str()) ": " }
                            @if let Some(location) = location(problem) {
                                a.name href=(location) { (problem.object) }
                            } @else {
                                span.name { (problem.object) }
                            }
                            span.tag { (object_type(problem)) }
                            (context.time(problem.since))
                            p { (problem.message) }
                        }
                        @if !problem.command.is_empty() { (widgets::command(&problem.command)) }
                    }
                }
            }
        }
    }
}

/// The API keeps Docker's names for a project and for the cluster.
fn object_type(problem: &wire::Problem) -> &str {
    match problem.object_type.as_str() {
        "stack" => "project",
        "swarm" => "cluster",
        other => other,
    }
}

/// The view that shows the problem's object.
fn location(problem: &wire::Problem) -> Option<Location> {
    Some(match problem.object_type.as_str() {
        "service" => View::Service.of(&problem.object),
        // The object of an update also has its revision.
        "stack" if !problem.stack.is_empty() => View::Stack.of(&problem.stack),
        "stack" => View::Stack.of(&problem.object),
        "node" => View::Node.of(&problem.object),
        "swarm" => View::Nodes.list(),
        "volume" | "backup" => View::Volumes.list(),
        "route" | "certificate" => View::Routes.list(),
        _ => return None,
    })
}
