//! `info`, `version`, `events`, `doctor`, `system df`, `system prune`.

mod df;
mod info;
mod prune;
mod version;

use clap::{Args, Subcommand};
use jiff::{Timestamp, tz::TimeZone};
use serde_json::{Value, json};

pub(crate) use self::{
    info::info,
    version::{docker_version_line, version},
};
use crate::{
    api::Request,
    error::{CliError, Result},
    inspect,
    json::text,
    logs,
    opts::{Filter, Filters, ObjectFormat},
    output::{self, human},
    session::Session,
};

#[derive(Debug, Subcommand)]
pub(crate) enum SystemCommand {
    /// Show disk usage
    #[command(override_usage = "shoal system df [OPTIONS]")]
    Df(df::DfArgs),
    /// Get real time events from the server
    #[command(override_usage = "shoal system events [OPTIONS]")]
    Events(EventsArgs),
    /// Display system-wide information
    #[command(override_usage = "shoal system info [OPTIONS]")]
    Info(FormatArgs),
    /// Remove unused data
    #[command(override_usage = "shoal system prune [OPTIONS]")]
    Prune(prune::PruneArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FormatArgs {
    #[command(flatten)]
    format: ObjectFormat,
}

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Filter output based on conditions provided
    #[arg(short, long, value_name = "filter")]
    filter: Vec<Filter>,
    /// Format output using a custom template: 'json' or a Go template
    #[arg(
        long,
        value_name = "string",
        default_value = "",
        hide_default_value = true
    )]
    format: String,
    /// Show all events created since timestamp
    #[arg(
        long,
        value_name = "string",
        default_value = "",
        hide_default_value = true
    )]
    since: String,
    /// Stream events until this timestamp
    #[arg(
        long,
        value_name = "string",
        default_value = "",
        hide_default_value = true
    )]
    until: String,
}

pub(crate) async fn run(session: &Session, command: SystemCommand) -> Result {
    match command {
        SystemCommand::Df(args) => df::run(session, &args).await,
        SystemCommand::Events(args) => events(session, &args).await,
        SystemCommand::Info(args) => info(session, &args).await,
        SystemCommand::Prune(args) => prune::run(session, &args).await,
    }
}

pub(crate) async fn events(session: &Session, args: &EventsArgs) -> Result {
    let template = match &*args.format {
        "" => None,
        "json" => Some(inspect::parse("{{json .}}")?),
        format => Some(inspect::parse(format)?),
    };
    let now = Timestamp::now();
    let request = Request::get(&["events"])
        .query("since", logs::point_in_time(&args.since, now, "since")?)
        .query("until", logs::point_in_time(&args.until, now, "until")?)
        .filters(&Filters::new(&args.filter));
    let mut lines = session.api.lines(request).await?;
    while let Some(event) = lines.next().await? {
        output::line(match &template {
            Some(template) => inspect::fill_with(template, &event, event_fields(&event))?,
            None => event_line(&event, TimeZone::system()),
        })?;
    }
    Ok(())
}

/// What an event has for Docker's templates beside its JSON, where some names are written otherwise.
fn event_fields(event: &Value) -> Value {
    let text = |key: &str| event[key].as_str().unwrap_or_default();
    json!({
        "Status": text("status"),
        "ID": text("id"),
        "From": text("from"),
        "Scope": text("scope"),
        "Time": event["time"].as_i64().unwrap_or_default(),
        "TimeNano": event["timeNano"].as_i64().unwrap_or_default(),
        "Type": "",
        "Action": "",
        "Actor": {"ID": "", "Attributes": {}},
    })
}

/// `2026-01-02T15:04:05.000000000Z service create ID (name=web)`.
fn event_line(event: &Value, zone: TimeZone) -> String {
    let nanos = event["timeNano"].as_i64().unwrap_or(0);
    let time = if nanos == 0 {
        human::timestamp(&event["time"])
    } else {
        Timestamp::from_nanosecond(nanos.into()).ok()
    };
    let time = time.map_or_else(String::new, |time| {
        let zoned = time.to_zoned(zone);
        let offset = if zoned.offset().seconds() == 0 {
            "Z".to_owned()
        } else {
            zoned.strftime("%:z").to_string()
        };
        format!("{}{offset} ", zoned.strftime("%Y-%m-%dT%H:%M:%S.%9f"))
    });
    let mut line = format!(
        "{time}{} {} {}",
        text(event, "/Type"),
        text(event, "/Action"),
        text(event, "/Actor/ID")
    );
    let attributes: Vec<String> = event["Actor"]["Attributes"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or("")))
        .collect();
    if !attributes.is_empty() {
        line.push_str(&format!(" ({})", attributes.join(", ")));
    }
    line
}

fn no_json(error: serde_json::Error) -> CliError {
    CliError::message(format!("the daemon's answer is not JSON: {error}"))
}

/// `shoal doctor`: what differs between the state that is wanted on the node and the kernel's. Nothing is good news.
pub(crate) async fn doctor(session: &Session, args: &FormatArgs) -> Result {
    let answer = session.api.bytes(Request::get(&["doctor"])).await?;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    if !args.format.is_empty() {
        return match &*args.format {
            "json" => output::line(answer.trim()),
            format => {
                let report = serde_json::from_str(&answer).map_err(no_json)?;
                let fields = json!({"Findings": [], "Warnings": []});
                output::line(inspect::fill_with(
                    &inspect::parse(format)?,
                    &report,
                    fields,
                )?)
            }
        };
    }
    let report: Value = serde_json::from_str(&answer).map_err(no_json)?;
    output::warnings(&report);
    let findings = report["Findings"].as_array().map_or(&[][..], Vec::as_slice);
    if findings.is_empty() {
        let info = session.api.json(Request::get(&["info"])).await?;
        if info["Swarm"]["LocalNodeState"] == "locked" {
            let text =
                "This manager is locked and takes no part in its cluster: shoal swarm unlock";
            return Err(CliError::message(text));
        }
        return output::line("The kernel is as the cluster wants it.");
    }
    for finding in findings {
        output::line(finding.as_str().unwrap_or_default())?;
    }
    let plural = if findings.len() == 1 { "" } else { "s" };
    Err(CliError::message(format!(
        "{} difference{plural} found",
        findings.len()
    )))
}

#[cfg(test)]
mod tests {
    use super::{
        info::info_fields,
        version::{client_version, version_fields, with_docker_names},
        *,
    };

    #[test]
    fn templates_know_docker_s_fields_and_no_others() {
        let fill = |format: &str, value: &Value, fields| {
            let filled = inspect::fill_with(&inspect::parse(format).unwrap(), value, fields);
            filled.map_err(|error| error.to_string())
        };
        let event = json!({"Type": "container", "Action": "die", "status": "die", "id": "c1", "from": "a:1", "scope": "local",
            "time": 5, "timeNano": 5_000_000_001_i64, "Actor": {"ID": "c1", "Attributes": {"name": "web"}}});
        let fields = event_fields(&event);
        let format = "{{.Status}} {{.ID}} {{.From}} {{.Scope}} {{.Time}} {{.TimeNano}} {{.Actor.Attributes.name}}";
        let shown = fill(format, &event, fields.clone());
        assert_eq!(shown.as_deref(), Ok("die c1 a:1 local 5 5000000001 web"));
        assert!(fill("{{.Sttaus}}", &event, fields).is_err());
        let info = json!({"ID": "x", "Swarm": {"LocalNodeState": "inactive"}});
        let shown = fill("{{.Swarm.NodeID}}|{{.ID}}", &info, info_fields());
        assert_eq!(shown.as_deref(), Ok("|x"));
        assert!(fill("{{.Foo}}", &info, info_fields()).is_err());
        let versions = with_docker_names(json!({"Client": client_version(), "Server": null}));
        assert!(
            fill(
                "{{.Client.GoVersion}}{{.Client.APIVersion}}",
                &versions,
                version_fields()
            )
            .is_ok()
        );
        assert!(fill("{{.Client.Foo}}", &versions, version_fields()).is_err());
    }

    #[test]
    fn events_read_as_in_docker() {
        let event = json!({"Type": "service", "Action": "create", "timeNano": 1_767_225_600_000_000_005_i64,
            "Actor": {"ID": "s1", "Attributes": {"name": "web"}}});
        assert_eq!(
            event_line(&event, TimeZone::UTC),
            "2026-01-01T00:00:00.000000005Z service create s1 (name=web)"
        );
    }
}
