//! Notices another cluster that writes to the same target, as when lost servers return.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_transport::clock;
use shoal_types::{
    Timestamp,
    object::{BackupRecord, CLUSTER_BACKUP},
    wire::backup::Backup,
};
use tokio::time::timeout;
use tracing::debug;

use super::{commit, jobs::Worker, list, repository};
use crate::error_chain;

const INTERVAL: Duration = Duration::from_mins(15);
/// A cluster backs itself up every hour, so it has stopped after this long without a backup.
const SILENCE: Duration = Duration::from_mins(90);

/// Checks the target at each backup of the cluster, and in between. Returns when the store stops.
pub(super) async fn watch(worker: Worker<'_>) {
    let started_runs = |state: &State| {
        let record = &state.backup_record(CLUSTER_BACKUP)?.body;
        record
            .is_created
            .then_some(record.ended_runs + u64::from(record.run.is_some()))
    };

    let mut states = worker.control.watch();
    loop {
        let seen = started_runs(&states.borrow_and_update());
        // The backups themselves report an unusable target.
        if seen.is_some()
            && let Err(error) = check(worker).await
        {
            debug!(error, "failed to look for the backups of other clusters");
        }

        let next = states.wait_for(|state| started_runs(state) != seen);
        if matches!(timeout(INTERVAL, next).await, Ok(Err(_))) {
            return;
        }
    }
}

async fn check(worker: Worker<'_>) -> Result<(), String> {
    let repository = repository::named(&worker.config.body, CLUSTER_BACKUP);
    let listed = list(&worker.control.hub, worker.leader, repository).await;
    let all = listed.map_err(|failure| failure.message)?;

    let decide = |state: &State| Ok(Vec::from_iter(noted(state, &all, clock::now())));
    commit(&worker.control.store, &decide)
        .await
        .map_err(|error| error_chain(&error))
}

/// Returns the change that records the newest backup of a second writer, or its absence.
fn noted(state: &State, all: &[Backup], now: Timestamp) -> Option<Change> {
    let (cluster, record) = (state.cluster()?, state.backup_record(CLUSTER_BACKUP)?);
    let rival = all.iter().rfind(|backup| {
        backup.cluster != cluster.id
            && backup.time > cluster.meta.created_at
            && now.since(backup.time) < SILENCE
    });

    (record.extensions.rival.as_deref() != rival).then(|| {
        let mut updated = BackupRecord::clone(record);
        updated.extensions.rival = rival.cloned().map(Box::new);
        Change::update_named(record.meta.version, updated.into())
    })
}
