//! The leader's loop that advances the restores of projects, and deletes expired points.

use std::{sync::Arc, time::Duration};

use shoal_raft_store::{Change, ProposeError, State, Store};
use shoal_transport::clock;
use shoal_types::{
    NodeId,
    object::{Kind, LocalPoint, Point, PointSource, kind, project::Restore},
    wire::SnapshotRequest,
};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::{local, restore};
use crate::{hub::Hub, projects::stacks::is_down, propose, transfer::operations::call};

const RESTORE_INTERVAL: Duration = Duration::from_millis(50);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Runs for one term of leadership, until it is dropped.
pub(crate) async fn run(store: &Store, hub: &Hub) {
    tokio::join!(advance_restores(store), expire_points(store, hub));
}

async fn advance_restores(store: &Store) {
    let mut states = store.watch();
    let has_work = |state: &Arc<State>| state.restores().any(|(_, own)| own.progress.is_active());

    while states.wait_for(has_work).await.is_ok() {
        let state = store.state();
        for (stack, record) in state.restores().collect::<Vec<_>>() {
            if let Err(error) = step(store, &state, stack, record).await {
                debug!(%error, stack, "failed to advance the restore of a project");
            }
        }
        sleep(RESTORE_INTERVAL).await;
    }
}

async fn step(
    store: &Store,
    state: &State,
    stack: &str,
    record: &Restore,
) -> Result<(), ProposeError> {
    let changes = restore::advance(state, stack, record, clock::now(), &mut rand::rng());
    if changes.is_empty() {
        return Ok(());
    }

    match store.propose(propose::command(changes)).await {
        Err(error @ ProposeError::TooLarge { .. }) => {
            let changes = restore::abort(state, stack, record, error.to_string(), clock::now());
            store.propose(propose::command(changes)).await.map(drop)
        }
        result => result.map(drop),
    }
}

async fn expire_points(store: &Store, hub: &Hub) {
    let mut states = store.watch();
    let has_points = |state: &Arc<State>| state.list::<kind::LocalPoint>().next().is_some();

    while states.wait_for(has_points).await.is_ok() {
        sleep(EXPIRY_INTERVAL).await;
        let state = store.state();
        for record in local::expired(&state, clock::now()) {
            delete(store, hub, &state, record).await;
        }
    }
}

/// The record goes first, so that no restore starts from a point that is being deleted.
async fn delete(store: &Store, hub: &Hub, state: &State, record: &LocalPoint) {
    let point = &record.body.point;
    let awaits_node = removals(state, point)
        .iter()
        .any(|(node, _)| is_down(state, *node));
    let removal = vec![Change::remove_named(Kind::LocalPoint, record.id.erase())];

    if !awaits_node && store.propose(propose::command(removal)).await.is_ok() {
        delete_snapshots(hub, state, point).await;
    }
}

pub(super) async fn delete_snapshots(hub: &Hub, state: &State, point: &Point) {
    for (node, request) in removals(state, point) {
        if let Err(failure) = call(hub, node, request).await {
            let error = failure.describe(state);
            warn!(
                point = point.id,
                error, "failed to delete a snapshot of a restore point"
            );
        }
    }
}

fn removals(state: &State, point: &Point) -> Vec<(NodeId, SnapshotRequest)> {
    let removal = |(volume, source)| match source {
        PointSource::Snapshot {
            node,
            name: snapshot,
        } if state.node(&node).is_some() => {
            Some((node, SnapshotRequest::Remove { volume, snapshot }))
        }
        _ => None,
    };
    point
        .volumes
        .clone()
        .into_iter()
        .filter_map(removal)
        .collect()
}
