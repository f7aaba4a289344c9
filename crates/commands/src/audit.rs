//! `shoal audit`: merges the audit logs of the managers.

use clap::Args;
use futures_util::future::join_all;
use shoal_api_types::wire::AuditEntry;
use shoal_project::text::{human, printable};

use crate::{
    error::{CliError, Result},
    opts::{self, Filter, TableFormat},
    output::{self, Columns, Row, table},
    session::Session,
    time::{Clock, Range, display_zone},
};

#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Filter the output by token or by the start of an object's name (token=NAME, object=PREFIX)
    #[arg(short, long, value_name = "filter")]
    filter: Vec<Filter>,
    #[command(flatten)]
    format: TableFormat,
    /// Show entries since a timestamp (e.g. "2026-01-02T13:23:37Z") or a duration ago (e.g. "42m")
    #[arg(long, value_name = "string", default_value = "")]
    since: String,
    /// Number of entries to show from the end of the log, at most 10000 (default: 100, or 10000 with --since)
    #[arg(short = 'n', long, value_name = "int", value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_TAIL)))]
    tail: Option<u16>,
    /// Show entries before a timestamp or a duration ago
    #[arg(long, value_name = "string", default_value = "")]
    until: String,
    /// Show only this node's log; it may be a former manager
    #[arg(value_name = "NODE")]
    node: Option<String>,
}

const DEFAULT_TAIL: u16 = 100;
/// The most entries that a manager returns.
const MAX_TAIL: u16 = 10_000;

const COLUMNS: Columns = Columns {
    kind: "*formatter.auditContext",
    titles: &[
        ("Time", "TIME"),
        ("Caller", "CALLER"),
        ("Address", "ADDRESS"),
        ("Node", "NODE"),
        ("Action", "ACTION"),
        ("Object", "OBJECT"),
        ("Outcome", "OUTCOME"),
        ("Status", "STATUS"),
    ],
    table: "{{.Time}}\t{{.Caller}}\t{{.Action}}\t{{.Object}}\t{{.Outcome}}",
};

pub(crate) async fn run(session: &Session, args: AuditArgs) -> Result {
    let range = Range::parse(&Clock::system(), &args.since, &args.until, false)?;
    range.explain();

    let (api, since, until) = (&session.api, range.since(), range.until());
    let filters = opts::filters(&args.filter);
    let default = if args.since.is_empty() {
        DEFAULT_TAIL
    } else {
        MAX_TAIL
    };
    let tail = args.tail.unwrap_or(default);
    let read = |node: &str| {
        // One more entry shows whether there are older ones.
        let call = api.audit(node, MAX_TAIL.min(tail + 1)).filters(&filters);
        call.query("since", &since)
            .query("until", &until)
            .into_future()
    };
    let (mut entries, mut missing) = (Vec::new(), Vec::new());
    if let Some(node) = &args.node {
        entries = read(node).await?;
    } else {
        let mut managers = api.nodes(&opts::filters(&[])).await?;
        managers.retain(|node| node.manager_status.is_some());
        let logs = join_all(managers.iter().map(|node| read(&node.id))).await;
        for (node, log) in managers.iter().zip(logs) {
            match log {
                Ok(log) => entries.extend(log),
                // Every manager refuses such a request.
                Err(error) if matches!(error.status(), Some(400 | 401 | 403)) => {
                    return Err(error.into());
                }
                Err(error) if error.status() == Some(404) => {
                    missing.push(format!(
                        "{}: its release has no audit log",
                        node.description.hostname
                    ));
                }
                Err(error) => missing.push(format!("{}: {error}", node.description.hostname)),
            }
        }
    }
    entries.sort_by_key(|entry| entry.time);
    let older = entries.len().saturating_sub(tail.into());
    let rows: Vec<Row> = entries.iter().skip(older).map(row).collect();
    table::print(&args.format, false, &COLUMNS, &rows)?;
    if entries.len() >= MAX_TAIL.into() && tail == MAX_TAIL {
        output::note(format!(
            "Only the newest {tail} entries. For older ones, add --until with the first entry's time"
        ));
    } else if older > 0 && args.tail.is_none() {
        output::note(format!(
            "Only the newest {tail} entries. For more, use --since or --tail"
        ));
    }
    if missing.is_empty() {
        return Ok(());
    }
    for problem in &missing {
        output::note(printable::one_line(problem));
    }
    Err(CliError::message(
        "failed to read the audit log of every manager: the list is incomplete",
    ))
}

fn row(entry: &AuditEntry) -> Row {
    let caller = match entry.uid {
        _ if shoal_types::object::team::is_address(&entry.token) => entry.token.clone(),
        _ if !entry.token.is_empty() => format!("token {}", entry.token),
        Some(uid) => format!("uid {uid}"),
        None => entry.address.clone(),
    };
    let outcome = match entry.status {
        0 => "unknown",
        401 | 403 => "denied",
        400.. => "failed",
        _ => "ok",
    };
    let show = |time| human::with_offset(time, display_zone(), "%Y-%m-%dT%H:%M:%S");
    Row::default()
        .with("Time", entry.time.to_jiff().map(show).unwrap_or_default())
        .with("Caller", caller)
        .with("Address", &entry.address)
        .with("Node", &entry.node)
        .with("Action", &entry.action)
        .with("Object", printable::one_line(&entry.object))
        .with("Outcome", outcome)
        .with("Status", entry.status)
}
