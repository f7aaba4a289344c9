//! `shoal project history`.

use std::{cmp::Reverse, collections::BTreeSet};

use clap::Args;
use futures_util::future::OptionFuture;
use jiff::Timestamp;
use shoal_api_types::wire::{
    DeploymentCommit, DeploymentEntry, DeploymentHistory, DeploymentResult, FollowPhase, Moment,
    ProjectEvent, json,
};
use shoal_project::{
    model::stack::NAMESPACE,
    run::retry::concurrently,
    text::{human, printable},
};

use super::Project;
use crate::{
    error::{CliError, Result},
    opts::TableFormat,
    output::{self, Columns, Row, table},
    session::Session,
    time::{Clock, Range},
};

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// Merge the histories of all projects
    #[arg(short, long, conflicts_with_all = ["number", "dismiss"])]
    pub(super) all: bool,
    /// Stop reporting an unfinished deployment, and leave the services as they are
    #[arg(long, conflicts_with = "number")]
    dismiss: bool,
    /// With --format, also list stops, scaling, maintenance, access changes and problems
    #[arg(long, conflicts_with = "number")]
    events: bool,
    #[command(flatten)]
    format: TableFormat,
    /// List only what has begun since a timestamp ("2013-01-02T13:23:37Z") or a duration ago ("1d")
    #[arg(long, value_name = "string", conflicts_with = "number")]
    since: Option<String>,
    /// Show this deployment's changes and migration output
    #[arg(value_name = "NUMBER")]
    number: Option<String>,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.deploymentContext",
    titles: &[
        ("Number", "NUMBER"),
        ("Project", "PROJECT"),
        ("Status", "RESULT"),
        ("Result", "RESULT"),
        ("Live", "LIVE"),
        ("Restorable", "RESTORABLE"),
        ("Restored", "RESTORED"),
        ("Started", "STARTED"),
        ("StartedAt", "STARTED AT"),
        ("Deployer", "BY"),
        ("Revision", "COMMIT"),
        ("Commit", "COMMIT"),
        ("Dirty", "DIRTY"),
        ("Author", "AUTHOR"),
        ("Subject", "SUBJECT"),
        ("Description", "DESCRIPTION"),
        ("Changes", "CHANGES"),
        ("Verdict", "VERDICT"),
        ("Error", "ERROR"),
        ("Migrations", "MIGRATIONS"),
    ],
    table: "{{.Number}}\t{{.Status}}\t{{.Started}}\t{{.Deployer}}\t{{.Revision}}\t{{.Author}}\t{{.Description}}",
};

const COLUMNS_OF_ALL: Columns = Columns {
    table: "{{.Project}}\t{{.Number}}\t{{.Status}}\t{{.Started}}\t{{.Deployer}}\t{{.Description}}",
    ..COLUMNS
};

impl HistoryArgs {
    fn since(&self) -> Result<Option<Timestamp>> {
        let since = self.since.as_deref().unwrap_or_default();
        let range = Range::parse(&Clock::system(), since, "", false)?;
        range.explain();
        Ok(range.start())
    }

    /// Returns the selected rows with their times, newest first. Scripts expect only deployments.
    fn rows(
        &self,
        project: &str,
        history: &DeploymentHistory,
        since: Option<Timestamp>,
    ) -> Vec<(Option<Timestamp>, Row)> {
        let moments = history.timeline().into_iter();
        let rows = moments.filter_map(|moment| {
            let row = match moment {
                Moment::Deployment(entry) => row(entry),
                Moment::Event(event) if self.events || self.format.is_empty() => event_row(event),
                Moment::Event(_) => return None,
            };
            Some((moment.time().to_jiff(), row.with("Project", project)))
        });
        rows.filter(|(time, _)| *time >= since).collect()
    }
}

pub(super) async fn run_for_all(session: &Session, args: &HistoryArgs) -> Result {
    let since = args.since()?;
    let services = session.api.services(&Default::default(), false).await?;
    let names: BTreeSet<_> = (services.iter())
        .filter_map(|own| own.spec.labels.get(NAMESPACE))
        .collect();
    let read =
        (names.iter()).map(async |name| session.for_stack(name).api.deployment_history(name).await);

    let mut rows = Vec::new();
    for (name, history) in names.iter().zip(concurrently(read).await) {
        rows.extend(args.rows(name, &history?, since));
    }
    rows.sort_by_key(|(time, _)| Reverse(*time));
    let rows: Vec<Row> = rows.into_iter().map(|(_, row)| row).collect();
    table::print(&args.format, false, &COLUMNS_OF_ALL, &rows)
}

pub(super) async fn run(project: &Project<'_>, args: &HistoryArgs) -> Result {
    let since = args.since()?;
    if args.dismiss {
        return crate::project::dismiss::run(project).await;
    }

    let (api, name) = (&project.session.api, &project.name);
    let is_overview = args.number.is_none() && args.format.is_empty();
    let follow = OptionFuture::from(is_overview.then(|| api.follow_status(name).into_future()));
    let (history, follow) = tokio::join!(api.deployment_history(name), follow);
    let follow = follow
        .and_then(std::result::Result::ok)
        .filter(|status| status.phase != FollowPhase::Off);
    let history = history?;
    if history.entries.is_empty() && follow.is_none() {
        project.services().await?;
        output::note(format!(
            "{name} has no history, because only shoal deploy records one."
        ));
    }

    if let Some(number) = &args.number {
        let entry = history.entries.iter().find(|entry| entry.id == *number);
        let entry = entry.ok_or_else(|| {
            CliError::message(format!(
                "{name} has no deployment {number:?}. List them with: shoal project history"
            ))
        })?;
        if args.format.is_empty() {
            output::line(printable::lines(&details(entry)))?;
        } else {
            table::print(
                &args.format,
                false,
                &COLUMNS,
                &[row(entry).with("Project", name)],
            )?;
        }
    } else {
        let rows = args.rows(name, &history, since).into_iter();
        let rows: Vec<Row> = rows.map(|(_, row)| row).collect();
        table::print(&args.format, false, &COLUMNS, &rows)?;
    }

    if let Some(status) = &follow {
        crate::project::follow::show::after_history(name, status)?;
    }
    let is_deploying = history
        .entries
        .iter()
        .any(|entry| entry.result == DeploymentResult::Running);
    if history.is_partial && !is_deploying {
        output::note(
            "WARNING: a deployment has not finished, so the services may run different versions. If you have repaired them, pass --dismiss",
        );
    }
    if !history.modified.is_empty() {
        let services: Vec<&str> = history
            .modified
            .iter()
            .map(|service| project.short_name(service))
            .collect();
        output::note(format!(
            "WARNING: changed or removed since the live deployment: {}",
            services.join(", ")
        ));
    }
    Ok(())
}

fn status(entry: &DeploymentEntry) -> &str {
    if entry.is_live {
        "live"
    } else {
        entry.result.label()
    }
}

fn description(entry: &DeploymentEntry) -> String {
    match entry.title() {
        title if !entry.result.is_rehearsal() || entry.verdict.is_empty() => title,
        title if title.is_empty() => entry.verdict.clone(),
        title => format!("{title} ({})", entry.verdict),
    }
}

fn row(entry: &DeploymentEntry) -> Row {
    let commit = entry.commit.clone().unwrap_or_default();
    Row::default()
        .with("Number", &entry.id)
        .with("Status", status(entry))
        .with("Result", &entry.result)
        .with_value("Live", entry.is_live)
        .with_value("Restorable", entry.is_restorable)
        .with_value("Restored", entry.restored)
        .with(
            "Started",
            human::ago(entry.started_at.to_jiff(), Timestamp::now()),
        )
        .with("StartedAt", entry.started_at)
        .with("Deployer", entry.deployer())
        .with("Revision", commit.short())
        .with("Commit", commit.hash)
        .with_value("Dirty", commit.is_dirty)
        .with("Author", commit.author)
        .with("Subject", commit.subject)
        .with("Description", description(entry))
        .with_value("Changes", entry.changes.clone())
        .with("Verdict", &entry.verdict)
        .with("Error", &entry.error)
        .with_value("Migrations", json::to_value(&entry.migrations))
}

fn event_row(event: &ProjectEvent) -> Row {
    let time = DeploymentEntry {
        started_at: event.time,
        ..DeploymentEntry::default()
    };
    row(&time)
        .with("Status", &event.kind)
        .with("Result", &event.kind)
        .with("Deployer", &event.by)
        .with("Description", event.description())
}

fn details(entry: &DeploymentEntry) -> String {
    let mut text = format!("Deployment:  {}", entry.id);
    let mut field = |name: &str, value: &str| text.push_str(&format!("\n{name:13}{value}"));
    field("Result:", status(entry));
    if !entry.promoted_from.is_empty() {
        field("Images from:", &entry.promoted_from);
    }
    if entry.restored.is_some() || !entry.cause.is_empty() {
        field("Reason:", &entry.title());
    }
    for (name, time) in [("Started:", entry.started_at), ("Ended:", entry.ended_at)] {
        if let Some(time) = time.to_jiff() {
            field(name, &time.strftime("%F %T UTC").to_string());
        }
    }
    if !entry.verdict.is_empty() {
        field(
            if entry.result.is_rehearsal() {
                "Verdict:"
            } else {
                "Error rate:"
            },
            &entry.verdict,
        );
    }
    field("Deployed by:", &entry.deployer());
    if let Some(DeploymentCommit {
        hash,
        subject,
        author,
        is_dirty,
        ..
    }) = &entry.commit
    {
        let changes = if *is_dirty {
            ", with uncommitted changes"
        } else {
            ""
        };
        field("Commit:", &format!("{hash}{changes}"));
        field("Author:", author);
        field("Subject:", subject);
    }
    if entry.is_abridged {
        return text + "\n\nIts changes and output are not stored.";
    }

    let mut section = |title: &str, body: &str| {
        let body = if body.is_empty() { "(none)" } else { body };
        text.push_str(&format!("\n\n{title}:\n  {}", body.replace('\n', "\n  ")));
    };
    section("Changes", &entry.changes.join("\n"));
    if !entry.error.is_empty() {
        section("Error", &entry.error);
    }
    for migration in &entry.migrations {
        section(
            &format!("Output of {}", migration.service),
            &migration.output,
        );
    }
    text
}
