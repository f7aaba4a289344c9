//! Scheduled jobs and their runs.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, RunState};

use super::{
    context::Context,
    format,
    icons::Icon,
    services,
    table::{self, Column},
    widgets::{self, Heading},
};
use crate::location::View;

const COLUMNS: [Column; 5] = [
    Column::new("Run").sorted("name"),
    Column::STATUS,
    Column::new("Trigger"),
    Column::number("Duration"),
    Column::number("Started").sorted("time"),
];

const JOB_COLUMNS: [Column; 4] = [
    Column::new("Job"),
    Column::STATUS,
    Column::new("Schedule"),
    Column::number("Next run"),
];

pub(super) fn view(context: &Context) -> Markup {
    let jobs = context.overview.services.iter().map(|job| {
        let cells = vec![
            widgets::link(View::Service, &job.name),
            widgets::state(job.condition, services::status(job)),
            html! { code { (job.schedule) } },
            context.time(job.next_run.unwrap_or_default()),
        ];
        (format!("job-{}", job.id), cells)
    });
    let jobs = table::table(None, &JOB_COLUMNS, jobs.collect());
    let empty = if jobs.0.is_empty() {
        widgets::empty(
            Icon::CLOCK,
            "No runs",
            "A job with a schedule runs like a cron job, and keeps the logs of its recent runs.",
            "shoal service create --name nightly --mode replicated-job --schedule '0 3 * * *' alpine date",
        )
    } else {
        widgets::empty(Icon::CLOCK, "No runs", "No scheduled job has run yet.", "")
    };
    let heading = Heading::new("Runs", "The recent runs of scheduled jobs.");
    html! {
        (table::list(context, heading, table(context, true), empty))
        (widgets::card("Schedules", None, jobs))
    }
}

pub(super) fn table(context: &Context, paged: bool) -> Markup {
    let rows = context.overview.runs.iter().map(|row| {
        let run = &row.run;
        let condition = match run.state {
            RunState::Running => Condition::Changing,
            RunState::Succeeded => Condition::Healthy,
            RunState::Failed | RunState::TimedOut => Condition::Failing,
            _ => Condition::Idle,
        };
        let seconds = |end| format::seconds(end) - format::seconds(run.started_at);
        let cells = vec![
            html! { (widgets::link(View::Service, &row.service)) span.muted { " #" (run.number) } },
            widgets::state(condition, run.state.as_str()),
            html! { @if run.scheduled_at.is_some() { "Schedule" } @else { "Manual" } },
            html! { @if let Some(end) = run.ended_at { (format::duration(seconds(end).max(0).unsigned_abs())) } },
            context.time(run.started_at),
        ];
        (format!("run-{}-{}", row.service, run.number), cells)
    });
    table::table(paged.then_some(context), &COLUMNS, rows.collect())
}
