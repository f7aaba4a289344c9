//! `info`, `version`, `events`, `doctor`, `system df`, `system dial-stdio`, `system prune`.

mod df;
mod dial_stdio;
mod info;
mod prune;
pub(crate) mod version;

use clap::{Args, Subcommand};
use futures_util::TryStreamExt;
use jiff::{Timestamp, tz::TimeZone};
use serde_json::{Value, json};
use shoal_api_types::{
    client::{Client, EventOptions, Filters},
    wire::{Event, LocalNodeState},
};
use shoal_project::text::{human, printable};

pub(crate) use self::{
    info::info,
    version::{docker_version_line, version},
};
use crate::{
    error::{CliError, Result},
    inspect,
    opts::{self, Filter, ObjectFormat},
    output,
    session::Session,
    time::{Clock, Range, display_zone},
};

#[derive(Debug, Subcommand)]
pub(crate) enum SystemCommand {
    /// Show disk usage
    Df(df::DfArgs),
    /// Connect standard input and output to the daemon, for a remote client
    DialStdio,
    /// Stream events from the daemon in real time
    Events(EventsArgs),
    /// Display system-wide information
    Info(ObjectFormat),
    /// Remove unused data
    Prune(prune::PruneArgs),
}

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Show the cluster events after the one with this cursor; 0 shows all stored events
    #[arg(long, value_name = "string", default_value = "")]
    after: String,
    /// Filter output based on conditions provided
    #[arg(short, long, value_name = "filter")]
    filter: Vec<Filter>,
    /// Format output using a custom template: 'json' or a Go template
    #[arg(long, value_name = "string", default_value = "")]
    format: String,
    /// Show all events created since timestamp
    #[arg(long, value_name = "string", default_value = "")]
    since: String,
    /// Stream events until this timestamp
    #[arg(long, value_name = "string", default_value = "")]
    until: String,
}

pub(crate) async fn run(session: &Session, command: SystemCommand) -> Result {
    match command {
        SystemCommand::Df(args) => df::run(session, &args).await,
        SystemCommand::DialStdio => dial_stdio::run(session.api.endpoint()).await,
        SystemCommand::Events(args) => events(session, &args).await,
        SystemCommand::Info(format) => info(session, &format).await,
        SystemCommand::Prune(args) => prune::run(session, &args).await,
    }
}

pub(crate) async fn events(session: &Session, args: &EventsArgs) -> Result {
    let template = match &*args.format {
        "" => None,
        "json" => Some(inspect::parse("{{json .}}")?),
        format => Some(inspect::parse(format)?),
    };
    let range = Range::parse(&Clock::system(), &args.since, &args.until, true)?;
    range.explain();

    let options = EventOptions {
        since: range.since(),
        until: range.until(),
        filters: with_node_ids(&session.api, opts::filters(&args.filter)).await,
        after: args.after.clone(),
    };
    let mut events = session.api.events(&options).await?;
    if let Some(template) = template {
        let mut events = events.untyped();
        while let Some(event) = events.try_next().await? {
            output::line(inspect::fill_with(&template, &event, event_fields(&event))?)?;
        }
    } else {
        if args.filter.is_empty() {
            let advice = "The swarm's own events are complete on a manager.";
            let what = "the container, image and volume events";
            crate::one_node::note(&session.api, what, advice).await;
        }
        while let Some(mut event) = events.try_next().await? {
            // The lines that Docker also has stay as they are.
            if event.kind == "task" || !args.after.is_empty() {
                let attributes = &mut event.actor.attributes;
                attributes.insert("cursor".to_owned(), event.cursor.clone());
            }
            output::line(event_line(&event, display_zone()))?;
        }
    }
    Ok(())
}

/// Adds the IDs of the nodes that the `node` filter names by hostname, because task events have only their node's ID.
async fn with_node_ids(api: &Client, mut filters: Filters) -> Filters {
    let mut wanted = filters.take("node");
    // A worker cannot list nodes, and has no task events.
    if !wanted.is_empty()
        && let Ok(mut nodes) = api.nodes(&Filters::default()).await
    {
        nodes.retain(|node| wanted.contains(&node.description.hostname));
        wanted.extend(nodes.into_iter().map(|node| node.id));
    }
    for node in wanted {
        filters.add("node", node);
    }
    filters
}

/// The fields of an event by their Go names, which templates use instead of the JSON keys.
fn event_fields(event: &Value) -> Value {
    let text = |key: &str| event[key].as_str().unwrap_or_default();
    json!({
        "Status": text("status"),
        "ID": text("id"),
        "From": text("from"),
        "Scope": text("scope"),
        "Cursor": text("cursor"),
        "Time": event["time"].as_i64().unwrap_or_default(),
        "TimeNano": event["timeNano"].as_i64().unwrap_or_default(),
        "Type": "",
        "Action": "",
        "Actor": {"ID": "", "Attributes": {}},
    })
}

/// `2026-01-02T15:04:05.000000000Z service create ID (name=web)`.
fn event_line(event: &Event, zone: TimeZone) -> String {
    let time = match (event.time_nano, event.time) {
        (0, 0) => None,
        (0, seconds) => human::unix(seconds),
        (nanos, _) => Timestamp::from_nanosecond(nanos.into()).ok(),
    };
    let time = time.map_or_else(String::new, |time| {
        human::with_offset(time, zone, "%Y-%m-%dT%H:%M:%S.%9f") + " "
    });
    let mut line = format!("{time}{} {} {}", event.kind, event.action, event.actor.id);
    let attributes = event.actor.attributes.iter();
    let attributes: Vec<String> = attributes
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    if !attributes.is_empty() {
        line.push_str(&format!(" ({})", attributes.join(", ")));
    }
    // Labels, exec commands and task errors can contain line breaks.
    printable::one_line(&line).into_owned()
}

/// `shoal doctor`: prints the differences between the node's desired state and its kernel state, and fails if there are any.
pub(crate) async fn doctor(session: &Session, format: &str) -> Result {
    let api = &session.api;
    if !format.is_empty() {
        let optional = json!({"Findings": [], "Warnings": []});
        return inspect::print_formatted(&api.doctor().raw().await?, format, optional);
    }
    let report = api.doctor().await?;
    report.warnings.iter().for_each(output::note);
    let findings = &report.findings;
    if findings.is_empty() {
        if api.info().await?.swarm.local_node_state == LocalNodeState::Locked {
            let text = "This manager is locked and is not participating in the cluster. Run: shoal swarm unlock";
            return Err(CliError::message(text));
        }
        return output::line("The kernel state matches the cluster state.");
    }
    for finding in findings {
        output::line(finding)?;
    }
    let differences = human::plural(findings.len() as u64, "difference");
    Err(CliError::message(format!("{differences} found")))
}

#[cfg(test)]
mod tests {
    use super::{
        info::info_fields,
        version::{client_version, version_fields, with_docker_names},
        *,
    };
    use crate::inspect;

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
        let shown = fill("{{.Swarm.NodeID}}|{{.ID}}", &info, info_fields("default"));
        assert_eq!(shown.as_deref(), Ok("|x"));
        assert!(fill("{{.Foo}}", &info, info_fields("default")).is_err());
        let versions =
            with_docker_names(json!({"Client": client_version("default"), "Server": null}));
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
    fn a_label_cannot_add_a_line_to_the_events() {
        let event = json!({"Type": "container", "Action": "start", "timeNano": 1_767_225_600_000_000_005_i64,
            "Actor": {"ID": "c1", "Attributes": {"a": "1\n2"}}});
        let line = event_line(&crate::json::typed(event), TimeZone::UTC);
        assert!(line.ends_with(r"container start c1 (a=1\n2)"), "{line}");
    }

    #[test]
    fn events_read_as_in_docker() {
        let event = json!({"Type": "service", "Action": "create", "timeNano": 1_767_225_600_000_000_005_i64,
            "Actor": {"ID": "s1", "Attributes": {"name": "web"}}});
        assert_eq!(
            event_line(&crate::json::typed(event), TimeZone::UTC),
            "2026-01-01T00:00:00.000000005Z service create s1 (name=web)"
        );
    }
}
