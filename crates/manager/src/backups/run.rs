//! The leader's loop that starts backups, retention and checks. It is idle without a target.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    NodeId, Timestamp, Version,
    object::{BackupConfig, CLUSTER_BACKUP},
};
use tokio::time::{Instant, sleep};

use super::{
    jobs::Worker,
    plan::{self, Job, View},
    subject::active_config,
};
use crate::{Control, executor::interval, recovery};

const TICK: Duration = Duration::from_secs(1);
/// The delay after a state change, so that a busy cluster's changes are handled in batches.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// The shortest interval at which all specs are compared with the last backup.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// The time that the previous leader's node gets to finish creating a repository.
const CREATION_GRACE: Duration = Duration::from_secs(20);

/// Runs whenever this manager is the leader.
pub(crate) async fn run(control: Control, node: NodeId) {
    // A term may end at any point, because every job can be repeated.
    let sessions = &control.hub.sessions;
    sessions.while_leading(|| lead(&control, node)).await;
}

/// Returns when the store stops.
async fn lead(control: &Control, leader: NodeId) {
    // Two concurrent `restic init` would give the repository two incompatible keys.
    if plan::is_creating(&control.local_state()) {
        sleep(CREATION_GRACE).await;
    }

    let mut states = control.watch();
    loop {
        control.hub.backups.progress.lock().clear();
        let config: Option<BackupConfig> = active_config(&states.borrow_and_update()).cloned();
        if let Some(config) = &config {
            let worker = Worker {
                control,
                leader,
                config,
            };
            tokio::select! {
                () = run_jobs(worker) => {}
                () = super::rival::watch(worker) => {}
            }
        }

        if states.changed().await.is_err() {
            return;
        }
        sleep(DEBOUNCE).await;
    }
}

/// Runs jobs until the settings change or the store stops.
async fn run_jobs(worker: Worker<'_>) {
    let mut states = worker.control.watch();
    let mut running: Vec<Job> = Vec::new();
    let mut jobs = FuturesUnordered::new();
    let mut unsaved = Unsaved::default();

    loop {
        let state = states.borrow_and_update().clone();
        if active_config(&state).map(|c| c.meta.version) != Some(worker.config.meta.version) {
            return;
        }

        let now = clock::now();
        let next = plan::next_jobs(&View {
            state: &state,
            now,
            unsaved_since: unsaved.since(&state, now),
            running: &running,
        });
        let (debounce, tick) = (interval(DEBOUNCE, &state), interval(TICK, &state));
        drop(state);
        for job in next {
            running.push(job.clone());
            jobs.push(worker.run(job.clone()).map(move |()| job));
        }

        let changed = async {
            sleep(debounce).await;
            states.changed().await
        };
        tokio::select! {
            Some(ended) = jobs.next() => running.retain(|job| *job != ended),
            changed = changed => if changed.is_err() { return },
            () = sleep(tick) => {}
        }
    }
}

/// Finds the changes that the last backup of the cluster lacks.
#[derive(Default)]
struct Unsaved {
    compared: Option<(Instant, Version)>,
    /// The start of the last backup, and when the state first differed from it.
    difference: Option<(Timestamp, Timestamp)>,
}

impl Unsaved {
    fn since(&mut self, state: &State, now: Timestamp) -> Option<Timestamp> {
        let record = state.backup_record(CLUSTER_BACKUP)?;
        let last = record.body.last.as_ref()?;
        self.difference
            .take_if(|(backup, _)| *backup != last.started_at);

        let is_due = self.compared.is_none_or(|(at, version)| {
            version != state.version() && at.elapsed() >= COMPARE_INTERVAL
        });
        if is_due && self.difference.is_none() {
            self.compared = Some((Instant::now(), state.version()));
            let differs = recovery::fingerprint(state) != last.revision;
            self.difference = differs.then_some((last.started_at, now));
        }
        self.difference.map(|(_, since)| since)
    }
}
