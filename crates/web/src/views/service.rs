//! One service: its rollout, settings, usage and tasks.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, ServiceRow, UpdateState, UsagePoint};
use shoal_types::object::AccessRole;

use super::{
    actions, banners,
    chart::{Chart, Unit},
    context::Context,
    format,
    icons::Icon,
    problems, routes, runs, services, tasks, volumes,
    widgets::{self, Heading, fact},
};
use crate::location::{Location, View};

pub(super) fn view(context: &Context, service: &ServiceRow) -> Markup {
    html! {
        (header(context, service))
        (problems::summary(context))
        (rollout(context, service))
        (facts(context, service))
        (charts(context, service))
        (widgets::card("Runs", None, runs::table(context, false)))
        (tasks::card(context))
        (widgets::card("Routes", None, routes::table(context, false)))
        (widgets::card("Volumes", None, volumes::table(context, false)))
        (variables(context))
    }
}

/// The names of the variables of a service or a stack. Their values never reach the views.
pub(super) fn variables(context: &Context) -> Markup {
    let variables = &context.data.details.variables;
    let content = html! {
        @if !variables.is_empty() {
            div.chips {
                @for (name, is_stored) in variables {
                    span { code { (name) } @if *is_stored { span.tag title="Set with shoal project env" { "stored" } } }
                }
            }
        }
    };
    widgets::card("Variables", None, content)
}

/// The heading and the tabs, which the logs view shares.
pub(super) fn header(context: &Context, service: &ServiceRow) -> Markup {
    let location = context.location;
    let parents = if service.stack.is_empty() {
        vec![("Services", View::Services.list())]
    } else {
        vec![
            ("Projects", View::Stacks.list()),
            (service.stack.as_str(), View::Stack.of(&service.stack)),
        ]
    };
    let image = format::image(&service.image, &service.image_digest);
    let heading = Heading {
        parents,
        status: Some((service.condition, services::status(service))),
        ..Heading::new(&service.name, &image)
    };
    let tab = |view: View, label: &str| widgets::tab(&view.of(&service.name), location.view, label);
    html! {
        (heading.with(actions::of_service(context, service)))
        nav #tabs.tabs aria-label="Service" {
            (tab(View::Service, "Details"))
            @if context.has_role(AccessRole::Read) { (tab(View::Logs, "Logs")) }
            @if context.data.history.is_some() {
                div.segments role="group" aria-label="Period of the charts" {
                    @for (day, label) in [(false, "1 hour"), (true, "24 hours")] {
                        @let target = Location { day, ..location.clone() };
                        a href=(target) aria-current=[(day == location.day).then_some("true")] { (label) }
                    }
                }
            }
        }
        (banners::all(context))
    }
}

/// The progress of an update or rollback that has not completed.
fn rollout(context: &Context, service: &ServiceRow) -> Markup {
    let Some(update) = &service.update else {
        return html! {};
    };
    let (condition, icon, title) = match update.state {
        UpdateState::Updating => (Condition::Changing, Icon::RESTART, "Updating"),
        UpdateState::RollbackStarted => (Condition::Changing, Icon::ROLL_BACK, "Rolling back"),
        UpdateState::Paused => (Condition::Warning, Icon::WARNING, "Update paused"),
        UpdateState::RollbackPaused => (Condition::Warning, Icon::WARNING, "Rollback paused"),
        _ => return html! {},
    };
    let updated = service.updated_tasks.min(service.desired_tasks);
    html! {
        section #rollout.card.banner.(widgets::tone(condition)) {
            (icon)
            div {
                h2 { (title) }
                p.muted {
                    (updated) " of " (format::plural(service.desired_tasks, "task")) " up to date"
                    @if condition == Condition::Warning { ": " (update.message) }
                }
                (widgets::meter(condition, updated, service.desired_tasks))
            }
            @if let Some(started) = update.started_at { (context.time(started)) }
        }
    }
}

fn facts(context: &Context, service: &ServiceRow) -> Markup {
    let mut limits = Vec::new();
    if service.limits.nano_cpus > 0 {
        limits.push(format!("{} CPU", format::cpus(service.limits.nano_cpus)));
    }
    if service.limits.memory_bytes > 0 {
        limits.push(format::size(service.limits.memory_bytes));
    }
    let update = service.update.as_ref();
    let is_rolled_back =
        update.is_some_and(|update| update.state == UpdateState::RollbackCompleted);
    html! {
        dl #facts.card.facts {
            (fact("Tasks", services::tasks(context, service)))
            (fact("Mode", html! { (format::label(&service.mode)) }))
            (fact("Schedule", html! { @if !service.schedule.is_empty() { code { (service.schedule) } } }))
            (fact("Autoscaling", html! { (service.autoscale.replace(',', ", ")) }))
            (fact("Requests", html! {
                @if let Some(requests) = service.requests {
                    (format::number(requests.into())) "/s"
                    @if let Some(errors) = service.errors.filter(|errors| *errors > 0.0) {
                        (widgets::detail(Condition::Failing, &format!("{} errors/s", format::number(errors.into()))))
                    }
                }
            }))
            @if let Some(traffic) = &service.traffic {
                (fact("Error rate", html! {
                    span.toned.bad[traffic.errors > 0] { (services::error_rate(traffic)) }
                    span.detail { (traffic.errors) " of " (traffic.requests) " in 1 min" }
                }))
                (fact("Median latency", html! {
                    (format::latency(traffic.p50_ms))
                    span.detail { "p95 " (format::latency(traffic.p95_ms)) ", p99 " (format::latency(traffic.p99_ms)) }
                }))
            }
            (fact("Ports", html! { (service.ports.join(", ")) }))
            (fact("Limits per task", html! { (limits.join(", ")) }))
            (fact(if is_rolled_back { "Rolled back" } else { "Updated" }, context.time(service.updated_at)))
        }
    }
}

fn charts(context: &Context, service: &ServiceRow) -> Markup {
    let Some(history) = &context.data.history else {
        return html! {};
    };
    if history.points.is_empty() && service.running_tasks == 0 {
        return html! {};
    }
    let last = history.points.last();
    let tasks = last.map_or(0.0, |point| f64::from(point.containers));
    let throttled = last.map(|point| point.usage.throttled);
    let chart = |title, unit, limit: f64, note: String, value: fn(&UsagePoint) -> f64| Chart {
        title,
        unit,
        limit: limit * tasks,
        note,
        marks: Vec::new(),
        span: None,
        now: context.now(),
        step: history.step_seconds.into(),
        points: (history.points.iter())
            .map(|point| (format::seconds(point.time), value(point)))
            .collect(),
    };
    let cpu_note = throttled
        .filter(|share| *share >= 0.01)
        .map(|share| format!("{} throttled", format::percent(share)));
    let cpu_limit = format::cpus(service.limits.nano_cpus);
    let memory_limit = format::float(service.limits.memory_bytes);
    let charts = [
        chart(
            "CPU",
            Unit::Cpus,
            cpu_limit,
            cpu_note.unwrap_or_default(),
            |point| point.usage.cpus,
        ),
        chart(
            "Memory",
            Unit::Bytes,
            memory_limit,
            String::new(),
            |point| format::float(point.usage.memory_bytes),
        ),
        chart(
            "Network",
            Unit::BytesPerSecond,
            0.0,
            "in and out".to_owned(),
            |point| {
                format::float(point.usage.received_per_second)
                    + format::float(point.usage.sent_per_second)
            },
        ),
    ];
    html! {
        section #charts aria-label="Usage" {
            div.charts { @for chart in &charts { (chart) } }
            @if !history.missing_nodes.is_empty() {
                (widgets::detail(Condition::Warning, &format!("The charts omit the tasks on {}.", history.missing_nodes.join(", "))))
            }
        }
    }
}
