//! Chooses the backup of each volume, and creates the records that make its tasks wait for it.

use std::collections::{BTreeMap, BTreeSet};

use rand::{Rng, RngExt as _};
use shoal_raft_store::{Change, Rejection, State};
use shoal_types::{
    ClusterId, Id, NodeId, Timestamp,
    object::{OperationSource, Recovery, Volume, VolumeState},
    wire::backup::Backup,
};

use super::content::Content;
use crate::{
    draft::Draft,
    volumes::{Restore, future_volumes, start_restore},
};

/// The backups of each volume, or why they could not be listed.
pub(super) type Listings = BTreeMap<String, Result<Vec<Backup>, String>>;

/// A volume that has not got its data yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredVolume {
    pub name: String,
    /// The backup and the node that restores it, or why the volume stays missing.
    pub source: Result<(Backup, NodeId), String>,
}

/// Returns the names of the volumes that may have had data.
pub(super) fn names(content: &Content) -> BTreeSet<String> {
    let homed = content
        .state
        .volumes()
        .filter(|old| old.body.home.is_some() || old.extensions.awaits_restore);
    let homed = homed.map(|old| old.name.clone());
    // A volume may have been claimed and backed up after the backup of the cluster.
    homed
        .chain(future_volumes(&content.state))
        .chain(content.volumes_without_home.clone())
        .collect()
}

/// Returns the newest backup of the highest epoch. Other clusters' backups count only if `cluster`
/// has none, as when it was lost again soon after its own recovery.
pub(super) fn choose(
    backups: &[Backup],
    cluster: Option<ClusterId>,
    at: Option<Timestamp>,
) -> Option<&Backup> {
    let eligible = backups
        .iter()
        .filter(|backup| at.is_none_or(|at| backup.time <= at));
    eligible.max_by_key(|backup| (Some(backup.cluster) == cluster, backup.epoch, backup.time))
}

/// Adds a record that awaits a restore for each volume that has had data.
pub(super) fn add_records(
    draft: &mut Draft,
    content: &Content,
    recovery: &Recovery,
    listings: &Listings,
    rng: &mut impl Rng,
) -> Result<(), Rejection> {
    for (name, listing) in listings {
        let old = content.state.volume(name);
        let is_unused = old.is_none_or(|old| !old.body.must_exist())
            && !content.volumes_without_home.contains(name)
            && listing.as_ref().is_ok_and(Vec::is_empty);
        if is_unused || draft.state.volume(name).is_some() {
            continue;
        }

        // The new cluster's backups must outrank all earlier ones.
        let epochs = listing.iter().flatten().map(|backup| backup.epoch);
        let highest = epochs.chain(old.map(|old| old.body.last_epoch)).max();
        let epoch = highest.unwrap_or(0).saturating_add(1);
        let home = old
            .and_then(|old| recovery.nodes.get(&old.body.home?))
            .copied();
        let users = old.map(|old| old.body.users.clone()).unwrap_or_default();
        let body = VolumeState {
            has_data: true,
            ..VolumeState::new(home, epoch, users, draft.now)
        };

        let mut volume = Volume::new(Id::from_random(rng.random()), name.as_str(), body);
        volume.extensions.protect = old.and_then(|old| old.extensions.protect.clone());
        volume.extensions.awaits_restore = true;
        draft.push(Change::create_named(volume))?;
    }
    Ok(())
}

/// Returns the change that starts the restore of a waiting volume, unless it has started.
pub(super) fn start(
    state: &State,
    name: &str,
    backup: &Backup,
    now: Timestamp,
) -> Result<Option<Change>, String> {
    let volume = state.volume(name);
    let Some(volume) =
        volume.filter(|own| own.extensions.awaits_restore && own.extensions.operation.is_none())
    else {
        return Ok(None);
    };

    let restore = Restore {
        name: name.to_owned(),
        source: OperationSource::Backup {
            volume: name.to_owned(),
            snapshot: backup.id.clone(),
        },
        node: None,
    };
    let change = start_restore(state, &restore, volume.id, now);
    change.map(Some).map_err(|error| error.to_string())
}

/// Tries the restores of the waiting volumes on a copy of `state`.
pub(super) fn plan(
    state: &State,
    lost: &State,
    listings: &Listings,
    now: Timestamp,
) -> Vec<RecoveredVolume> {
    let cluster = lost.cluster().map(|cluster| cluster.id);
    let at = state.recovery().and_then(|recovery| recovery.at);
    let mut draft = Draft::new(state.clone(), now);
    let mut source = |name: &str, backups: &[Backup]| -> Result<(Backup, NodeId), String> {
        let had_backup = lost
            .backup_record(name)
            .is_some_and(|own| own.body.last.is_some());
        let backup = choose(backups, cluster, at).ok_or(match backups {
            [] if had_backup => "it has no backup any more, because its repository was removed",
            [] => "it has no backup",
            _ => "all of its backups are newer than the time of --at",
        })?;
        if let Some(change) = start(&draft.state, name, backup, now)? {
            draft.push(change).map_err(|error| error.to_string())?;
        }
        let operation = draft
            .state
            .volume(name)
            .and_then(|own| own.extensions.operation.as_ref());
        Ok((
            backup.clone(),
            operation.ok_or("no node can restore it")?.node,
        ))
    };

    let mut volumes = Vec::new();
    for (name, listing) in listings {
        if state
            .volume(name)
            .is_some_and(|own| own.extensions.awaits_restore)
        {
            volumes.push(RecoveredVolume {
                name: name.clone(),
                source: listing.clone().and_then(|backups| source(name, &backups)),
            });
        }
    }
    volumes
}
