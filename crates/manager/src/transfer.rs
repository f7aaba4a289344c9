//! The leader's loop that copies the data of moving volumes, and deletes expired copies.
//!
//! The state records each move and its phase, so this loop keeps nothing that a new leader would need. It runs one job for each move
//! that has data to copy, commits the result, and drops a job as soon as the state no longer asks for it.

mod relay;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_raft_store::{ProposeError, State, Store};
use shoal_transport::clock;
use shoal_types::wire::{VolumeAction, VolumeRequest};
use tokio::time::{self, Instant};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{info, warn};

use crate::{
    error_chain,
    hub::Hub,
    propose,
    volumes::{self, Discard, Transfer},
};

/// The delay after a state change, so that a busy cluster's changes are handled in batches.
const GATHER: Duration = Duration::from_millis(20);
/// The delay before a failed commit is retried.
const RETRY: Duration = Duration::from_secs(1);
/// The delay before a new leader first looks for expired copies, and the interval after that.
const EXPIRY_DELAY: Duration = Duration::from_secs(10);
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

/// Runs whenever this manager is the leader, until `stop`.
pub(crate) async fn run(store: Store, hub: Arc<Hub>, stop: CancellationToken) {
    let mut leading = hub.sessions.leading();
    loop {
        let is_leading = *leading.borrow_and_update();
        // All arms are cancel-safe, because every step of a move can be repeated.
        tokio::select! {
            () = run_passes(&store, &hub), if is_leading => return,
            () = discard_expired(&store, &hub), if is_leading => return,
            changed = leading.changed() => if changed.is_err() { return },
            () = stop.cancelled() => return,
        }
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
        time::sleep(GATHER).await;
    }
}

/// Copies the volumes of `transfer`, and commits the result.
async fn run_pass(store: Store, hub: Arc<Hub>, transfer: Transfer) {
    let (moving, is_final) = (transfer.moving, transfer.is_final());
    let phase = moving.phase.as_str();
    let mut change = transfer.succeeded();
    for volume in &transfer.volumes {
        let request = |epoch, action| VolumeRequest {
            name: volume.name.clone(),
            epoch,
            action,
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
        match relay::copy(&hub, (moving.from, &send), (moving.to, &receive)).await {
            Ok(bytes) => {
                let elapsed_ms = began.elapsed().as_millis();
                info!(
                    volume.name = send.name,
                    phase, bytes, elapsed_ms, "copied a volume"
                );
            }
            Err(error) => {
                let node = store.state().node(&error.node).cloned();
                let node = node.map_or_else(
                    || error.node.to_string(),
                    |node| node.description.hostname.clone(),
                );
                let error = format!("node {node}: {}", error_chain(&error.problem));
                warn!(
                    volume.name = send.name,
                    phase, error, "failed to copy a volume"
                );
                change = transfer.failed(error);
                break;
            }
        }
    }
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
            match relay::execute(hub, node, &request).await {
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
