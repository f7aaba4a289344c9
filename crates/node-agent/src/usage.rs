//! Builds the usage reports that the agent sends to the leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use shoal_engine::{Engine, Machine, clock, image::DiskSpace};
use shoal_types::{
    ServiceId,
    wire::{Assignments, MachineUsage, NodeUsage, RequestRates},
};
use tokio::{
    sync::{Notify, watch},
    task::spawn_blocking,
    time::Instant,
};

use crate::router::RequestMeter;

/// The sources of a node's usage reports.
#[derive(Clone)]
pub(crate) struct Reporter {
    pub(crate) engine: Engine,
    pub(crate) assignments: watch::Receiver<Option<Arc<Assignments>>>,
    pub(crate) requests: RequestMeter,
}

/// The time of a report, and the machine's CPU time in nanoseconds at that time.
type Previous = Option<(Instant, u64)>;

impl Reporter {
    /// Yields a report at once, and after each round of samples. A node without containers has no such rounds. It reports
    /// with the first of its `heartbeats` after an interval, so that it needs no timer.
    pub(crate) fn reports(self, heartbeats: Arc<Notify>) -> BoxStream<'static, NodeUsage> {
        let start: (Self, Arc<Notify>, Previous) = (self, heartbeats, None);
        let next = |(mut reporter, heartbeats, previous): (Self, Arc<Notify>, Previous)| async move {
            if let Some((at, _)) = previous {
                // The margin lets the samples arrive first.
                let due = at + reporter.engine.sampling_interval().mul_f32(1.1);
                let overdue = async {
                    while Instant::now() < due {
                        heartbeats.notified().await;
                    }
                };
                tokio::select! {
                    () = reporter.engine.next_samples() => {}
                    () = overdue => {}
                }
            }
            // The first round of samples can closely follow a report. A rate over that moment could turn a burst into new tasks.
            let shortest = reporter.engine.sampling_interval() / 4;
            let requests = match previous {
                Some((at, _)) if at.elapsed() < shortest => BTreeMap::new(),
                _ => reporter.requests.rates().await,
            };
            // The session polls this stream, and its heartbeats must not wait for the disk.
            let images = reporter.engine.images().clone();
            let disk = spawn_blocking(move || images.disk_space())
                .await
                .ok()
                .and_then(Result::ok);
            let machine = Machine::read();
            let previous_next = Some((Instant::now(), machine.busy_time));
            let report = reporter.report(&machine, disk, previous, requests);
            Some((report, (reporter, heartbeats, previous_next)))
        };
        stream::unfold(start, next).boxed()
    }

    fn report(
        &self,
        machine: &Machine,
        disk: Option<DiskSpace>,
        previous: Previous,
        requests: BTreeMap<ServiceId, RequestRates>,
    ) -> NodeUsage {
        let engine = &self.engine;
        let assignments = self.assignments.borrow().clone().unwrap_or_default();
        let tasks = assignments.tasks.iter();
        let tasks = tasks.filter_map(|t| Some((t.id, engine.sampled_usage(t.id.container())?)));

        let cpus = previous.map_or(0.0, |(at, busy_time)| {
            let busy = Duration::from_nanos(machine.busy_time.saturating_sub(busy_time));
            busy.as_secs_f32() / at.elapsed().as_secs_f32().max(0.1)
        });
        NodeUsage {
            at: clock::now(),
            interval: engine.sampling_interval(),
            machine: MachineUsage {
                cpus,
                load: machine.load,
                memory_bytes: machine.memory_used,
                disk_used_bytes: disk.map_or(0, |disk| disk.total.saturating_sub(disk.free)),
                disk_total_bytes: disk.map_or(0, |disk| disk.total),
            },
            tasks: tasks.collect(),
            requests,
        }
    }
}
