//! The requests of a stack: their course over time, their paths, and samples.

use maud::{Markup, html};
use shoal_api_types::wire::{
    PathRequests, ProjectRequests, RequestCounts, RequestSample, StackRow,
};

use super::{
    chart::{Chart, Unit},
    context::Context,
    format,
    icons::Icon,
    stacks,
    table::{self, Column},
    widgets,
};
use crate::{
    location::{Location, View},
    log_filter::LogFilter,
};

const MAX_PATHS: usize = 100;

const PATH_COLUMNS: [Column; 6] = [
    Column::text("Path"),
    Column::name("Service"),
    Column::number("Requests"),
    Column::number("Errors"),
    Column::number("p50"),
    Column::number("p95"),
];

const SAMPLE_COLUMNS: [Column; 5] = [
    Column::text("Path"),
    Column::new("Time"),
    Column::number("Status"),
    Column::number("Took"),
    Column::CONTROLS,
];

pub(super) fn view(context: &Context, stack: &StackRow) -> Markup {
    let period = |day: bool, label: &str| {
        let target = Location {
            day,
            ..View::Requests.of(&stack.name)
        };
        html! { a href=(target) aria-current=[(day == context.location.day).then_some("true")] { (label) } }
    };
    html! {
        (stacks::header(context, stack))
        div #period {
            div.segments role="group" aria-label="Period" { (period(false, "1 hour")) (period(true, "24 hours")) }
        }
        @match &context.data.details.requests {
            Some(Ok(found)) => { (content(context, found)) }
            Some(Err(error)) => {
                section #requests.card { (widgets::empty(Icon::WARNING, "The requests cannot be read", error, "")) }
            }
            None => {}
        }
    }
}

fn content(context: &Context, found: &ProjectRequests) -> Markup {
    html! {
        @if !found.missing.is_empty() {
            section #missing.card.banner.tinted.warn {
                (Icon::WARNING)
                div { "The requests of these routers are not included: " (found.missing.join("; ")) }
            }
        }
        @if found.paths.is_empty() {
            section #requests.card {
                (widgets::empty(Icon::CLOCK, "No requests", "Only requests that a route has passed on to a service are counted.", ""))
            }
        } @else {
            section #charts.charts aria-label="Requests over time" {
                @for chart in charts(context, found) { (chart) }
            }
            (widgets::card("Paths", None, paths(&found.paths)))
            @for (title, all) in [("Failed", &found.failed), ("Slowest", &found.slowest)] {
                @if !all.is_empty() { (widgets::card(title, None, samples(context, title, all))) }
            }
        }
    }
}

fn charts(context: &Context, found: &ProjectRequests) -> [Chart; 3] {
    let (now, step) = (
        context.now(),
        i64::try_from(found.step_seconds).unwrap_or(60).max(1),
    );
    let history = context.data.details.deployments.iter().flatten();
    let marks: Vec<_> = history
        .flat_map(|history| &history.entries)
        .filter(|entry| !entry.result.is_rehearsal())
        .map(|entry| {
            (
                format::seconds(entry.started_at),
                format!("Deployment {}", entry.id),
            )
        })
        .collect();

    // A point is drawn at the end of its step. A step without requests has no point.
    let counts_at = |start: i64| {
        let mut points = found.points.iter();
        let point = points.find(|own| format::seconds(own.time) == start);
        point.map(|own| own.counts)
    };
    let first = format::seconds(found.since);
    let starts = (0..).map(|index| first - first % step + index * step);
    let starts = starts.take_while(|start| *start <= now).take(200);
    let steps: Vec<_> = starts
        .map(|start| ((start + step).min(now), start, counts_at(start)))
        .collect();

    let chart = |title, unit, points| Chart {
        title,
        unit,
        limit: 0.0,
        note: String::new(),
        now,
        step,
        points,
        marks: marks.clone(),
        span: Some(if context.location.day { 86_400 } else { 3600 }),
    };
    let rate = |count: fn(RequestCounts) -> u64| {
        let rates = steps.iter().map(|(end, start, counts)| {
            let minutes = format::float((end - start).unsigned_abs().max(60)) / 60.0;
            (*end, format::float(counts.map_or(0, count)) / minutes)
        });
        rates.collect()
    };
    let times =
        (steps.iter()).filter_map(|(end, _, own)| Some((*end, own.as_ref()?.p95_ms.into())));
    [
        chart("Requests", Unit::PerMinute, rate(|own| own.requests)),
        chart("Errors", Unit::PerMinute, rate(|own| own.errors)),
        chart("Response time, p95", Unit::Milliseconds, times.collect()),
    ]
}

fn paths(all: &[PathRequests]) -> Markup {
    let shown = all.iter().enumerate();
    let shown = shown.filter(|(index, own)| *index < MAX_PATHS || own.counts.errors > 0);
    let rows = shown.map(|(index, own)| {
        let cells = vec![
            html! { code { (own.path) } },
            html! { (own.service) },
            html! { (own.counts.requests) },
            html! { (own.counts.errors) },
            html! { (format::latency(own.counts.p50_ms)) },
            html! { (format::latency(own.counts.p95_ms)) },
        ];
        (format!("path-{index}"), cells)
    });
    let rows: Vec<_> = rows.collect();
    let more = all.len() - rows.len();
    html! {
        (table::table(None, &PATH_COLUMNS, rows))
        @if more > 0 { div.body { p { (more) " more paths have taken less time." } } }
    }
}

fn samples(context: &Context, title: &str, all: &[RequestSample]) -> Markup {
    let rows = all.iter().enumerate().map(|(index, own)| {
        let logs = own.surroundings().map(|(since, until)| Location {
            logs: LogFilter {
                since: since.to_string(),
                until: until.to_string(),
                ..LogFilter::default()
            },
            ..View::StackLogs.of(&context.location.name)
        });
        let cells = vec![
            html! { code { (own.path) } span.detail { (own.id) } },
            context.time(own.time),
            html! { (own.status) },
            html! { (format::latency(own.duration_ms)) },
            html! { @if let Some(logs) = logs { a.button.quiet href=(logs) { "Logs" } } },
        ];
        (format!("{title}-{index}"), cells)
    });
    table::table(None, &SAMPLE_COLUMNS, rows.collect())
}
