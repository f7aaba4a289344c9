//! `shoal stats`: the live resource usage of containers, or of all tasks of services.

mod history;
mod services;

use std::time::Duration;

use clap::Args;
use futures_util::{TryStreamExt, future::join_all};
use shoal_api_types::{
    client::Client,
    wire::{MemoryStats, Stats},
};
use shoal_project::text::human;
use shoal_types::wire::Period;
use tokio::{sync::mpsc, time};
use tokio_util::task::AbortOnDropHandle;

use self::services::{RunningTask, Services};
use super::find;
use crate::{
    error::{CliError, Result},
    opts::TableFormat,
    output::{self, Columns, Row, table},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct StatsArgs {
    /// Show all containers (default shows just running); with --format, all tasks of a service
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    format: TableFormat,
    /// Print the recorded usage of one container or service over the last "hour" or "day"
    #[arg(long, value_name = "period", value_parser = ["hour", "day"], hide_possible_values = true)]
    history: Option<String>,
    /// Print the statistics once and exit
    #[arg(long)]
    no_stream: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    #[arg(value_name = "CONTAINER")]
    containers: Vec<String>,
}

const COLUMNS: Columns = Columns {
    kind: "*container.statsContext",
    titles: &[
        ("Container", "CONTAINER"),
        ("Name", "NAME"),
        ("ID", "CONTAINER ID"),
        ("CPUPerc", "CPU %"),
        ("MemUsage", "MEM USAGE / LIMIT"),
        ("MemPerc", "MEM %"),
        ("NetIO", "NET I/O"),
        ("BlockIO", "BLOCK I/O"),
        ("PIDs", "PIDS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.CPUPerc}}\t{{.MemUsage}}\t{{.MemPerc}}\t{{.NetIO}}\t{{.BlockIO}}\t{{.PIDs}}",
};

const TASK_COLUMNS: Columns = Columns {
    kind: COLUMNS.kind,
    titles: &[
        ("Container", "CONTAINER"),
        ("Name", "NAME"),
        ("Node", "NODE"),
        ("ID", "CONTAINER ID"),
        ("CPUPerc", "CPU %"),
        ("Throttled", "THROTTLED"),
        ("MemUsage", "MEM USAGE / LIMIT"),
        ("MemPerc", "MEM %"),
        ("NetIO", "NET I/O"),
        ("BlockIO", "BLOCK I/O"),
        ("PIDs", "PIDS"),
    ],
    table: "{{.Name}}\t{{.Node}}\t{{.CPUPerc}}\t{{.Throttled}}\t{{.MemUsage}}\t{{.NetIO}}\t{{.PIDs}}",
};

/// The interval at which the table is printed and the list of containers is updated.
const TICK: Duration = Duration::from_millis(500);

/// After this time without a sample, a container is shown without numbers.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn stats(session: &Session, args: &StatsArgs) -> Result {
    let api = &session.api;
    if let Some(period) = &args.history {
        let period = if period == "day" {
            Period::Day
        } else {
            Period::Hour
        };
        return history::run(api, &args.containers, period, &args.format).await;
    }
    let format = session.config.format(&args.format, false, "statsFormat");
    // Scripts that pass a format expect one row per argument.
    let mut services = None;
    if format.is_empty() || args.all {
        services = Services::find(api, &args.containers).await;
    }
    let is_listed = services.is_some() || args.containers.is_empty();
    let page = |usage: &[Usage], tasks: Option<&[RunningTask]>| {
        let (truncate, width) = (!args.no_trunc, output::columns().filter(|_| !args.no_trunc));
        let Some(tasks) = tasks else {
            let rows: Vec<Row> = usage.iter().map(|usage| usage.row(truncate)).collect();
            return table::fitted(&format, false, &COLUMNS, &rows, width);
        };
        let rows: Vec<Row> = tasks
            .iter()
            .map(|task| task_row(task, usage, truncate))
            .collect();
        table::fitted(&format, false, &TASK_COLUMNS, &rows, width)
    };
    if args.containers.is_empty() {
        let advice = "For all nodes, name a service, or see: shoal top";
        crate::one_node::note(api, "the containers", advice).await;
    } else if !is_listed && !format.is_empty() {
        let note = |name| find::note_other_tasks(api, name, "stats --all");
        join_all(args.containers.iter().map(String::as_str).map(note)).await;
    }
    let (mut names, mut tasks) = (args.containers.clone(), None);
    if is_listed {
        (names, tasks) = list(api, services.as_mut(), args.all).await?;
    }
    if args.no_stream {
        let fetch = |name| find::or_task(api, name, |container| api.container_stats(container));
        let answers = join_all(names.iter().map(String::as_str).map(fetch)).await;
        let (mut usage, mut errors) = (Vec::new(), Vec::new());
        for (name, answer) in names.into_iter().zip(answers) {
            match answer {
                Ok(latest) => usage.push(Usage::new(name, Some(latest))),
                // The container may have been removed since it was listed.
                Err(_) if is_listed => {}
                Err(error) => errors.push(error),
            }
        }
        CliError::all(errors)?;
        return if usage.is_empty() && tasks.is_none() {
            Ok(())
        } else {
            output::write(page(&usage, tasks.as_deref())?)
        };
    }

    let (sender, mut receiver) = mpsc::channel(16);
    let mut watched: Vec<Watched> = Vec::new();
    let watch = |watched: &mut Vec<Watched>, names: Vec<String>| {
        for name in names {
            if !watched.iter().any(|known| known.usage.name == name) {
                watched.push(Watched::begin(api, name, &sender));
            }
        }
    };
    watch(&mut watched, names);
    let mut ticks = time::interval(TICK);
    ticks.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
    let begin = time::Instant::now();
    loop {
        // Both branches are cancel-safe.
        tokio::select! {
            Some((name, latest)) = receiver.recv() => {
                let known = watched.iter_mut().find(|known| known.usage.name == name);
                match (known, latest) {
                    (Some(known), Ok(latest)) => known.usage.set(latest),
                    (Some(_), Err(error)) if !is_listed => return Err(error),
                    _ => {}
                }
                continue;
            }
            _ = ticks.tick() => {}
        }
        let is_first = watched.iter().any(|known| !known.usage.has_reported);
        if is_first && begin.elapsed() < SAMPLE_TIMEOUT {
            continue;
        }
        if is_listed {
            let ids;
            (ids, tasks) = list(api, services.as_mut(), args.all).await?;
            watched.retain(|known| ids.contains(&known.usage.name));
            watch(&mut watched, ids);
        }
        let usage: Vec<Usage> = watched.iter().map(|known| known.usage.clone()).collect();
        show(&page(&usage, tasks.as_deref())?)?;
    }
}

/// Prints the table. On a terminal, it replaces the previous one.
fn show(page: &str) -> Result {
    if !output::is_terminal() {
        return output::write(page);
    }
    let mut frame = "\x1b[H".to_owned();
    for line in page.lines() {
        frame.push_str(line);
        frame.push_str("\x1b[K\n");
    }
    frame.push_str("\x1b[J");
    output::write(frame)
}

/// Returns the containers and the tasks of `services`. Without services, returns the running containers, or all containers.
async fn list(
    api: &Client,
    services: Option<&mut Services>,
    all: bool,
) -> Result<(Vec<String>, Option<Vec<RunningTask>>)> {
    let Some(services) = services else {
        let containers = api.containers(all).await?.into_iter();
        return Ok((containers.map(|container| container.id).collect(), None));
    };
    let tasks = services.tasks(api).await?;
    let containers = tasks.iter().map(|task| task.container.clone()).collect();
    Ok((containers, Some(tasks)))
}

fn task_row(task: &RunningTask, usage: &[Usage], truncate: bool) -> Row {
    let unknown = Usage::new(task.container.clone(), None);
    let own = usage.iter().find(|usage| usage.name == task.container);
    let own = own.unwrap_or(&unknown);
    let throttled = own.latest.as_ref().map(|stats| {
        let [now, before] = [&stats.cpu_stats, &stats.precpu_stats].map(|cpu| &cpu.throttling_data);
        let throttled = now
            .throttled_periods
            .saturating_sub(before.throttled_periods);
        format!(
            "{:.0}%",
            ratio(throttled, now.periods.saturating_sub(before.periods)) * 100.0
        )
    });
    own.row(truncate)
        .with("Name", &task.name)
        .with("Node", &task.node)
        .with("Throttled", throttled.as_deref().unwrap_or("--"))
}

/// A container's name, and its next sample. `None` means that no sample arrived in time.
type Sample = (String, Result<Option<Stats>>);

/// A container whose samples are received until this is dropped.
struct Watched {
    usage: Usage,
    _task: AbortOnDropHandle<()>,
}

impl Watched {
    fn begin(api: &Client, name: String, sender: &mpsc::Sender<Sample>) -> Self {
        let (api, sender, usage) = (api.clone(), sender.clone(), Usage::new(name.clone(), None));
        let task = tokio::spawn(async move {
            let samples = find::or_task(&api, &name, |container| {
                api.follow_container_stats(container)
            });
            let mut samples = match samples.await {
                Ok(samples) => samples,
                Err(error) => {
                    let _ = sender.send((name, Err(error))).await;
                    return;
                }
            };
            loop {
                let (sample, has_ended) =
                    match time::timeout(SAMPLE_TIMEOUT, samples.try_next()).await {
                        Ok(Ok(Some(sample))) => (Some(sample), false),
                        Ok(_) => (None, true),
                        Err(_) => (None, false),
                    };
                // The receiver is dropped when the command ends.
                if sender.send((name.clone(), Ok(sample))).await.is_err() || has_ended {
                    return;
                }
            }
        });
        Self {
            usage,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

/// The latest resource usage of a container.
#[derive(Debug, Clone, Default)]
struct Usage {
    /// The name or ID that the user gave.
    name: String,
    latest: Option<Stats>,
    /// Whether the first sample has arrived or timed out.
    has_reported: bool,
    /// The container's real name and ID, which stay visible when samples stop.
    identity: (String, String),
}

impl Usage {
    fn new(name: String, latest: Option<Stats>) -> Self {
        let mut usage = Self {
            name,
            ..Self::default()
        };
        if latest.is_some() {
            usage.set(latest);
        }
        usage
    }

    fn set(&mut self, latest: Option<Stats>) {
        if let Some(stats) = latest.as_ref().filter(|stats| !stats.id.is_empty()) {
            self.identity = (
                stats.name.trim_start_matches('/').to_owned(),
                stats.id.clone(),
            );
        }
        (self.latest, self.has_reported) = (latest, true);
    }

    fn row(&self, truncate: bool) -> Row {
        let (name, id) = &self.identity;
        let row = Row::default()
            .with("Container", &self.name)
            .with("Name", if name.is_empty() { "--" } else { name })
            .with("ID", human::id(id, truncate));
        let Some(stats) = &self.latest else {
            let unknown = ["CPUPerc", "MemPerc", "NetIO", "BlockIO", "PIDs"].into_iter();
            return unknown.fold(row.with("MemUsage", "-- / --"), |row, column| {
                row.with(column, "--")
            });
        };
        let (used, limit) = (used_memory(&stats.memory_stats), stats.memory_stats.limit);
        let pair = |a: u64, b: u64| format!("{} / {}", human::size(a, 3), human::size(b, 3));
        let networks = stats.networks.values();
        let received = networks.clone().map(|network| network.rx_bytes).sum();
        let sent = networks.map(|network| network.tx_bytes).sum();
        let block_io = |operation: [char; 2]| {
            let entries = stats.blkio_stats.io_service_bytes_recursive.iter();
            let entries = entries
                .flatten()
                .filter(|entry| entry.op.starts_with(operation));
            entries.map(|entry| entry.value).sum()
        };
        let memory = [used, limit].map(human::binary_size).join(" / ");
        row.with("CPUPerc", format!("{:.2}%", cpu_percent(stats)))
            .with("MemUsage", memory)
            .with("MemPerc", format!("{:.2}%", ratio(used, limit) * 100.0))
            .with("NetIO", pair(received, sent))
            .with("BlockIO", pair(block_io(['r', 'R']), block_io(['w', 'W'])))
            .with("PIDs", stats.pids_stats.current)
    }
}

#[expect(clippy::cast_precision_loss, reason = "only a few digits are shown")]
fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 / whole as f64
    }
}

/// The CPU usage since the previous sample. One fully used CPU is 100 %.
fn cpu_percent(stats: &Stats) -> f64 {
    let (now, before) = (&stats.cpu_stats, &stats.precpu_stats);
    let own = now
        .cpu_usage
        .total_usage
        .saturating_sub(before.cpu_usage.total_usage);
    let system = now.system_cpu_usage.saturating_sub(before.system_cpu_usage);
    ratio(own, system) * f64::from(now.online_cpus) * 100.0
}

/// The memory usage without the inactive page cache: `total_inactive_file` with cgroup v1, `inactive_file` with v2.
fn used_memory(memory: &MemoryStats) -> u64 {
    let cached = ["total_inactive_file", "inactive_file"]
        .into_iter()
        .filter_map(|key| memory.stats.get(key).copied())
        .find(|cached| *cached < memory.usage);
    memory.usage - cached.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::table;

    #[test]
    fn the_table_is_docker_s() {
        let latest = json!({
            "name": "/web", "id": "0123456789abcdef", "pids_stats": {"current": 3},
            "cpu_stats": {"cpu_usage": {"total_usage": 300}, "system_cpu_usage": 2000, "online_cpus": 2},
            "precpu_stats": {"cpu_usage": {"total_usage": 100}, "system_cpu_usage": 1000},
            "memory_stats": {"usage": 3 << 20, "limit": 8 << 20, "stats": {"inactive_file": 1 << 20}},
            "networks": {"eth0": {"rx_bytes": 1000, "tx_bytes": 1}, "eth1": {"rx_bytes": 500, "tx_bytes": 1}},
            "blkio_stats": {"io_service_bytes_recursive": [{"op": "Read", "value": 4096}, {"op": "write", "value": 1}]},
        });
        let usage = [
            Usage::new("web".into(), Some(crate::json::typed(latest))),
            Usage::new("gone".into(), None),
        ];
        let rows: Vec<Row> = usage.iter().map(|usage| usage.row(true)).collect();
        assert_eq!(
            table::render("", false, &COLUMNS, &rows).unwrap(),
            "CONTAINER ID   NAME      CPU %     MEM USAGE / LIMIT   MEM %     NET I/O      BLOCK I/O    PIDS\n\
             0123456789ab   web       40.00%    2MiB / 8MiB         25.00%    1.5kB / 2B   4.1kB / 1B   3\n\
             \x20              --        --        -- / --             --        --           --           --\n"
        );
    }
}
