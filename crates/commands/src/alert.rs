//! `shoal alert`: webhooks that are notified of the cluster's problems.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use shoal_api_types::{
    client::{Client, Filters},
    wire::{Alert, AlertSpec},
};
use shoal_project::text::{human, printable};
use shoal_types::{object::Sensitive, spec::STACK_LABEL};

use crate::{
    error::{CliError, Result},
    input_files,
    opts::{GoDuration, TableFormat},
    output::{self, Columns, Row, table},
    session::Session,
};

#[derive(Debug, Subcommand)]
pub(crate) enum AlertCommand {
    /// Send the cluster's problems to a webhook
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// List alerts
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        format: TableFormat,
        /// Only display names
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove one or more alerts
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(value_name = "ALERT", required = true)]
        alerts: Vec<String>,
    },
    /// Send a test message from the leader
    Test {
        #[arg(value_name = "ALERT")]
        alert: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Also announce the result of each deployment
    #[arg(long)]
    deployments: bool,
    /// Format of the messages: "json", "slack", "discord", "teams", "text" or "alertmanager" (default "json")
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Add a request header ("NAME: VALUE"), or one for each line of a file ("@FILE", or "@-" for standard input)
    #[arg(long, value_name = "list")]
    header: Vec<String>,
    /// Send no problems, and request the URL periodically while the cluster has a leader
    #[arg(long)]
    heartbeat: bool,
    /// Time between heartbeats, or between repeated messages to Alertmanager (default 1m)
    #[arg(long, value_name = "duration")]
    interval: Option<GoDuration>,
    /// Send only the problems of this stack
    #[arg(long, value_name = "string")]
    stack: Option<String>,
    #[arg(value_name = "NAME")]
    name: String,
    /// "-" reads the URL from standard input
    #[arg(value_name = "URL")]
    url: String,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.alertContext",
    titles: &[
        ("Name", "NAME"),
        ("Format", "FORMAT"),
        ("Receiver", "RECEIVER"),
        ("Stack", "STACK"),
        ("Deployments", "DEPLOYMENTS"),
        ("Firing", "FIRING"),
        ("Status", "STATUS"),
        ("Error", "ERROR"),
    ],
    table: "{{.Name}}\t{{.Format}}\t{{.Receiver}}\t{{.Stack}}\t{{.Firing}}\t{{.Status}}",
};

pub(crate) async fn run(session: &Session, command: AlertCommand) -> Result {
    let api = &session.api;
    match command {
        AlertCommand::Add(args) => add(api, args).await,
        AlertCommand::Ls { format, quiet } => list(api, &format, quiet).await,
        AlertCommand::Rm { alerts } => {
            let mut errors = Vec::new();
            for name in alerts {
                match api.remove_alert(&name).await {
                    Ok(()) => output::line(name)?,
                    Err(error) => errors.push(error.into()),
                }
            }
            CliError::all(errors)
        }
        AlertCommand::Test { alert } => {
            api.test_alert(&alert).await?;
            output::line("The receiver accepted the test message.")
        }
    }
}

async fn add(api: &Client, args: AddArgs) -> Result {
    let format = match (args.format, args.heartbeat) {
        (Some(_), true) => {
            return Err(CliError::message(
                "--heartbeat and --format cannot be combined: add one alert for each URL",
            ));
        }
        (None, true) => "heartbeat".to_owned(),
        (format, false) => format.unwrap_or_default(),
    };
    let url = match args.url.as_str() {
        "-" => input_files::read("-")?.trim().to_owned(),
        url => url.to_owned(),
    };
    let spec = AlertSpec {
        name: args.name,
        url: Sensitive(url),
        format,
        stack: args.stack.unwrap_or_default(),
        interval: args.interval.unwrap_or_default().0,
        headers: headers(&args.header)?,
        deployments: args.deployments,
    };

    api.create_alert(&spec).await?;
    if !spec.stack.is_empty() {
        warn_of_missing_stack(api, &spec.stack).await;
    }
    output::line(spec.name)
}

/// Parses the values of `--header`. No error quotes a header, because it may be a credential.
fn headers(flags: &[String]) -> Result<BTreeMap<String, Sensitive>> {
    let invalid = |problem: &str| CliError::message(format!("invalid --header: {problem}"));
    let mut headers = BTreeMap::new();
    for flag in flags {
        let text = match flag.strip_prefix('@') {
            Some(path) => input_files::read(path)?,
            None => flag.clone(),
        };

        if text.trim().is_empty() {
            return Err(invalid("the value or its file is empty"));
        }
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let parts = line.split_once(':');
            let (name, value) = parts.ok_or_else(|| invalid("expected \"NAME: VALUE\""))?;
            let value = Sensitive(value.trim().to_owned());
            if headers.insert(name.to_owned(), value).is_some() {
                return Err(invalid("give each header only once"));
            }
        }
    }
    Ok(headers)
}

/// A missing stack is not an error, because an alert may be added before the first deployment.
async fn warn_of_missing_stack(api: &Client, stack: &str) {
    let filters = Filters::default().with("label", format!("{STACK_LABEL}={stack}"));
    let services = api.services(&filters, false).await;
    if services.is_ok_and(|services| services.is_empty()) {
        output::note(format!(
            "WARNING: stack {stack} does not exist. Check its name with: shoal stack ls"
        ));
    }
}

async fn list(api: &Client, format: &str, quiet: bool) -> Result {
    let mut alerts = api.alerts().await?;
    alerts.sort_by(|a, b| human::natural(&a.name, &b.name));
    let rows: Vec<Row> = alerts.iter().map(row).collect();
    table::print(format, quiet, &COLUMNS, &rows)?;
    for Alert { name, error, .. } in &alerts {
        if !quiet && format.is_empty() && !error.is_empty() {
            output::line(format!("\nERROR of {name}: {}", printable::one_line(error)))?;
        }
    }
    Ok(())
}

fn row(alert: &Alert) -> Row {
    let status = match (alert.failing_since, alert.pending) {
        (Some(_), _) => "failing",
        (None, 1..) => "sending",
        (None, 0) => "ok",
    };
    Row::default()
        .with("Name", &alert.name)
        .with("Format", &alert.format)
        .with("Receiver", &alert.receiver)
        .with("Stack", &alert.stack)
        .with_value("Deployments", alert.deployments)
        .with("Firing", alert.firing)
        .with("Status", status)
        .with("Error", &alert.error)
}
