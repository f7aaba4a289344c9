//! Measures what one command costs its client and the daemons.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike as _,
};
use tokio::time::sleep;

use super::step::Step;
use crate::{
    cluster::{millis, shell::Shell},
    deadline::Deadline,
    http::Engine,
    process,
};

const IDLE_SPAN: Duration = Duration::from_millis(500);
/// The lowest rate of this many spans counts, because the set-up leaves work behind.
const IDLE_SPANS: usize = 4;
/// The daemons are quiet once they exceed their idle rate by at most a tenth of a CPU this long.
const QUIET_SPAN: Duration = Duration::from_millis(10);
const QUIET_LIMIT: Duration = Duration::from_millis(500);

/// The times are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Sample {
    pub(super) client_cpu: f64,
    pub(super) daemon_cpu: f64,
    pub(super) wall: f64,
    /// `None` if the daemon was not running.
    pub(super) requests: Option<f64>,
}

#[derive(Debug)]
pub(super) struct Meter {
    /// The init processes of the nodes.
    nodes: Vec<u32>,
    /// The share of a CPU that the nodes use without a command.
    idle_rate: f64,
}

impl Meter {
    pub(super) fn new(nodes: Vec<u32>) -> Self {
        Self {
            nodes,
            idle_rate: 0.0,
        }
    }

    /// Measures the CPU time of the idle nodes, which later samples exclude.
    pub(super) async fn calibrate(&mut self) -> Result<()> {
        self.idle_rate = f64::INFINITY;
        for _ in 0..IDLE_SPANS {
            self.idle_rate = self.idle_rate.min(self.rate(IDLE_SPAN).await?);
        }
        Ok(())
    }

    /// Runs the timed part of a step. An unexpected exit status or output is an error.
    pub(super) async fn sample(
        &self,
        (shell, engine): (&Shell, &Engine),
        step: &Step,
        script: &str,
    ) -> Result<Sample> {
        let requests_before = requests(engine).await;
        self.wait_quiet().await?;
        let (daemons_before, clients_before) = (self.daemon_time()?, client_time()?);

        let mut running = shell.start(script)?;
        let status = if step.is_endless {
            running.wait_for(step.prints).await?;
            None
        } else {
            Some(running.wait().await?)
        };
        let wall = running.began.elapsed();

        // An endless client is still in the sandbox, so it counts among the daemons.
        let client = client_time()?.saturating_sub(clients_before);
        let daemons = self.daemon_time()?.saturating_sub(daemons_before);
        running.stop().await?;

        if let Some(status) = status {
            let is_expected = status
                .code()
                .is_some_and(|code| step.statuses.contains(&code));
            ensure!(is_expected, "{status}: {}", running.tail());
            let is_complete = running.output().contains(step.prints);
            ensure!(is_complete, "no {:?} in: {}", step.prints, running.tail());
        }
        let counts = requests(engine).await.zip(requests_before);
        Ok(Sample {
            client_cpu: millis(client),
            daemon_cpu: millis(daemons.saturating_sub(wall.mul_f64(self.idle_rate))),
            wall: millis(wall),
            requests: counts.map(|(after, before)| after - before),
        })
    }

    /// Waits for the work that earlier commands have left behind.
    async fn wait_quiet(&self) -> Result<()> {
        let limit = Deadline::after(QUIET_LIMIT);
        while self.rate(QUIET_SPAN).await? > self.idle_rate + 0.1 && !limit.passed() {}
        Ok(())
    }

    async fn rate(&self, span: Duration) -> Result<f64> {
        let (before, began) = (self.daemon_time()?, Instant::now());
        sleep(span).await;
        let used = self.daemon_time()?.saturating_sub(before);
        Ok(used.div_duration_f64(began.elapsed()))
    }

    /// Covers the processes outside containers, and the children that they have waited for.
    fn daemon_time(&self) -> Result<Duration> {
        let mut pids = self.nodes.clone();
        pids.extend(process::in_namespaces_of(&self.nodes)?);
        Ok(process::exact_time(&pids) + process::children_time(&pids))
    }
}

/// Returns the CPU time of the scripts that have exited. Only one runs at a time.
fn client_time() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Ok(Duration::from_micros(micros.try_into()?))
}

async fn requests(engine: &Engine) -> Option<f64> {
    let metrics = engine.another().get_bytes("/metrics").await.ok()?;
    Some(count_requests(&String::from_utf8_lossy(&metrics)))
}

/// Sums the daemon's request counters, except for the requests that read them.
fn count_requests(metrics: &str) -> f64 {
    metrics
        .lines()
        .filter(|line| line.starts_with("shoal_api_requests_total{"))
        .filter(|line| !line.contains(r#"path="/metrics""#))
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_the_metrics_are_not_counted() {
        let metrics = r#"# TYPE shoal_api_requests_total counter
shoal_api_requests_total{method="GET",path="/services",code="200"} 3
shoal_api_requests_total{method="GET",path="/metrics",code="200"} 50
shoal_api_requests_total{method="POST",path="/services/{id}/update",code="409"} 4
shoal_route_requests_total{service="web"} 600"#;
        assert_eq!(count_requests(metrics).to_string(), "7");
    }
}
