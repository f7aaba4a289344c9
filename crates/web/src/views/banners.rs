//! The states that a viewer must see first: outages and maintenance.

use maud::{Markup, html};
use shoal_api_types::wire::ServiceRow;

use super::{context::Context, icons::Icon, widgets};
use crate::{action::shell_word, location::View};

const MAX_ROWS: usize = 5;

pub(super) fn down<'a>(context: &Context<'a>) -> Vec<&'a ServiceRow> {
    let services = context.overview.services.iter();
    services
        .filter(|service| !service.outage.is_empty())
        .collect()
}

pub(super) fn all(context: &Context) -> Markup {
    html! { (outage(context)) (maintenance(context)) }
}

fn outage(context: &Context) -> Markup {
    let (down, counts) = (down(context), &context.overview.counts);
    html! {
        @if !down.is_empty() {
            section #outage.card.banner.tinted.bad {
                (Icon::CRITICAL)
                div {
                    h2 { "Outage" }
                    @for service in down.iter().take(MAX_ROWS) {
                        p {
                            span.name { (widgets::link(View::Service, &service.name)) }
                            " has no running task: " (service.outage)
                        }
                    }
                    @if down.len() > MAX_ROWS { p { "More services are down." } }
                    // The cause may be a problem of a node or a volume.
                    @if counts.all_problems > counts.problems {
                        a.link href=(View::Problems.list()) { "View all problems" }
                    }
                }
            }
        }
    }
}

fn maintenance(context: &Context) -> Markup {
    html! {
        @for entry in &context.overview.maintenance {
            section.card.banner.problem.tinted.warn id={ "maintenance-" (entry.stack) } {
                (Icon::WARNING)
                div {
                    div {
                        span.name { (entry.stack) " is in maintenance" }
                        (context.time(entry.since))
                        p {
                            "Visitors get a 503 page"
                            @if !entry.allow.is_empty() { ", except from " (entry.allow.join(", ")) }
                            "."
                            @if !entry.message.is_empty() { " " q { (entry.message) } }
                        }
                    }
                    (widgets::command(&format!("shoal project -p {} maintenance off", shell_word(&entry.stack))))
                }
            }
        }
    }
}
