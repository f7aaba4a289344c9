//! `shoal project ls`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::{
    client::Filters,
    wire::{Route, RouteState, Service, Task},
};
use shoal_project::{
    model::{
        history::History,
        stack::{NAMESPACE, Stack},
    },
    run::{ready, retry::concurrently},
    text::human,
};
use shoal_types::object::{PROJECT_BACKUP, project::Activity};

use crate::{
    error::Result,
    opts::TableFormat,
    output::{self, Columns, Row, table},
    session::Session,
};

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    #[command(flatten)]
    format: TableFormat,
    /// Only display names
    #[arg(short, long)]
    quiet: bool,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.projectContext",
    titles: &[
        ("Name", "NAME"),
        ("State", "STATE"),
        ("URL", "URL"),
        ("Release", "RELEASE"),
        ("LastBackup", "LAST BACKUP"),
    ],
    table: "{{.Name}}\t{{.State}}\t{{.URL}}\t{{.Release}}\t{{.LastBackup}}",
};

pub(super) async fn run(session: &Session, args: &ListArgs) -> Result {
    let (api, all) = (&session.api, &Filters::default());
    let services = api.services(all, true).await?;
    let mut projects = BTreeMap::<&str, Vec<&Service>>::new();
    for service in &services {
        if let Some(name) = service.spec.labels.get(NAMESPACE) {
            projects.entry(name).or_default().push(service);
        }
    }
    if args.quiet {
        return projects.keys().try_for_each(output::line);
    }

    let histories = projects
        .keys()
        .map(async |name| History::read(&session.for_stack(name).api, &Stack(name)).await);
    // A token for one stack may not list backups, and each refusal would enter the audit log.
    let backups = async {
        api.whoami()
            .await
            .ok()
            .filter(|caller| caller.stack.is_empty())?;
        api.backup_overview().await.ok()
    };
    let (histories, tasks, routes, backups) = tokio::join!(
        concurrently(histories),
        api.tasks(all),
        api.routes(all),
        backups
    );
    let (tasks, routes) = match routes {
        Err(error) if error.is_not_found() => (tasks?, Vec::new()),
        routes => (tasks?, routes?),
    };

    let mut rows = Vec::new();
    for ((name, own), history) in projects.iter().zip(histories) {
        let history = history?;
        let routes: Vec<_> = routes.iter().filter(|route| route.stack == *name).collect();
        let state = match history.activity.clone() {
            Activity::Idle => health(own, &tasks, &routes),
            activity => activity.as_str(),
        };
        let backup = backups.as_ref().map(|overview| {
            let own = overview
                .projects
                .iter()
                .find(|own| own.name.trim_start_matches(PROJECT_BACKUP) == *name);
            own.and_then(|own| own.last_at).map_or_else(
                || "never".to_owned(),
                |at| human::ago(at.to_jiff(), Timestamp::now()),
            )
        });

        let row = Row::default()
            .with("Name", name)
            .with("State", state)
            .with("URL", url(own, &routes));
        rows.push(
            row.with("Release", release(&history))
                .with("LastBackup", backup.as_deref().unwrap_or("unknown")),
        );
    }
    table::print(&args.format, false, &COLUMNS, &rows)
}

/// Describes a project on which no operation runs.
fn health(services: &[&Service], tasks: &[Task], routes: &[&Route]) -> &'static str {
    let lasting = || {
        services
            .iter()
            .filter(|own| own.job_status.is_none() && !own.asleep)
    };
    let lacks_tasks = lasting().any(|service| {
        let own: Vec<_> = tasks
            .iter()
            .filter(|task| task.service_id == service.id)
            .collect();
        ready::obstacle(service, &own).is_some()
    });
    let is_faulty = lacks_tasks
        || routes
            .iter()
            .any(|route| route.state == RouteState::Waiting);
    let has_tasks = lasting()
        .flat_map(|own| &own.service_status)
        .any(|status| status.running_tasks > 0);

    match (is_faulty, has_tasks) {
        (true, true) => "degraded",
        (true, false) => "down",
        _ if routes.iter().any(|route| route.maintenance) => "maintenance",
        (false, true) => "running",
        (false, false) => "idle",
    }
}

/// Returns the first URL that is not a redirect, or else the published ports.
fn url(services: &[&Service], routes: &[&Route]) -> String {
    match routes
        .iter()
        .min_by_key(|route| (route.port == 0, route.url.len()))
    {
        Some(first) if routes.len() > 1 => format!("{} (+{})", first.url, routes.len() - 1),
        Some(only) => only.url.clone(),
        None => {
            let ports = services.iter().flat_map(|own| &own.endpoint.ports);
            let ports: BTreeSet<_> = ports
                .map(|port| format!(":{}", port.published_port))
                .collect();
            Vec::from_iter(ports).join(", ")
        }
    }
}

fn release(history: &History) -> String {
    match (history.records.last(), &history.commit) {
        (None, _) => String::new(),
        (Some(record), None) => record.number.to_string(),
        (Some(record), Some(commit)) => format!("{} ({:.7})", record.number, commit.hash),
    }
}
