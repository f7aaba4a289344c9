//! The list of services.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, ServiceRow, Traffic, UpdateState};

use super::{
    context::Context,
    format,
    icons::Icon,
    table::{self, Column},
    widgets::{self, Heading},
};
use crate::location::View;

const COLUMNS: [Column; 7] = [
    Column::new("Service").sorted("name"),
    Column::STATUS,
    Column::new("Tasks").sorted("tasks"),
    Column::text("Endpoints"),
    Column::CPU,
    Column::MEMORY,
    Column::number("Updated").sorted("time"),
];

pub(super) fn view(context: &Context) -> Markup {
    let counts = &context.overview.counts;
    let summary = format!(
        "{} of {} running",
        counts.running_tasks,
        format::plural(counts.desired_tasks, "task")
    );
    let rows = table(context, &context.overview.services, true);
    table::list(context, Heading::new("Services", &summary), rows, empty())
}

pub(super) fn empty() -> Markup {
    widgets::empty(
        Icon::SERVICE,
        "No services",
        "A service keeps a number of containers running. Create one from the built-in image:",
        "shoal service create --name web --replicas 3 --publish 8080:80 shoal/hello",
    )
}

pub(super) fn table(context: &Context, services: &[ServiceRow], paged: bool) -> Markup {
    let rows = services.iter().map(|service| {
        let [cpu, memory] = widgets::usage(service.used);
        let cells = vec![
            html! {
                (widgets::link(View::Service, &service.name))
                (widgets::detail(Condition::Idle, &format::image(&service.image, &service.image_digest)))
            },
            widgets::state(service.condition, status(service)),
            tasks(context, service),
            endpoints(service),
            cpu,
            memory,
            context.time(service.updated_at),
        ];
        (format!("service-{}", service.id), cells)
    });
    table::table(paged.then_some(context), &COLUMNS, rows.collect())
}

/// Describes a service's condition in a word or two.
pub(super) fn status(service: &ServiceRow) -> &'static str {
    let update = service.update.as_ref().map(|update| &update.state);
    let is_job = is_job(service);
    match (service.condition, update) {
        _ if !service.outage.is_empty() => "down",
        (Condition::Failing, _) => "failing",
        (_, Some(UpdateState::Updating)) => "updating",
        (_, Some(UpdateState::RollbackStarted)) => "rolling back",
        (_, Some(UpdateState::Paused)) => "update paused",
        (_, Some(UpdateState::RollbackPaused)) => "rollback paused",
        (Condition::Warning, _) => "degraded",
        (Condition::Changing | Condition::Healthy, _) if is_job && service.running_tasks > 0 => {
            "running"
        }
        (Condition::Changing, _) if service.running_tasks > service.desired_tasks => "stopping",
        (Condition::Changing, _) => "starting",
        _ if service.asleep => "asleep",
        _ if !service.schedule.is_empty() => "scheduled",
        _ if is_job => "completed",
        (Condition::Healthy, _) => "healthy",
        (Condition::Idle, _) => "stopped",
    }
}

fn is_job(service: &ServiceRow) -> bool {
    service.mode.ends_with("job")
}

/// The task counts of a service, or the next run of a scheduled job.
pub(super) fn tasks(context: &Context, service: &ServiceRow) -> Markup {
    html! {
        @if let Some(next_run) = service.next_run.filter(|_| service.running_tasks == 0) {
            span.gauge.muted { span { "Next " (context.time(next_run)) } }
        } @else if is_job(service) && service.running_tasks == 0 {
            span.gauge.muted { (service.completed_tasks) " completed" }
        } @else {
            (widgets::replicas(service.condition, service.running_tasks, service.desired_tasks))
        }
    }
}

/// The first URL or published port, the number of others, and the last minute's requests.
fn endpoints(service: &ServiceRow) -> Markup {
    let others = (service.urls.len() + service.ports.len()).saturating_sub(1);
    html! {
        @if let Some(url) = service.urls.first() {
            (widgets::external_link(url))
        } @else if let Some(port) = service.ports.first() {
            span.muted { (port) }
        }
        @if others > 0 { span.tag { "+" (others) } }
        @if let Some(traffic) = &service.traffic {
            span.detail {
                span.toned.bad[traffic.errors > 0] { (error_rate(traffic)) " errors" }
                " · p95 " (format::latency(traffic.p95_ms))
            }
        }
    }
}

pub(super) fn error_rate(traffic: &Traffic) -> String {
    let share = format::float(traffic.errors) / format::float(traffic.requests.max(1));
    if traffic.errors > 0 && share < 0.001 {
        "<0.1%".to_owned()
    } else {
        format::percent(share)
    }
}
