//! Which volumes belong together.

pub(crate) mod host_paths;
pub(crate) mod linked;
pub(crate) mod members;

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::object::Volume;

use self::linked::VolumeSet;
use super::nodes::copy_on;

/// Returns the other volumes that the tasks of `volume` use with it.
pub(crate) fn companions(state: &State, volume: &Volume) -> Vec<String> {
    let mut names = VolumeSet::of(state, volume).names();
    names.retain(|name| *name != volume.name);
    names
}

/// Returns the epochs of the images among `volume` and its companions.
pub(crate) fn images_with(state: &State, volume: &Volume) -> BTreeMap<String, u64> {
    let home = volume.body.home.and_then(|home| state.node(&home));
    let images = VolumeSet::of(state, volume)
        .volumes
        .into_iter()
        .filter(|volume| {
            let copy = home.and_then(|home| copy_on(home, &volume.name));
            // Reports lag, and a snapshot must fail rather than leave out an image.
            let protect = volume.extensions.protect.as_ref();
            let is_expected =
                volume.body.has_data && protect.is_some_and(|protect| protect.is_image());
            copy.map_or(is_expected, |copy| copy.is_image)
        });
    images.map(|v| (v.name.clone(), v.body.epoch)).collect()
}
