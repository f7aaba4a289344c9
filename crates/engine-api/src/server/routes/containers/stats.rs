//! Resource usage of a container, sampled once or every second.

use std::time::Duration;

use axum::{
    extract::Path,
    response::{IntoResponse, Response},
};
use futures_util::stream;
use shoal_engine::{Traffic, Usage, runtime::BlockStatistic};
use shoal_types::ContainerId;
use tokio::time::{self, MissedTickBehavior};

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
        stream::json_lines,
    },
    wire,
};

const PERIOD: Duration = Duration::from_secs(1);

pub(crate) async fn stats(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let is_stream = !query.has("stream") || query.flag("stream");
    let is_single = query.flag("one-shot");
    if is_stream && is_single {
        return Err(ApiError::bad_request(
            "cannot have stream=true and one-shot=true",
        ));
    }
    let container = backend.engine.inspect(&id).await?;
    let mut watch = Watch {
        backend,
        id: container.id(),
        name: format!("/{}", container.name()),
        last: wire::Stats::default(),
    };
    if is_stream {
        let mut ticks = time::interval(PERIOD);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let seconds = stream::unfold((watch, ticks), async |(mut watch, mut ticks)| {
            ticks.tick().await;
            // The stream ends when the container is removed or a sample fails.
            let next = watch.next().await.ok()?;
            let exists = next.cpu_stats.online_cpus > 0 || watch.exists().await;
            exists.then_some((next, (watch, ticks)))
        });
        return Ok(json_lines(seconds));
    }
    let mut now = watch.next().await?;
    // CPU percentages need two samples.
    if !is_single && now.cpu_stats.online_cpus > 0 {
        time::sleep(PERIOD).await;
        now = watch.next().await?;
    }
    Ok(Json(now).into_response())
}

struct Watch {
    backend: Backend,
    id: ContainerId,
    name: String,
    last: wire::Stats,
}

impl Watch {
    /// Takes a sample. All values are zero while the container is not running.
    async fn next(&mut self) -> ApiResult<wire::Stats> {
        let usage = self.backend.engine.usage(self.id).await?;
        let mut now = usage.map(shown).unwrap_or_default();
        now.name.clone_from(&self.name);
        now.id = self.id.to_string();
        "linux".clone_into(&mut now.os_type);
        now.preread = self.last.read;
        now.precpu_stats = self.last.cpu_stats.clone();
        self.last = now.clone();
        Ok(now)
    }

    async fn exists(&self) -> bool {
        self.backend.engine.inspect(self.id.as_str()).await.is_ok()
    }
}

fn shown(usage: Usage) -> wire::Stats {
    let own = usage.own;
    let (cpu, memory) = (own.cpu, own.memory);
    wire::Stats {
        read: usage.at.into(),
        pids_stats: wire::PidsStats {
            current: own.pids,
            limit: own.pids_limit.unwrap_or(0),
        },
        blkio_stats: wire::BlkioStats {
            io_service_bytes_recursive: block(own.block_bytes),
            io_serviced_recursive: block(own.block_operations),
            ..wire::BlkioStats::default()
        },
        cpu_stats: wire::CpuStats {
            cpu_usage: wire::CpuUsage {
                total_usage: cpu.total,
                percpu_usage: cpu.per_cpu,
                usage_in_kernelmode: cpu.kernel,
                usage_in_usermode: cpu.user,
            },
            system_cpu_usage: usage.machine_time,
            online_cpus: cpu.online,
            throttling_data: wire::ThrottlingData {
                periods: cpu.periods,
                throttled_periods: cpu.throttled_periods,
                throttled_time: cpu.throttled_time,
            },
        },
        memory_stats: wire::MemoryStats {
            usage: memory.usage,
            max_usage: memory.highest_usage.unwrap_or(0),
            stats: memory.details,
            failcnt: memory.failures,
            // Without a limit, Docker reports the machine's memory.
            limit: memory.limit.unwrap_or(u64::MAX).min(usage.machine_memory),
        },
        networks: usage.interfaces.into_iter().map(interface).collect(),
        ..wire::Stats::default()
    }
}

fn block(all: Vec<BlockStatistic>) -> Option<Vec<wire::BlkioEntry>> {
    let entry = |entry: BlockStatistic| wire::BlkioEntry {
        major: entry.major,
        minor: entry.minor,
        op: entry.operation,
        value: entry.value,
    };
    Some(all.into_iter().map(entry).collect()).filter(|all: &Vec<_>| !all.is_empty())
}

fn interface((name, traffic): (String, Traffic)) -> (String, wire::NetworkStats) {
    let (received, sent) = (traffic.received, traffic.sent);
    let shown = wire::NetworkStats {
        rx_bytes: received.bytes,
        rx_packets: received.packets,
        rx_errors: received.errors,
        rx_dropped: received.dropped,
        tx_bytes: sent.bytes,
        tx_packets: sent.packets,
        tx_errors: sent.errors,
        tx_dropped: sent.dropped,
    };
    (name, shown)
}
