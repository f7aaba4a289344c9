//! Runs the phases of restores and conversions on their nodes, and commits the results.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_raft_store::{State, Store};
use shoal_transport::clock;
use shoal_types::{
    NodeId,
    object::{FirstUse, OperationPhase, OperationSource},
    wire::{Open, SnapshotEvent, SnapshotRequest, SnapshotTransfer, VolumeSnapshot, backup},
};
use tokio::{task::JoinSet, time};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::{
    DEBOUNCE, RETRY,
    relay::{self, Failure, Problem},
};
use crate::{
    backups, error_chain,
    hub::Hub,
    propose,
    volumes::{self, operations::Job},
};

/// How often staging is attempted if the node's stream fails.
const STAGING_ATTEMPTS: u32 = 5;
/// A cancelled download may still complete within this time.
const CANCEL_GRACE: Duration = Duration::from_secs(45);
/// How long a node may take to report the volume that it has installed.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps every job running that the state asks for. Returns when the store stops.
pub(super) async fn run(store: &Store, hub: &Arc<Hub>) {
    let mut states = store.watch();
    let mut running = BTreeMap::<Job, _>::new();
    // The node of each operation that may have staged data, by volume and epoch.
    let mut staged = BTreeMap::<(String, u64), NodeId>::new();
    let mut cleanups = JoinSet::new();

    loop {
        let state = states.borrow_and_update().clone();
        let jobs = Job::all(&state);
        running.retain(|job, _| jobs.contains(job));
        for job in jobs {
            staged.insert((job.name.clone(), job.operation.epoch), job.operation.node);
            running.entry(job).or_insert_with_key(|job| {
                let job = run_job(store.clone(), hub.clone(), job.clone());
                AbortOnDropHandle::new(tokio::spawn(job))
            });
        }

        staged.retain(|(name, epoch), node| {
            let operation = state
                .volume(name)
                .and_then(|v| v.extensions.operation.as_deref());
            let is_active = operation.is_some_and(|operation| operation.epoch == *epoch);
            if !is_active {
                hub.restores.lock().remove(name);
                if state.volume(name).is_none_or(|v| v.body.epoch != *epoch) {
                    cleanups.spawn(unstage(hub.clone(), *node, name.clone(), *epoch));
                }
            }
            is_active
        });
        while cleanups.try_join_next().is_some() {}
        drop(state);

        if states.changed().await.is_err() {
            return;
        }
        time::sleep(DEBOUNCE).await;
    }
}

async fn run_job(store: Store, hub: Arc<Hub>, job: Job) {
    let phase = job.operation.phase.as_str();
    let result = if job.operation.phase == OperationPhase::Installing {
        install(&store, &hub, &job).await
    } else {
        stage(&store, &hub, &job).await
    };
    let result = result.map_err(|failure| failure.describe(&store.state()));
    match &result {
        Ok(()) => info!(
            volume.name = job.name,
            phase, "completed a phase of a restore or conversion"
        ),
        Err(error) => {
            warn!(volume.name = job.name, phase, %error, "failed to restore or convert a volume");
        }
    }

    // Any other change of the record rejects this one, which is then computed again.
    loop {
        let Some(change) = job.ended(&store.state(), result.clone(), clock::now()) else {
            return;
        };
        let Err(error) = store.propose(propose::command(vec![change])).await else {
            return;
        };
        let error = error_chain(&error);
        debug!(
            volume.name = job.name,
            error, "failed to commit the phase of a volume"
        );
        time::sleep(RETRY).await;
    }
}

async fn stage(store: &Store, hub: &Hub, job: &Job) -> Result<(), Failure> {
    for _ in 1..STAGING_ATTEMPTS {
        match execute(store, hub, job).await {
            Err(failure) if !is_answer(&failure) => time::sleep(RETRY).await,
            result => return result,
        }
    }
    execute(store, hub, job).await
}

/// Repeats the request until the node answers, because a lost stream leaves its outcome unknown.
async fn install(store: &Store, hub: &Hub, job: &Job) -> Result<(), Failure> {
    // After an error that followed the replacement, the second attempt finds the new epoch.
    let mut first_error = None;
    while let Err(failure) = execute(store, hub, job).await {
        if is_answer(&failure)
            && let Some(first) = first_error.replace(failure)
        {
            return Err(first);
        }
        time::sleep(RETRY).await;
    }

    // The scheduler finds anonymous volumes, and tells images from directories, by the report.
    let is_reported = |state: &Arc<State>| {
        let mut copies = state.volume_copies(&job.name);
        copies.any(|(_, copy)| copy.epoch == job.operation.epoch)
    };
    let mut states = store.watch();
    let _ = time::timeout(REPORT_TIMEOUT, states.wait_for(is_reported)).await;
    Ok(())
}

fn is_answer(failure: &Failure) -> bool {
    matches!(failure.problem, Problem::Reported(_))
}

/// Sends the request of the job's phase once.
async fn execute(store: &Store, hub: &Hub, job: &Job) -> Result<(), Failure> {
    let (volume, operation) = (job.name.clone(), &job.operation);
    let (epoch, is_final) = (
        operation.epoch,
        operation.phase == OperationPhase::Installing,
    );

    let request = match &operation.source {
        OperationSource::Conversion => {
            let first_use = store.state().volume(&volume).map(|v| v.body.first_use());
            SnapshotRequest::Convert {
                volume,
                from_epoch: operation.previous_epoch,
                first_use: first_use.unwrap_or(FirstUse::Refuse),
                epoch,
                is_final,
            }
        }
        _ if is_final => SnapshotRequest::Install {
            labels: volumes::restored_labels(&store.state(), &volume),
            volume,
            epoch,
        },
        OperationSource::Snapshot {
            volume: source,
            snapshot,
        } => {
            let (source, snapshot, is_image) =
                (source.clone(), snapshot.clone(), operation.is_image);
            let sender = job.sender(&store.state());
            if let Some(sender) = sender {
                let send = SnapshotTransfer::Send {
                    volume: source,
                    snapshot,
                };
                let stage = SnapshotTransfer::Stage {
                    volume,
                    epoch,
                    is_image,
                };
                let [send, stage] = [send, stage].map(Open::SnapshotTransfer);
                let copied = relay::copy(hub, (sender, &send), (operation.node, &stage));
                return Box::pin(copied).await.map(drop);
            }
            SnapshotRequest::Stage {
                volume,
                epoch,
                is_image,
                source,
                snapshot,
            }
        }
        OperationSource::Backup {
            volume: source,
            snapshot,
        } => {
            let repository = backups::volume_repository(&store.state(), source);
            let repository = repository.ok_or_else(|| Failure {
                node: operation.node,
                problem: Problem::Reported("the cluster has no backup target".to_owned()),
            })?;
            let id = snapshot.clone();
            return download(
                hub,
                job,
                backup::Restore {
                    volume,
                    repository,
                    id,
                },
            )
            .await;
        }
    };
    call(hub, operation.node, request).await.map(drop)
}

async fn download(hub: &Hub, job: &Job, from: backup::Restore) -> Result<(), Failure> {
    let (epoch, is_image) = (job.operation.epoch, job.operation.is_image);
    let request = Open::Backup(Box::new(backup::Request {
        // With the same run, the next leader attaches to this download.
        run: format!("restore-{epoch}-{}", from.id),
        action: backup::Action::Stage {
            from,
            epoch,
            is_image,
        },
    }));

    let on_event = |event: backup::Event| {
        if let backup::Event::Progress(progress) = event {
            hub.restores.lock().insert(job.name.clone(), progress);
        }
    };
    relay::events(hub, job.operation.node, &request, on_event).await
}

/// Frees the space of a failed operation. If this fails too, the node does so a day later.
async fn unstage(hub: Arc<Hub>, node: NodeId, name: String, epoch: u64) {
    for delay in [Duration::ZERO, CANCEL_GRACE] {
        time::sleep(delay).await;

        let volume = name.clone();
        if let Err(failure) = call(&hub, node, SnapshotRequest::Unstage { volume, epoch }).await {
            let error = error_chain(&failure.problem);
            warn!(volume.name = name, node.id = %node, error, "failed to delete the staged data of a volume");
        }
    }
}

/// Runs a request on `node`, and returns the snapshots that it has listed or created.
pub(crate) async fn call(
    hub: &Hub,
    node: NodeId,
    request: SnapshotRequest,
) -> Result<Vec<VolumeSnapshot>, Failure> {
    let mut snapshots = Vec::new();
    let on_event = |event: SnapshotEvent| {
        if let SnapshotEvent::Snapshot(snapshot) = event {
            snapshots.push(snapshot);
        }
    };
    relay::events(hub, node, &Open::Snapshot(request), on_event).await?;
    Ok(snapshots)
}
