//! The first view: problems, totals, services and nodes.

use maud::{Markup, html};
use shoal_api_types::wire::Condition;

use super::{
    banners,
    context::Context,
    format, nodes, problems, services,
    widgets::{self, Heading},
};
use crate::location::View;

/// The number of services, and of nodes, that the view lists. The worst conditions come first.
const ROWS: usize = 10;

pub(super) fn view(context: &Context) -> Markup {
    let overview = context.overview;
    let counts = &overview.counts;
    let summary = format!(
        "{} and {}",
        format::count(counts.services, "service"),
        format::count(counts.routes, "route"),
    );
    let service_rows = overview.services.get(..ROWS).unwrap_or(&overview.services);
    let node_rows = overview.nodes.get(..ROWS).unwrap_or(&overview.nodes);
    html! {
        (Heading::new("Overview", &summary).with(html! {}))
        (banners::all(context))
        @if overview.problems.is_empty() && banners::down(context).is_empty() { (problems::all_clear()) }
        (problems::summary(context))
        dl #totals.tiles {
            @if counts.nodes > 0 { (total("Nodes ready", counts.ready_nodes, counts.nodes)) }
            (total("Tasks running", counts.running_tasks, counts.desired_tasks))
            (nodes::usage_tiles(["Task CPU", "Task memory"], counts.used, counts.capacity))
        }
        @if service_rows.is_empty() {
            section #services.card { (services::empty()) }
        } @else {
            (widgets::card("Services", Some(View::Services), services::table(context, service_rows, false)))
        }
        (widgets::card("Nodes", Some(View::Nodes), nodes::table(context, node_rows, false)))
    }
}

fn total(label: &str, present: u64, desired: u64) -> Markup {
    let condition = if present < desired {
        Condition::Warning
    } else {
        Condition::Healthy
    };
    let meter = widgets::meter(condition, present, desired);
    widgets::tile(label, &present.to_string(), &format!("of {desired}"), meter)
}
