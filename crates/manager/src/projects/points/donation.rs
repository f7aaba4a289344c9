//! Gives a project the data of another one, after a fork has prepared it.
//!
//! The fork has the project's services and the [donor's](shoal_types::fork::Setup::donor) data. Its
//! volumes are captured, and then restored in place of the project's own. The project therefore
//! never has the data in its original form, and the restore keeps what it replaces.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    NodeId,
    object::{ForkPhase, Kind, Point, PointCause, PointSource},
    wire::{SnapshotKind, capture::Request},
};

use super::{
    capture, copies,
    loaded::{Loaded, current_objects},
    local,
    select::Listed,
};
use crate::{ControlError, hub::Hub};

/// Returns the point that [`take_snapshots`] will make of `fork`, under the names of `stack`.
pub(super) fn load(
    state: &State,
    stack: &str,
    name: &str,
) -> Result<(Listed, Loaded), ControlError> {
    let is_alive = state
        .project(name)
        .is_some_and(|own| own.body.removal.is_none());
    let fork = state.fork_of(name);
    let fork = fork.filter(|own| is_alive && own.source == stack && own.phase == ForkPhase::Ready);
    let (fork, donor) = fork
        .and_then(|own| Some((own, own.setup.donor.as_ref()?)))
        .ok_or_else(|| ControlError::not_found(Kind::Project, name))?;

    let now = clock::now();
    let snapshot = local::new_id(SnapshotKind::Deployment.prefix(), now);
    let mut point = Point {
        id: format!("copy-of-{donor}"),
        at: fork.point.as_ref().map_or(now, |(_, at)| *at),
        ..Point::default()
    };
    let mut copy = BTreeMap::new();
    for (volume, own) in &fork.volumes {
        if let Some(replaced) = &own.replaces {
            let (node, name) = (own.node, snapshot.clone());
            point
                .volumes
                .insert(replaced.clone(), PointSource::Snapshot { node, name });
            copy.insert(replaced.clone(), volume.clone());
        }
    }

    let listed = Listed {
        id: point.id.clone(),
        at: point.at,
        cause: PointCause::Deployment,
        is_complete: true,
        deployment: None,
        backup: None,
        is_own: true,
        defect: None,
    };
    let loaded = Loaded {
        project: current_objects(state, stack, &point)?,
        point,
        backup: None,
        copy: Some(copy),
    };
    Ok((listed, loaded))
}

/// Takes the snapshots that the result of [`load`] names. They end with the fork's volumes.
pub(super) async fn take_snapshots(
    hub: &Hub,
    state: &State,
    loaded: &Loaded,
) -> Result<(), ControlError> {
    let mut requests = BTreeMap::<NodeId, Request>::new();
    for (replaced, volume) in loaded.copy.iter().flatten() {
        if let Some(PointSource::Snapshot { node, name }) = loaded.point.volumes.get(replaced) {
            let epoch =
                copies::epoch_on(state, volume, *node).map_err(ControlError::precondition)?;
            let request = requests.entry(*node).or_insert_with(|| Request {
                snapshot: name.clone(),
                volumes: BTreeMap::new(),
                is_alone: false,
                fork: None,
            });
            request.volumes.insert(volume.clone(), epoch);
        }
    }

    let point = Box::pin(capture::run(hub, state, requests, Point::default())).await;
    if point.is_complete() {
        return Ok(());
    }
    let message = format!("failed to capture {}", local::lacks(&point.missing));
    Err(ControlError::precondition(message))
}
