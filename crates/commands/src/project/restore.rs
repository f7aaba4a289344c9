//! `shoal project restore`.

use std::time::Duration;

use clap::{Args, builder::NonEmptyStringValueParser};
use jiff::{SignedDuration, Timestamp};
use shoal_api_types::wire::{
    ForkRequest, ForkStatus, ProjectRestorePlan, ProjectRestoreRequest, RestorePoint, Time,
};
use shoal_project::{
    ops::restore,
    run::context::Context,
    text::{human, printable},
};

use super::Project;
use crate::{
    error::{CliError, Result},
    opts::{
        Consent, TableFormat,
        hazards::{self, SafetyArgs},
    },
    output::{self, Columns, Row, table},
    time::{Clock, display_zone},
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
    /// Restore only the volumes, and keep the current services, variables and secrets
    #[arg(long, conflicts_with_all = ["cancel", "list"])]
    data_only: bool,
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
    #[command(flatten)]
    safety: SafetyArgs,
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
        api.cancel_project_restore(name).await?;
        return output::line(format!("Cancelled the restore of {name}"));
    }

    let request = ProjectRestoreRequest {
        at: args.at.as_deref().map(past_time).transpose()?,
        point: args.point.clone().unwrap_or_default(),
        undo: args.undo,
        partial: args.partial,
        data_only: args.data_only,
        ..ProjectRestoreRequest::default()
    };
    let flags = Flags {
        consent: args.consent,
        safety: &args.safety,
        quiet: args.quiet,
        timeout: args.timeout,
    };
    Box::pin(flags.restore(&project.session.engine(), name, request)).await
}

/// Parses the value of `--at`, and shows how it was understood.
fn past_time(text: &str) -> Result<Time> {
    let clock = Clock::system();
    let invalid = |error| CliError::message(format!("invalid value for --at: {error}"));
    let time = clock.parse(text).map_err(invalid)?;
    // The user who types "14:00" in the morning does not mean the newest point.
    if time.at.timestamp() > clock.now + FUTURE_TOLERANCE {
        return Err(CliError::message(format!(
            "--at is {time}, which is in the future: add the day or the time zone"
        )));
    }
    output::note(format!("--at is {time}"));
    time.to_wire().map_err(invalid)
}

/// Describes the restore point that a fork has its data from.
pub(super) fn origin(fork: &ForkStatus) -> Option<String> {
    let point = RestorePoint {
        time: fork.point_time?,
        ..RestorePoint::default()
    };
    let age = human::ago(point.time.to_jiff(), Timestamp::now()).to_lowercase();
    Some(format!(
        "The data is from point {}, taken {} ({age})",
        fork.point,
        local_time(&point)
    ))
}

/// The flags that select the restore point for a copy.
#[derive(Debug, Args)]
pub(super) struct PointArgs {
    /// Use the data of the newest complete restore point up to this time (e.g. "yesterday 14:00" or "2h")
    #[arg(long, value_name = "string", conflicts_with = "point")]
    at: Option<String>,
    /// Use the data of the restore point with this ID
    #[arg(long, value_name = "string", value_parser = NonEmptyStringValueParser::new())]
    point: Option<String>,
}

impl PointArgs {
    pub(super) fn request(&self) -> Result<ForkRequest> {
        Ok(ForkRequest {
            at: self.at.as_deref().map(past_time).transpose()?,
            point: self.point.clone().unwrap_or_default(),
            ..ForkRequest::default()
        })
    }
}

/// The flags that `deploy --rollback --with-data` has too.
pub(crate) struct Flags<'a> {
    pub(crate) consent: Consent,
    pub(crate) safety: &'a SafetyArgs,
    pub(crate) quiet: bool,
    pub(crate) timeout: u32,
}

impl Flags<'_> {
    pub(crate) async fn restore(
        mut self,
        cx: &Context,
        name: &str,
        request: ProjectRestoreRequest,
    ) -> Result {
        let mut planned = restore::plan(cx, name, request).await?;
        let plan = &planned.plan;
        if plan.id.is_empty() {
            output::line(printable::lines(&describe(
                plan,
                &format!("{name} on {}", cx.endpoint()),
            )))?;
            hazards::show(&planned.hazards)?;
        } else {
            output::line(format!(
                "{name} is already being restored to point {}",
                plan.point.id
            ))?;
            (self.consent.confirmation.yes, planned.hazards) = (true, Vec::new());
        }
        let Some(consent) = hazards::confirm(
            self.consent,
            self.safety,
            &planned.hazards,
            "Nothing was restored",
        )?
        else {
            return Ok(());
        };

        let (time, timeout) = (
            local_time(&plan.point),
            Duration::from_secs(self.timeout.into()),
        );
        restore::apply(cx, planned, &consent, timeout, self.quiet).await?;
        output::line(format!("Restored {name} to {time}"))
    }
}

fn local_time(point: &RestorePoint) -> String {
    let time = point.shown_time().to_zoned(display_zone());
    time.strftime("%F %T %:z").to_string()
}

fn describe(plan: &ProjectRestorePlan, place: &str) -> String {
    let point = &plan.point;
    let age = human::ago(point.time.to_jiff(), Timestamp::now()).to_lowercase();
    let deployment = point
        .deployment
        .map(|number| format!(", with deployment {number}"))
        .unwrap_or_default();

    format!(
        "Plan for {place}:\n  Return to point {} from {} ({age}){deployment}\n  {}\n",
        point.id,
        local_time(point),
        plan.changes.join("\n  ")
    )
}

async fn list(project: &Project<'_>, args: &RestoreArgs) -> Result {
    let (api, name) = (&project.session.api, &project.name);
    let listed = api.restore_points(name).await?;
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
        .with("Time", local_time(point))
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
