//! `shoal stats --history`: the recorded usage of a container or a service.

use jiff::tz::TimeZone;
use shoal_api_types::{client::Client, wire::UsagePoint};
use shoal_project::text::human;
use shoal_types::wire::Period;

use super::services::service_id;
use crate::{
    container::find,
    error::{CliError, Result},
    output::{self, Columns, Row, table},
    time::display_zone,
};

const COLUMNS: Columns = Columns {
    kind: "*container.historyContext",
    titles: &[
        ("Time", "TIME"),
        ("Containers", "CONTAINERS"),
        ("CPUPerc", "CPU %"),
        ("Throttled", "THROTTLED"),
        ("MemUsage", "MEM USAGE"),
        ("NetIO", "NET I/O PER SECOND"),
    ],
    table: "{{.Time}}\t{{.Containers}}\t{{.CPUPerc}}\t{{.Throttled}}\t{{.MemUsage}}\t{{.NetIO}}",
};

pub(super) async fn run(api: &Client, names: &[String], period: Period, format: &str) -> Result {
    let [name] = names else {
        return Err(CliError::message(
            "--history needs exactly one container, task or service",
        ));
    };
    let history = if let Some(id) = service_id(api, name).await {
        api.service_history(&id, period).await?
    } else {
        let container = find::inspect(api, name).await?;
        api.container_history(&container.id, period).await?
    };
    let zone = display_zone();
    let rows: Vec<Row> = history
        .points
        .iter()
        .map(|point| row(point, &zone))
        .collect();
    table::print(format, false, &COLUMNS, &rows)?;
    if rows.is_empty() {
        let step = match period {
            Period::Hour => "10 seconds",
            Period::Day => "5 minutes",
        };
        output::note(format!(
            "{name} has no history for this period; a row is added every {step} while it runs"
        ));
    }
    if !history.missing_nodes.is_empty() {
        let nodes = history.missing_nodes.join(", ");
        output::note(format!(
            "WARNING: the tasks on {nodes} are missing, because no history arrived from there"
        ));
    }
    Ok(())
}

fn row(point: &UsagePoint, zone: &TimeZone) -> Row {
    let usage = point.usage;
    let time = point
        .time
        .to_jiff()
        .unwrap_or_default()
        .to_zoned(zone.clone());
    let network =
        [usage.received_per_second, usage.sent_per_second].map(|bytes| human::size(bytes, 3));
    Row::default()
        .with("Time", time.strftime("%F %T"))
        .with("Containers", point.containers)
        .with("CPUPerc", format!("{:.1}%", usage.cpus * 100.0))
        .with("Throttled", format!("{:.0}%", usage.throttled * 100.0))
        .with("MemUsage", human::binary_size(usage.memory_bytes))
        .with("NetIO", network.join(" / "))
}
