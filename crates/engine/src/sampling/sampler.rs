//! The loop that samples the containers, and the queries for its results.

use std::time::{Duration, Instant};

use shoal_runtime::Detail;
use shoal_types::{
    ContainerId, Timestamp,
    text::error_chain,
    wire::{History, Period, TaskUsage},
};
use tracing::warn;

use super::history::{self, Counters, Tick};
use crate::{clock, engine::Engine, error::EngineError, usage::Reading};

impl Engine {
    pub fn sampling_interval(&self) -> Duration {
        Duration::from_secs(self.inner.samples.interval.into())
    }

    /// Completes after the next round of samples. There is none while the node has no containers.
    pub async fn next_samples(&self) {
        // The sender lives as long as the engine.
        let _ = self.inner.samples.tick.subscribe().changed().await;
    }

    /// Returns `None` unless the container was running at the newest round of samples.
    pub fn sampled_usage(&self, id: ContainerId) -> Option<TaskUsage> {
        let samples = &self.inner.samples;
        let histories = samples.histories.lock();
        let tick = (*samples.tick.borrow())?;
        histories.get(&id)?.usage(tick)
    }

    /// Returns the counters of the containers that were running at the newest round of samples.
    pub fn sampled_counters(&self) -> Vec<(ContainerId, Counters)> {
        let samples = &self.inner.samples;
        let histories = samples.histories.lock();
        let tick = *samples.tick.borrow();
        let sampled = histories.iter();
        sampled
            .filter_map(|(id, history)| Some((*id, history.counters(tick?)?)))
            .collect()
    }

    /// Like [`Self::sampled_counters`], but reads them now.
    pub async fn read_counters(&self) -> Result<Vec<(ContainerId, Counters)>, EngineError> {
        let readings = self.read_running(Detail::Brief).await?;
        Ok(readings.iter().map(|own| (own.id, counters(own))).collect())
    }

    /// Returns whether the container has lost a process because the node ran out of memory.
    pub fn is_starved(&self, id: ContainerId) -> bool {
        self.inner
            .samples
            .histories
            .lock()
            .get(&id)
            .is_some_and(super::history::ContainerHistory::node_ran_out)
    }

    /// Returns the sum of the histories of `containers`. Unknown containers are ignored.
    pub fn history(&self, containers: &[ContainerId], period: Period) -> History {
        let samples = &self.inner.samples;
        let histories = samples.histories.lock();
        let tick = samples.tick.borrow().unwrap_or(Tick {
            time: 0,
            interval: samples.interval,
            steady: Duration::ZERO,
        });
        let known = containers.iter().filter_map(|id| histories.get(id));
        history::sum(&known.collect::<Vec<_>>(), tick, period)
    }

    /// Samples the containers at every multiple of the interval, and sleeps while there are none. Runs until it is dropped.
    pub(crate) async fn sample_forever(self) {
        let (samples, origin) = (&self.inner.samples, Instant::now());
        let interval = self.sampling_interval();
        let mut has_failed = false;
        loop {
            if self.inner.containers().rows().next().is_none() {
                samples.histories.lock().clear();
                samples.tick.send_replace(None);
                samples.added.notified().await;
            }
            let now = clock::now().since(Timestamp::EPOCH);
            let due = next_multiple(now, interval);
            tokio::time::sleep(due.saturating_sub(now)).await;
            match self.read_running(Detail::Brief).await {
                Ok(readings) => {
                    has_failed = false;
                    let tick = Tick {
                        time: u32::try_from(due.as_secs()).unwrap_or(u32::MAX),
                        interval: samples.interval,
                        steady: origin.elapsed(),
                    };
                    self.record_samples(tick, &readings);
                }
                // A lasting failure is logged once.
                Err(_) if has_failed => {}
                Err(error) => {
                    has_failed = true;
                    let error = error_chain(&error);
                    warn!(error, "failed to sample the usage of containers");
                }
            }
        }
    }

    fn record_samples(&self, tick: Tick, readings: &[Reading]) {
        let samples = &self.inner.samples;
        let mut histories = samples.histories.lock();
        for reading in readings {
            let history = histories.entry(reading.id).or_default();
            history.record(tick, counters(reading));
        }
        let containers = self.inner.containers();
        histories.retain(|id, _| containers.row(id).is_some());
        // This happens under the lock, so that readers see the tick that belongs to the samples.
        samples.tick.send_replace(Some(tick));
    }
}

/// Returns the next multiple of `interval` that is at least a tenth of it after `now`. The margin keeps a wall clock that
/// runs slow from selecting the same multiple twice.
fn next_multiple(now: Duration, interval: Duration) -> Duration {
    let passed = (now + interval / 10).as_secs() / interval.as_secs();
    Duration::from_secs((passed + 1) * interval.as_secs())
}

fn counters(reading: &Reading) -> Counters {
    let (cpu, memory) = (&reading.own.cpu, &reading.own.memory);
    let interfaces = reading.interfaces.values();
    Counters {
        started_at: reading.started_at,
        cpu_nanos: cpu.total,
        periods: cpu.periods,
        throttled_periods: cpu.throttled_periods,
        memory_bytes: memory.working_set(),
        received_bytes: interfaces.clone().map(|t| t.received.bytes).sum(),
        sent_bytes: interfaces.map(|t| t.sent.bytes).sum(),
        oom_kills: memory.oom_kills,
        node_ran_out: memory.node_ran_out,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_aligned_and_never_repeated() {
        let next = |millis| next_multiple(Duration::from_millis(millis), Duration::from_secs(10));
        let due = [100_020, 108_000, 109_999].map(|now| next(now).as_secs());
        assert_eq!(due, [110, 110, 120]);
    }
}
