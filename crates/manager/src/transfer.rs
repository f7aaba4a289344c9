//! The leader's loop that copies the data of moving volumes, and deletes expired copies.
//!
//! The state records each move and its phase, so this loop keeps nothing that a new leader would need. It runs one job for each move
//! that has data to copy, commits the result, and drops a job as soon as the state no longer asks for it.

pub(crate) mod operations;
pub(crate) mod relay;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_backoff::Backoff;
use shoal_raft_store::{ProposeError, State, Store};
use shoal_transport::clock;
use shoal_types::{
    object::Move,
    wire::{Open, VolumeAction, VolumeRequest},
};
use tokio::time::{self, Instant};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::relay::Failure;
use crate::{
    error_chain,
    hub::Hub,
    propose,
    volumes::{self, Discard, Transfer},
};

/// The delay after a state change, so that a busy cluster's changes are handled in batches.
const DEBOUNCE: Duration = Duration::from_millis(20);
/// The delay before a failed commit is retried.
const RETRY: Duration = Duration::from_secs(1);
/// The delay before the target of an automatic move is asked for an image again doubles from `RETRY` to this limit.
const MAX_IMAGE_RETRY: Duration = Duration::from_mins(1);
/// The delay before a new leader first looks for expired copies, and the interval after that.
const EXPIRY_DELAY: Duration = Duration::from_secs(10);
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

/// Runs whenever this manager is the leader.
pub(crate) async fn run(store: Store, hub: Arc<Hub>) {
    hub.sessions.while_leading(|| lead(&store, &hub)).await;
}

async fn lead(store: &Store, hub: &Arc<Hub>) {
    // All arms are cancel-safe, because every step of a move can be repeated.
    tokio::select! {
        () = run_passes(store, hub) => {}
        () = operations::run(store, hub) => {}
        () = discard_expired(store, hub) => {}
    }
}

/// Keeps one job running for each pass that the state asks for. Returns when the store stops.
async fn run_passes(store: &Store, hub: &Arc<Hub>) {
    let mut states = store.watch();
    let mut running = BTreeMap::<Transfer, _>::new();
    loop {
        let state = states.borrow_and_update().clone();
        let transfers = volumes::transfers(&state);
        drop(state);
        running.retain(|transfer, _| transfers.contains(transfer));
        for transfer in transfers {
            running.entry(transfer).or_insert_with_key(|transfer| {
                let pass = run_pass(store.clone(), hub.clone(), transfer.clone());
                AbortOnDropHandle::new(tokio::spawn(pass))
            });
        }
        if states.changed().await.is_err() {
            return;
        }
        time::sleep(DEBOUNCE).await;
    }
}

/// Runs one pass of a move, and commits the result.
async fn run_pass(store: Store, hub: Arc<Hub>, transfer: Transfer) {
    let pass = async {
        if transfer.is_final() {
            return copy_volumes(&hub, &transfer).await;
        }
        fetch_images(&store, &hub, transfer.moving).await?;
        copy_volumes(&hub, &transfer).await?;
        // A service may have been updated during the copy.
        fetch_images(&store, &hub, transfer.moving).await
    };
    let change = match pass.await {
        Ok(()) => transfer.succeeded(),
        Err(failure) => transfer.failed(failure.describe(&store.state())),
    };
    loop {
        match store.propose(propose::command(vec![change.clone()])).await {
            // A rejected move has changed in the meantime, or its target was removed.
            Ok(_) | Err(ProposeError::Rejected(_)) => return,
            Err(error) => warn!(
                error = error_chain(&error),
                "failed to commit the result of a volume copy"
            ),
        }
        time::sleep(RETRY).await;
    }
}

/// Makes the target fetch the images of the tasks that the move will stop.
///
/// Only a requested move fails. An automatic move keeps trying, because its failure would stop the tasks of a drained node.
async fn fetch_images(store: &Store, hub: &Hub, moving: Move) -> Result<(), Failure> {
    let mut backoff = Backoff::new(RETRY, MAX_IMAGE_RETRY);
    'attempt: loop {
        let images = volumes::required_images(&store.state(), moving);
        for fetch in images {
            let image = fetch.image.clone();
            if let Err(failure) = relay::execute(hub, moving.to, &Open::FetchImage(fetch)).await {
                let error = error_chain(&failure.problem);
                warn!(image, node.id = %moving.to, error, "failed to fetch an image on the target of a volume move");
                if moving.is_requested {
                    return Err(failure);
                }
                let delay = backoff.next_jittered(&mut rand::rng());
                time::sleep(delay).await;
                continue 'attempt;
            }
        }
        return Ok(());
    }
}

async fn copy_volumes(hub: &Hub, transfer: &Transfer) -> Result<(), Failure> {
    let (moving, is_final) = (transfer.moving, transfer.is_final());
    let phase = moving.phase.as_str();
    for volume in transfer.volumes.iter().filter(|v| !v.is_replicated) {
        let request = |epoch, action| {
            Open::Volume(VolumeRequest {
                name: volume.name.clone(),
                epoch,
                action,
            })
        };
        let (first_use, first_epoch) = (volume.first_use, volume.first_epoch);
        let send = request(
            volume.epoch,
            VolumeAction::Send {
                is_final,
                first_use,
            },
        );
        let receive = request(
            moving.epoch,
            VolumeAction::Receive {
                is_final,
                first_epoch,
            },
        );
        let began = Instant::now();
        let copied = relay::copy(hub, (moving.from, &send), (moving.to, &receive)).await;
        let bytes = copied.inspect_err(|failure| {
            let error = error_chain(&failure.problem);
            warn!(volume.name = volume.name, node.id = %failure.node, phase, error, "failed to copy a volume");
        })?;
        let elapsed_ms = began.elapsed().as_millis();
        info!(
            volume.name = volume.name,
            phase, bytes, elapsed_ms, "copied a volume"
        );
    }
    Ok(())
}

/// Periodically deletes the copies that moves have left behind. Never returns.
async fn discard_expired(store: &Store, hub: &Hub) {
    time::sleep(EXPIRY_DELAY).await;
    loop {
        let expired = volumes::discards(&store.state(), clock::now());
        for discard in expired {
            // An earlier deletion may have taken long, and a deposed leader's state is outdated.
            let state = store.read().await;
            let is_due = |state: Arc<State>| {
                // A request would cancel the node's transfer.
                let is_busy = |t: &Transfer| [t.moving.from, t.moving.to].contains(&discard.node);
                volumes::discards(&state, clock::now()).contains(&discard)
                    && !volumes::transfers(&state).iter().any(is_busy)
            };
            if !state.is_ok_and(is_due) {
                continue;
            }
            let Discard { node, name, epoch } = discard;
            let action = VolumeAction::Discard;
            let request = VolumeRequest {
                name,
                epoch,
                action,
            };
            match relay::execute(hub, node, &Open::Volume(request.clone())).await {
                Ok(()) => {
                    info!(volume.name = request.name, node.id = %node, "deleted the expired copy of a moved volume");
                }
                Err(error) => {
                    let error = error_chain(&error.problem);
                    warn!(volume.name = request.name, node.id = %node, error, "failed to delete the expired copy of a moved volume");
                }
            }
        }
        time::sleep(EXPIRY_INTERVAL).await;
    }
}
