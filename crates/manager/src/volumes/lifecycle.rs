//! The changes that all operations on a volume share.

use shoal_raft_store::{Change, State};
use shoal_types::{Timestamp, object::Volume};

use super::{
    error::VolumeError,
    nodes::{is_lost, node_name},
};

/// Returns the epoch for a new claim of the volume.
pub(crate) fn claim_epoch(state: &State, name: &str, now: Timestamp) -> u64 {
    let millis = u64::try_from(now.0 / 1_000_000).unwrap_or(0);
    let used = state.volume(name).map_or(0, |v| v.body.last_epoch);
    // Restored managers may not know the newest epoch.
    let reported = state.volume_copies(name).map(|(_, copy)| copy.epoch);
    let replicas = state
        .nodes()
        .filter_map(|node| node.description.extensions.replicas.get(name));
    let reported = reported.chain(replicas.map(|replica| replica.epoch));
    millis.max(reported.fold(used, u64::max).saturating_add(1))
}

pub(crate) fn check_at_rest(state: &State, volume: &Volume) -> Result<(), VolumeError> {
    // An operation on a lost node may never end, so a user can override it.
    let operation = volume.extensions.operation.as_deref();
    if operation.is_some_and(|operation| !is_lost(state, operation.node)) {
        let name = volume.name.clone();
        return Err(VolumeError::Busy { name });
    }

    volume.body.moving.map_or(Ok(()), |moving| {
        Err(VolumeError::Moving {
            name: volume.name.clone(),
            node: node_name(state, moving.to),
        })
    })
}

/// Returns a change that is rejected if the volume has changed in the meantime.
pub(crate) fn edited(volume: &Volume, edit: impl FnOnce(&mut Volume)) -> Change {
    let mut updated = volume.clone();
    edit(&mut updated);
    Change::update_named(volume.meta.version, updated.into())
}
