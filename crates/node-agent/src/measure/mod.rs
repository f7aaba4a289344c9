//! Feeds the node's [`Ledger`], and answers the leader's questions about it.

mod volumes;

use std::{collections::BTreeMap, io, mem, path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use shoal_engine::{Counters, clock, runtime::ExitStatus};
use shoal_measure::{Ledger, Reading, protocol::Question, requests::Services};
use shoal_types::{
    ContainerId, Timestamp,
    object::{Fork, Task},
    spec::stack_of,
};
use tokio::{task::spawn_blocking, time::sleep};
use tracing::warn;

pub(crate) use self::volumes::measure_volumes;
use crate::{router::Traffic, task::worker::WorkerContext};

/// The time between rounds on a node without containers, which takes no samples.
const IDLE_INTERVAL: Duration = Duration::from_mins(1);
/// Further changes are dropped while the disk is stalled.
const MAX_PENDING: usize = 10_000;

type Change = Box<dyn FnOnce(&mut Ledger) + Send>;

#[derive(Default)]
pub(crate) struct Measurements {
    directory: PathBuf,
    /// `None` until it has been opened. Only threads that may block take this lock.
    ledger: Mutex<Option<Ledger>>,
    /// The changes that the next round applies, so that their sources never wait for the disk.
    pending: Mutex<Vec<Change>>,
}

impl Measurements {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            ..Self::default()
        }
    }

    fn later(&self, change: impl FnOnce(&mut Ledger) + Send + 'static) {
        let mut pending = self.pending.lock();
        if pending.len() < MAX_PENDING {
            pending.push(Box::new(change));
        }
    }

    /// Counts the CPU time since the last sample. A short job may have had no sample at all.
    pub(crate) fn note_exit(&self, task: &Task, exit: &ExitStatus) {
        let (Some(project), Some(started)) = (project_of(&task.service_labels), exit.started_at)
        else {
            return;
        };
        let container = task.id.container();
        let reading = Reading {
            project: project.to_owned(),
            started_millis: millis(clock::from_jiff(started)),
            // This is later than any round that has seen the container.
            at_millis: millis(clock::now()),
            cpu_micros: exit.cpu_nanos / 1000,
            has_exited: true,
            ..Reading::default()
        };
        self.later(move |ledger| ledger.meter.read(container.as_str(), reading));
    }

    pub(crate) fn note_requests(&self, project: String, services: Services) {
        self.later(move |ledger| ledger.add_requests(&project, services));
    }

    pub(crate) fn note_backup(&self, volume: String, bytes: u64) {
        self.later(move |ledger| {
            ledger.meter.volumes.entry(volume).or_default().backup_bytes = bytes;
        });
    }

    /// Applies the pending changes and then `work`, on a thread that may block.
    async fn with<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Ledger) -> T + Send + 'static,
    ) -> io::Result<T> {
        let own = self.clone();
        let blocking = move || {
            let mut ledger = own.ledger.lock();
            let ledger = match &mut *ledger {
                Some(ledger) => ledger,
                closed => closed.insert(Ledger::open(&own.directory)?),
            };
            // The ledger keeps counting in memory while the disk is full.
            if let Err(error) = ledger.advance(millis(clock::now()) / 1000) {
                warn!(%error, "failed to save the usage and the requests of projects");
            }
            let pending = mem::take(&mut *own.pending.lock());
            for change in pending {
                change(ledger);
            }
            Ok(work(ledger))
        };
        spawn_blocking(blocking).await?
    }

    pub(crate) async fn save(self: &Arc<Self>) {
        if let Err(error) = self.with(Ledger::save).await.flatten() {
            warn!(%error, "failed to save the usage and the requests of projects");
        }
    }

    /// Deletes everything, because the node has left its cluster.
    pub(crate) async fn forget(self: &Arc<Self>) -> io::Result<()> {
        let own = self.clone();
        let blocking = move || {
            let mut ledger = own.ledger.lock();
            own.pending.lock().clear();
            *ledger = None;
            match std::fs::remove_dir_all(&own.directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed,
            }
        };
        spawn_blocking(blocking).await?
    }
}

/// Counts each round of the engine's samples. Runs until it is dropped.
pub(crate) async fn run(context: Arc<WorkerContext>, router: Traffic) {
    let mut has_failed = false;
    loop {
        tokio::select! {
            () = context.engine.next_samples() => {}
            () = sleep(IDLE_INTERVAL.max(2 * context.engine.sampling_interval())) => {}
        }
        // The reports to the leader read the router too, but only while there is a session.
        if context.trouble.lock().is_some() {
            router.collect().await;
        }

        let counted = round(&context, context.engine.sampled_counters()).await;
        if let (Err(error), false) = (&counted, has_failed) {
            warn!(%error, "failed to count the usage of projects");
        }
        has_failed = counted.is_err();
    }
}

async fn round(context: &WorkerContext, counters: Vec<(ContainerId, Counters)>) -> io::Result<()> {
    let set = context.assignments.borrow().clone().unwrap_or_default();
    let projects: BTreeMap<ContainerId, &str> = (set.tasks.iter())
        .filter_map(|task| Some((task.id.container(), project_of(&task.service_labels)?)))
        .collect();

    let now = millis(clock::now());
    let readings = counters.into_iter().filter_map(|(id, own)| {
        let reading = Reading {
            project: (*projects.get(&id)?).to_owned(),
            started_millis: millis(own.started_at),
            at_millis: now,
            cpu_micros: own.cpu_nanos / 1000,
            memory_bytes: own.memory_bytes,
            received_bytes: own.received_bytes,
            sent_bytes: own.sent_bytes,
            has_exited: false,
        };
        Some((id.to_string(), reading))
    });
    let readings = readings.collect();

    // A restart of the daemon loses nothing that matters, so a short pause is no gap.
    let tolerance = IDLE_INTERVAL + 3 * context.engine.sampling_interval();
    let tolerance = u64::try_from(tolerance.as_millis()).unwrap_or(u64::MAX);
    let node = context.description.borrow().hostname.clone();
    let count = move |ledger: &mut Ledger| {
        ledger.meter.node = node;
        ledger.meter.round(readings, now, tolerance);
    };
    context.measurements.with(count).await
}

/// Answers [`Open::Measure`](shoal_types::wire::Open::Measure), with everything up to now.
pub(crate) async fn answer(
    context: &WorkerContext,
    router: &Traffic,
    question: &str,
) -> io::Result<String> {
    let question: Question = serde_json::from_str(question)?;
    if !matches!(question, Question::Push(_)) {
        router.collect().await;
    }
    if matches!(question, Question::Pull { is_fresh: true, .. }) {
        let counters = context.engine.read_counters().await;
        round(context, counters.map_err(io::Error::other)?).await?;
    }
    let answer = |ledger: &mut Ledger| ledger.answer(question);
    context.measurements.with(answer).await?
}

fn millis(time: Timestamp) -> u64 {
    u64::try_from(time.0 / 1_000_000).unwrap_or(0)
}

/// Returns the project that is charged for an object. A rehearsal counts for its source.
fn project_of(labels: &BTreeMap<String, String>) -> Option<&str> {
    stack_of(labels).map(|stack| Fork::rehearsed(stack).unwrap_or(stack))
}
