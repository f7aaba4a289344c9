//! Resource statistics in the format of `runc events`.

use std::time::Duration;

use serde_json::{Value, json};
use shoal_commands::{error::Result, opts::GoDuration, output};
use shoal_runtime::{BlockStatistic, Statistics, oci::Containers};

use super::common::cli_error;

/// Prints the statistics once, or periodically until the container exits.
pub(super) fn print(containers: &Containers, id: &str, interval: Option<GoDuration>) -> Result {
    let first = containers.statistics(id).map_err(cli_error)?;
    output::write(line(id, &first))?;
    let Some(interval) = interval else {
        return Ok(());
    };
    let pause = Duration::from_nanos(interval.0.max(1_000_000).unsigned_abs());
    loop {
        std::thread::sleep(pause);
        match containers.statistics(id) {
            Ok(statistics) => output::write(line(id, &statistics))?,
            // The container has exited.
            Err(_) => return Ok(()),
        }
    }
}

fn line(id: &str, of: &Statistics) -> String {
    let blocks = |list: &[BlockStatistic]| -> Vec<Value> {
        let entry = |entry: &BlockStatistic| json!({"major": entry.major, "minor": entry.minor, "op": entry.operation, "value": entry.value});
        list.iter().map(entry).collect()
    };
    let (cpu, memory) = (&of.cpu, &of.memory);
    let data = json!({
        "cpu": {
            "usage": {
                "total": cpu.total,
                "percpu": cpu.per_cpu,
                "kernel": cpu.kernel,
                "user": cpu.user,
            },
            "throttling": {
                "periods": cpu.periods,
                "throttledPeriods": cpu.throttled_periods,
                "throttledTime": cpu.throttled_time,
            },
        },
        "memory": {
            "usage": {
                "limit": memory.limit.unwrap_or(u64::MAX),
                "usage": memory.usage,
                "max": memory.highest_usage.unwrap_or(0),
                "failcnt": memory.failures,
            },
            "raw": memory.details,
        },
        "pids": {"current": of.pids, "limit": of.pids_limit.unwrap_or(0)},
        "blkio": {
            "ioServiceBytesRecursive": blocks(&of.block_bytes),
            "ioServicedRecursive": blocks(&of.block_operations),
        },
    });
    json!({"type": "stats", "id": id, "data": data}).to_string() + "\n"
}
