//! `shoal project restore`.

use clap::{Args, builder::NonEmptyStringValueParser};
use jiff::{SignedDuration, Timestamp};
use shoal_api_types::wire::{ProjectRestoreRequest, RestorePoint};

use super::Project;
use crate::{
    engine::{
        ops::restore::{self, Options},
        run::lease::local_user,
        text::human,
    },
    error::{CliError, Result},
    opts::{Consent, TableFormat},
    output::{self, Columns, Row, table},
    time::{Clock, TypedTime},
};

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Use the newest complete point up to this time (e.g. "yesterday 14:00" or "2h")
    #[arg(long, value_name = "string", group = "action")]
    at: Option<String>,
    /// Cancel the restore that is in progress
    #[arg(long, group = "action", conflicts_with = "plan")]
    cancel: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    format: TableFormat,
    /// List the restore points, newest first
    #[arg(long, group = "action")]
    list: bool,
    /// Allow a point that lacks some volumes, which then keep their current data
    #[arg(long)]
    partial: bool,
    /// Use the point with this ID
    #[arg(long, value_name = "string", group = "action", value_parser = NonEmptyStringValueParser::new())]
    point: Option<String>,
    /// Suppress progress output, or list only IDs
    #[arg(short, long)]
    quiet: bool,
    /// Seconds to wait for the restored services to start
    #[arg(long, value_name = "int", default_value_t = restore::DEFAULT_TIMEOUT)]
    timeout: u32,
    /// Return to the state that the last restore replaced
    #[arg(long, group = "action")]
    undo: bool,
}

const FUTURE_TOLERANCE: SignedDuration = SignedDuration::from_mins(5);

const COLUMNS: Columns = Columns {
    kind: "*formatter.restorePointContext",
    titles: &[
        ("ID", "POINT"),
        ("Time", "TIME"),
        ("Age", "AGE"),
        ("Cause", "TAKEN BY"),
        ("Deployment", "DEPLOYMENT"),
        ("Status", "STATUS"),
    ],
    table: "{{.ID}}\t{{.Time}}\t{{.Age}}\t{{.Cause}}\t{{.Deployment}}\t{{.Status}}",
};

pub(super) async fn run(project: &Project<'_>, args: &RestoreArgs) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    if args.list {
        return list(project, args).await;
    }
    if !args.format.is_empty() {
        return Err(CliError::message("--format needs --list"));
    }
    if args.cancel {
        api.cancel_project_restore(name)
            .await
            .map_err(restore::explained)?;
        return output::line(format!("Cancelled the restore of {name}"));
    }

    let clock = Clock::system();
    let invalid = |error| CliError::message(format!("invalid value for --at: {error}"));
    let time = args
        .at
        .as_ref()
        .map(|text| clock.parse(text))
        .transpose()
        .map_err(invalid)?;
    if let Some(time) = &time {
        // The user who types "14:00" in the morning does not mean the newest point.
        if time.at.timestamp() > clock.now + FUTURE_TOLERANCE {
            return Err(CliError::message(format!(
                "--at is {time}, which is in the future: add the day or the time zone"
            )));
        }
        output::note(format!("--at is {time}"));
    }

    let request = ProjectRestoreRequest {
        at: time
            .as_ref()
            .map(TypedTime::to_wire)
            .transpose()
            .map_err(invalid)?,
        point: args.point.clone().unwrap_or_default(),
        undo: args.undo,
        partial: args.partial,
        user: local_user(),
        ..ProjectRestoreRequest::default()
    };
    let options = Options {
        consent: args.consent,
        quiet: args.quiet,
        timeout: args.timeout,
    };
    restore::restore(api, &project.stack(), request, options).await
}

async fn list(project: &Project<'_>, args: &RestoreArgs) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let listed = api.restore_points(name).await.map_err(restore::explained)?;
    let rows: Vec<Row> = listed.points.iter().map(row).collect();
    table::print(&args.format, args.quiet, &COLUMNS, &rows)?;

    if let Ok(last) = api.project_restore_status(name).await {
        output::note(match restore::check(name, &last) {
            Err(error) => format!("WARNING: {error}"),
            Ok(()) if last.phase.is_empty() => {
                format!("The last restore returned {name} to point {}", last.point)
            }
            Ok(()) => format!(
                "{name} is being restored to point {}: {}",
                last.point, last.phase
            ),
        });
    }
    if listed.error.is_empty() {
        Ok(())
    } else {
        Err(CliError::message(listed.error))
    }
}

fn row(point: &RestorePoint) -> Row {
    Row::default()
        .with("ID", &point.id)
        .with("Time", restore::local_time(point))
        .with("Age", human::ago(point.time.to_jiff(), Timestamp::now()))
        .with("Cause", &point.cause)
        .with(
            "Deployment",
            point
                .deployment
                .map(|number| number.to_string())
                .unwrap_or_default(),
        )
        .with(
            "Status",
            if point.is_complete {
                "complete"
            } else {
                "incomplete"
            },
        )
}
