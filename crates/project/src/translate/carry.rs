//! Carries data over to the new name that a Compose file gives to its volume.
//!
//! Nothing is copied. The cluster records that the new name stands for the existing volume, so the
//! change takes no time, and a rollback or an undo finds every write.

use std::collections::BTreeMap;

use shoal_api_types::wire::{DataEntry, Mount};
use shoal_types::project_files::PATH_LABEL;

use crate::{
    error::{Error, Result},
    model::{desired::Desired, places::Storage, spec::mounts, stack::NAMESPACE},
};

/// Returns whether the mount has an ordinary volume that the stack itself would create.
pub(crate) fn is_plain_volume(mount: &Mount) -> bool {
    mount.volume_options.as_ref().is_some_and(|options| {
        options.labels.contains_key(NAMESPACE)
            && !options.labels.contains_key(PATH_LABEL)
            && options.driver_config.is_none()
    })
}

/// Points the mounts of each alias to its data. Returns a line for each alias in use.
pub(crate) fn apply(
    desired: &mut Desired,
    entries: &[DataEntry],
    storage: &Storage,
) -> Result<Vec<String>> {
    let entry_of = |mount: &Mount| {
        entries.iter().find(|entry| {
            !entry.alias.is_empty() && entry.alias == mount.source && is_plain_volume(mount)
        })
    };

    let mut names = BTreeMap::new();
    for mount in desired.specs().flat_map(mounts) {
        let (name, entry) = (&mount.source, entry_of(mount));
        let (source, subpath) =
            entry.map_or((name, ""), |entry| (&entry.source, entry.subpath.as_str()));
        if let Some(other) = names
            .insert((source, subpath), name)
            .filter(|other| *other != name)
        {
            return Err(Error::message(format!(
                "the volumes {other} and {name} would have the same data, because it was carried over from {source}. Give the volume that should start empty a new name"
            )));
        }
        if entry.is_some() && storage.has_files(name) {
            return Err(Error::message(format!(
                "the data of {name} was carried over from {source}, but a volume {name} with other data exists now. Select one in the Compose file, with name and external: true"
            )));
        }
    }

    let mut lines = BTreeMap::new();
    for mount in desired
        .services
        .iter_mut()
        .flat_map(|new| &mut new.spec.container_mut().mounts)
    {
        let Some(entry) = entry_of(mount) else {
            continue;
        };
        let options = mount.volume_options.get_or_insert_default();
        let path = format!("{}/{}", entry.subpath, options.subpath);
        path.trim_matches('/').clone_into(&mut options.subpath);
        mount.source.clone_from(&entry.source);

        let DataEntry { alias, source, .. } = entry;
        lines.insert(
            alias,
            format!("Volume {alias} has the data of {source}, and keeps that name in the cluster"),
        );
    }
    Ok(lines.into_values().collect())
}
