//! `shoal project usage`.

use clap::Args;
use shoal_api_types::wire::{ProjectUsage, UsageGap, UsageReport};
use shoal_project::text::human;

use super::requests::local;
use crate::{
    error::{CliError, Result},
    output::{self, Columns, Row, table},
    session::Session,
    time::{Clock, Range},
};

#[derive(Debug, Args)]
pub(super) struct UsageArgs {
    /// No flag has selected a project.
    #[arg(skip)]
    pub(super) is_of_all: bool,
    /// Format output: 'csv', 'json', 'table', 'table TEMPLATE' or a Go template
    #[arg(long, value_name = "string", default_value = "")]
    format: String,
    /// Count from a date ("2013-01-01"), a timestamp or a duration ago (default: 30 days)
    #[arg(long, value_name = "string", default_value = "")]
    since: String,
    /// Count up to a date, a timestamp or a duration ago
    #[arg(long, value_name = "string", default_value = "")]
    until: String,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.usageContext",
    titles: &[
        ("Name", "PROJECT"),
        ("Measured", "MEASURED"),
        ("CPU", "CPU TIME"),
        ("Memory", "AVG MEMORY"),
        ("Disk", "AVG DISK"),
        ("Backup", "AVG BACKUP"),
        ("Traffic", "TRAFFIC IN / OUT"),
        ("Since", "SINCE"),
        ("Until", "UNTIL"),
        ("Hours", "HOURS"),
        ("CPUSeconds", "CPU SECONDS"),
        ("MemoryGiBHours", "MEMORY GIB HOURS"),
        ("DiskGiBHours", "DISK GIB HOURS"),
        ("BackupGiBHours", "BACKUP GIB HOURS"),
        ("ReceivedBytes", "RECEIVED BYTES"),
        ("SentBytes", "SENT BYTES"),
        ("Requests", "REQUESTS"),
        ("Gaps", "GAPS"),
    ],
    table: "{{.Name}}\t{{.Measured}}\t{{.CPU}}\t{{.Memory}}\t{{.Disk}}\t{{.Backup}}\t{{.Traffic}}\t{{.Requests}}",
};

const CSV_HEADER: &str = "Name,Since,Until,Hours,CPUSeconds,MemoryGiBHours,DiskGiBHours,\
                          BackupGiBHours,ReceivedBytes,SentBytes,Requests,Gaps";

pub(super) async fn run(session: &Session, project: &str, args: &UsageArgs) -> Result {
    let range = Range::parse(&Clock::system(), &args.since, &args.until, false)?;
    range.explain();
    let stack = if args.is_of_all { "" } else { project };
    let call = session
        .api
        .stack_usage(stack, &range.since(), &range.until());
    let report = call.await?;

    if args.format.is_empty() {
        let (since, until) = (
            local(report.since, "%F %R"),
            local(report.until, "%F %R %Z"),
        );
        output::line(format!("From {since} to {until}\n"))?;
    }
    if args.format == "csv" {
        output::line(CSV_HEADER)?;
        for own in &report.projects {
            output::line(csv(&report, own))?;
        }
    } else {
        let rows: Vec<Row> = report
            .projects
            .iter()
            .map(|own| row(&report, own))
            .collect();
        table::print_whole(&args.format, false, true, &COLUMNS, &rows)?;
    }

    for gap in &report.gaps {
        output::note(describe(gap));
    }
    if report.cut_at.0.is_some() {
        let time = local(report.cut_at, "%F %R");
        output::note(format!(
            "WARNING: a node's usage before {time} was deleted to save space"
        ));
    }
    if report.missing.is_empty() {
        return Ok(());
    }
    Err(CliError::message(format!(
        "the newest usage of these nodes is not included:\n  {}\nRun the command again when they are back, or after you have removed them.",
        report.missing.join("\n  ")
    )))
}

fn describe(gap: &UsageGap) -> String {
    let projects = match gap.projects.len() {
        0 => "its projects".to_owned(),
        1..=5 => gap.projects.join(", "),
        count => format!("{count} projects"),
    };
    let from = local(gap.from, "%F %R");
    let period = match local(gap.to, "%F %R").as_str() {
        "" => format!("after {from}"),
        to => format!("from {from} to {to}"),
    };
    format!(
        "Gap: node {} has not measured {projects} {period}",
        gap.node
    )
}

fn gaps(report: &UsageReport, own: &ProjectUsage) -> usize {
    let affects = |gap: &&UsageGap| gap.projects.is_empty() || gap.projects.contains(&own.name);
    report.gaps.iter().filter(affects).count()
}

fn csv(report: &UsageReport, own: &ProjectUsage) -> String {
    // A stack's name is a label, and a spreadsheet would run one that starts like a formula.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let name = if own.name.starts_with(char::is_alphanumeric) && own.name.chars().all(is_plain) {
        own.name.clone()
    } else {
        format!("\"'{}\"", own.name.replace('"', "\"\""))
    };
    format!(
        "{name},{},{},{:.3},{:.3},{:.6},{:.6},{:.6},{},{},{},{}",
        report.since,
        report.until,
        own.hours,
        own.cpu_seconds,
        own.memory_gib_hours,
        own.disk_gib_hours,
        own.backup_gib_hours,
        own.received_bytes,
        own.sent_bytes,
        own.requests,
        gaps(report, own)
    )
}

fn duration(seconds: f64) -> String {
    match seconds {
        ..100.0 => format!("{seconds:.1}s"),
        ..6000.0 => format!("{:.1}min", seconds / 60.0),
        _ => format!("{:.1}h", seconds / 3600.0),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "whole bytes are enough")]
fn row(report: &UsageReport, own: &ProjectUsage) -> Row {
    let average = |gib_hours: f64| {
        let gib = gib_hours / own.hours.max(1.0 / 3600.0);
        human::binary_size((gib * f64::from(1 << 30)) as i64)
    };
    let (received, sent) = (own.received_bytes, own.sent_bytes);
    Row::default()
        .with("Name", &own.name)
        .with("Measured", duration(own.hours * 3600.0))
        .with("CPU", duration(own.cpu_seconds))
        .with("Memory", average(own.memory_gib_hours))
        .with("Disk", average(own.disk_gib_hours))
        .with("Backup", average(own.backup_gib_hours))
        .with(
            "Traffic",
            format!("{} / {}", human::size(received, 3), human::size(sent, 3)),
        )
        .with("Since", report.since)
        .with("Until", report.until)
        .with_value("Hours", own.hours)
        .with_value("CPUSeconds", own.cpu_seconds)
        .with_value("MemoryGiBHours", own.memory_gib_hours)
        .with_value("DiskGiBHours", own.disk_gib_hours)
        .with_value("BackupGiBHours", own.backup_gib_hours)
        .with_value("ReceivedBytes", received)
        .with_value("SentBytes", sent)
        .with_value("Requests", own.requests)
        .with_value("Gaps", gaps(report, own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_text_in_a_spreadsheet() {
        for (name, cell) in [
            ("shop-1", "shop-1,"),
            ("=1+\"a\",2", "\"'=1+\"\"a\"\",2\","),
        ] {
            let own = ProjectUsage {
                name: name.to_owned(),
                ..ProjectUsage::default()
            };
            let line = csv(&UsageReport::default(), &own);
            let rest = line.strip_prefix(cell).expect(&line);
            assert_eq!(rest.split(',').count() + 1, CSV_HEADER.split(',').count());
        }
    }
}
