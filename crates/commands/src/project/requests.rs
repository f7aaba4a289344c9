//! `shoal project requests`.

use clap::Args;
use shoal_api_types::wire::{PathRequests, ProjectRequests, RequestSample, Time};
use shoal_project::text::human;

use super::Project;
use crate::{
    error::{CliError, Result},
    opts::TableFormat,
    output::{self, Columns, Row, table},
    time::{Clock, Range, display_zone},
};

/// The number of paths and of samples in the default output.
const MAX_PATHS: usize = 25;
const MAX_SAMPLES: usize = 5;

#[derive(Debug, Args)]
pub(super) struct RequestsArgs {
    /// Show all paths and samples
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    format: TableFormat,
    /// Count from a timestamp ("2013-01-02T13:23:37Z") or a duration ago (default: an hour)
    #[arg(long, value_name = "string", default_value = "")]
    since: String,
    /// Count up to a timestamp or a duration ago
    #[arg(long, value_name = "string", default_value = "")]
    until: String,
    #[arg(value_name = "SERVICE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    services: Vec<String>,
}

const PATHS: Columns = Columns {
    kind: "*formatter.requestsContext",
    titles: &[
        ("Service", "SERVICE"),
        ("Path", "PATH"),
        ("Requests", "REQUESTS"),
        ("Errors", "ERRORS"),
        ("P50", "P50"),
        ("P95", "P95"),
        ("P50Milliseconds", "P50 (MS)"),
        ("P95Milliseconds", "P95 (MS)"),
    ],
    table: "{{.Service}}\t{{.Path}}\t{{.Requests}}\t{{.Errors}}\t{{.P50}}\t{{.P95}}",
};

const SAMPLES: Columns = Columns {
    kind: "*formatter.requestContext",
    titles: &[
        ("Time", "TIME"),
        ("Path", "PATH"),
        ("Status", "STATUS"),
        ("Duration", "TOOK"),
        ("ID", "REQUEST ID"),
    ],
    table: "{{.Time}}\t{{.Path}}\t{{.Status}}\t{{.Duration}}\t{{.ID}}",
};

pub(super) async fn run(project: &Project<'_>, args: &RequestsArgs) -> Result {
    let range = Range::parse(&Clock::system(), &args.since, &args.until, false)?;
    range.explain();
    let (api, name) = (&project.session.api, &project.name);
    let call = api.stack_requests(name, &args.services, &range.since(), &range.until());
    let found = call.await?;

    if args.format.is_empty() {
        print_overview(name, &found, args.all)?;
    } else {
        let rows: Vec<Row> = found.paths.iter().map(row).collect();
        table::print(&args.format, false, &PATHS, &rows)?;
    }

    if found.cut_at.0.is_some() {
        let time = local(found.cut_at, "%F %R");
        output::note(format!(
            "WARNING: a router has deleted its requests before {time} to save space"
        ));
    }
    if found.missing.is_empty() {
        return Ok(());
    }
    Err(CliError::message(format!(
        "the requests of these routers are not included:\n  {}",
        found.missing.join("\n  ")
    )))
}

fn print_overview(name: &str, found: &ProjectRequests, shows_all: bool) -> Result {
    let total: u64 = found.paths.iter().map(|own| own.counts.requests).sum();
    output::line(format!(
        "{} from {} to {}",
        human::plural(total, "request"),
        local(found.since, "%F %R"),
        local(found.until, "%F %R %Z")
    ))?;
    if total == 0 {
        output::note("Only requests that a route has passed on to a service are counted.");
        return Ok(());
    }

    // A path that fails is shown even if it takes little time.
    let shown = found.paths.iter().enumerate();
    let shown =
        shown.filter(|(index, own)| shows_all || *index < MAX_PATHS || own.counts.errors > 0);
    let rows: Vec<Row> = shown.map(|(_, own)| row(own)).collect();
    output::line("")?;
    table::print_whole("", false, true, &PATHS, &rows)?;
    if rows.len() < found.paths.len() {
        let more = found.paths.len() - rows.len();
        output::line(format!("… and {more} more. Pass --all to show them."))?;
    }

    let count = if shows_all { usize::MAX } else { MAX_SAMPLES };
    for (title, samples) in [("Slowest", &found.slowest), ("Failed", &found.failed)] {
        if !samples.is_empty() {
            let rows: Vec<Row> = samples.iter().take(count).map(sample_row).collect();
            output::line(format!("\n{title}:"))?;
            table::print_whole("", false, true, &SAMPLES, &rows)?;
        }
    }

    let mut gap = "\n";
    for (which, samples) in [
        ("slowest", &found.slowest),
        ("newest failed", &found.failed),
    ] {
        if let Some((since, until)) = samples.first().and_then(RequestSample::surroundings) {
            output::line(format!(
                "{}The logs of the {which} request: shoal project -p {name} logs --since {since} --until {until}",
                std::mem::take(&mut gap)
            ))?;
        }
    }
    Ok(())
}

/// Formats a time in the user's zone.
pub(super) fn local(time: Time, format: &str) -> String {
    let zoned = time.to_jiff().map(|at| at.to_zoned(display_zone()));
    zoned
        .map(|at| at.strftime(format).to_string())
        .unwrap_or_default()
}

fn duration(milliseconds: f32) -> String {
    match milliseconds {
        ..9.95 => format!("{milliseconds:.1}ms"),
        ..999.5 => format!("{milliseconds:.0}ms"),
        _ => format!("{:.1}s", milliseconds / 1000.0),
    }
}

fn row(own: &PathRequests) -> Row {
    let number = |milliseconds: f32| (f64::from(milliseconds) * 10.0).round() / 10.0;
    Row::default()
        .with("Service", &own.service)
        .with("Path", &own.path)
        .with_value("Requests", own.counts.requests)
        .with_value("Errors", own.counts.errors)
        .with("P50", duration(own.counts.p50_ms))
        .with("P95", duration(own.counts.p95_ms))
        .with_value("P50Milliseconds", number(own.counts.p50_ms))
        .with_value("P95Milliseconds", number(own.counts.p95_ms))
}

fn sample_row(own: &RequestSample) -> Row {
    Row::default()
        .with("Time", local(own.time, "%m-%d %T"))
        .with("Path", &own.path)
        .with("Status", own.status)
        .with("Duration", duration(own.duration_ms))
        .with("ID", &own.id)
}
