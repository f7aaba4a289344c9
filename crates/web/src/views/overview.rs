//! The first view: the projects that need attention, recent deployments, backups and nodes.

use maud::{Markup, html};
use shoal_api_types::wire::Condition;

use super::{
    banners,
    context::Context,
    deployments, format, forms,
    icons::Icon,
    nodes, operation, problems, services, stacks,
    widgets::{self, Heading},
};
use crate::{job::Job, location::View};

pub(super) fn view(context: &Context) -> Markup {
    let overview = context.overview;
    let counts = &overview.counts;
    let summary = format!(
        "{}, {} and {}",
        format::plural(counts.stacks, "project"),
        format::plural(counts.services, "service"),
        format::plural(counts.routes, "route")
    );

    // The first names of a long list of healthy projects would say nothing.
    let (mut projects, has_all) = (
        overview.stacks.clone(),
        overview.total <= overview.stacks.len() as u64,
    );
    projects.retain(|own| has_all || own.condition < Condition::Healthy || own.problems > 0);
    let title = if has_all {
        "Projects"
    } else {
        "Projects that need attention"
    };
    let mut others = overview.services.clone();
    others.retain(|service| !service.is_project);

    html! {
        (Heading::new("Overview", &summary).with(forms::link(context, Job::Create, "", "New project", "button primary")))
        (banners::all(context))
        @if overview.problems.is_empty() && banners::down(context).is_empty() { (problems::all_clear()) }
        (problems::summary(context))
        (backups(context))
        dl #totals.tiles {
            @if counts.nodes > 0 { (total("Nodes ready", counts.ready_nodes, counts.nodes)) }
            (total("Tasks running", counts.running_tasks, counts.desired_tasks))
            (nodes::usage_tiles(["Task CPU", "Task memory"], counts.used, counts.capacity))
        }
        @if overview.services.is_empty() && projects.is_empty() { section #projects.card { (stacks::empty()) } }
        (widgets::card(title, Some(View::Stacks), stacks::table(context, &projects, false)))
        (deployments::of_cluster(context))
        (operation::recent(context))
        (widgets::card("Services", Some(View::Services), services::table(context, &others, false)))
        (widgets::card("Nodes", Some(View::Nodes), nodes::table(context, &overview.nodes, false)))
    }
}

fn backups(context: &Context) -> Markup {
    let Some(backups) = context
        .overview
        .backups
        .as_ref()
        .filter(|own| own.volumes > 0)
    else {
        return html! {};
    };
    let (volumes, is_current) = (
        format::plural(backups.volumes, "volume"),
        backups.current == backups.volumes,
    );

    html! {
        section #backups.card.banner.problem.good[is_current].warn[!is_current].tinted[!is_current] {
            (if is_current { Icon::GOOD } else { Icon::WARNING })
            div {
                div {
                    @if backups.is_enabled {
                        h2 { "Backups are current for " (backups.current) " of " (volumes) }
                        @if backups.oldest_at.0.is_some() { p.muted { "The oldest was taken" (context.time(backups.oldest_at)) } }
                    } @else {
                        h2 { "Backups are off" }
                        p { "Nothing saves the data of " (volumes) "." }
                    }
                }
                @if backups.is_enabled { a.link href=(View::Volumes.list()) { "View volumes" } }
                @else { (widgets::command("shoal backup init TARGET")) }
            }
        }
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
