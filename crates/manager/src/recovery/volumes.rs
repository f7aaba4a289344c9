//! Creates the records of the recovered volumes, and starts their restores.

use std::collections::BTreeSet;

use rand::{Rng, RngExt as _};
use shoal_raft_store::{Change, Rejection, State};
use shoal_types::{
    Id, NodeId, Timestamp,
    object::{OperationSource, Recovery, Replication, Volume, VolumeState},
    wire::backup::Backup,
};

use super::{
    content::Content,
    sources::{Listings, RecoverySource, Sources},
    survivors::Survivor,
};
use crate::{
    coverage::rules::excludes,
    draft::Draft,
    volumes::{Restore, future_volumes, lifecycle::claim_epoch, sets, start_restore},
};

/// A volume that has not got its data yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredVolume {
    pub name: String,
    /// The data and the new home, or why the volume stays missing.
    pub source: Result<(RecoverySource, NodeId), String>,
}

impl RecoveredVolume {
    pub(super) fn backup(&self) -> Option<(&Backup, NodeId)> {
        match &self.source {
            Ok((RecoverySource::Backup(backup), node)) => Some((backup, *node)),
            _ => None,
        }
    }
}

/// Returns the names of the volumes that may have had data.
pub(super) fn names(content: &Content) -> BTreeSet<String> {
    let homed = content
        .state
        .volumes()
        .filter(|old| old.body.home.is_some() || old.extensions.awaits_restore);
    // A directory that is no longer saved must not be overwritten with an old backup.
    let homed =
        homed.filter(|old| old.extensions.host_path.is_none() || !excludes(&content.state, old));
    let homed = homed.map(|old| old.name.clone());
    // A volume may have been claimed and backed up after the backup of the cluster.
    homed
        .chain(future_volumes(&content.state))
        .chain(content.volumes_without_home.clone())
        .collect()
}

/// Adds a record for each volume that has had data. Without a surviving copy, it awaits a restore.
pub(super) fn add_records(
    draft: &mut Draft,
    content: &Content,
    recovery: &Recovery,
    listings: &Listings,
    sources: &Sources,
    rng: &mut impl Rng,
) -> Result<(), Rejection> {
    let survivor = |name: &str| match sources.get(name) {
        Some(Ok(RecoverySource::Survivor(copy))) => Some(*copy),
        _ => None,
    };

    for (name, listing) in listings {
        let old = content.state.volume(name);
        let had_data = old.is_some_and(|old| old.body.must_exist())
            || content.volumes_without_home.contains(name);
        let is_unused = (!had_data || old.is_some_and(|old| excludes(&content.state, old)))
            && listing.as_ref().is_ok_and(Vec::is_empty)
            && survivor(name).is_none();
        if is_unused || draft.state.volume(name).is_some() {
            continue;
        }

        // The new cluster's backups must outrank all earlier ones.
        let epochs = listing.iter().flatten().map(|backup| backup.epoch);
        let highest = epochs.chain(old.map(|old| old.body.last_epoch)).max();
        let epoch =
            claim_epoch(&draft.state, name, draft.now).max(highest.unwrap_or(0).saturating_add(1));
        let home = old.and_then(|old| {
            let companions = sets::companions(&content.state, old);
            let beside = companions.iter().find_map(|other| survivor(other));
            beside
                .filter(|_| old.extensions.host_path.is_none())
                .map(|copy| copy.node)
                .or(recovery.nodes.get(&old.body.home?).copied())
        });
        let users = old.map(|old| old.body.users.clone()).unwrap_or_default();
        let body = VolumeState {
            has_data: true,
            ..VolumeState::new(home, epoch, users, draft.now)
        };

        let mut volume = Volume::new(Id::from_random(rng.random()), name.as_str(), body);
        volume.extensions.protect = old.and_then(|old| old.extensions.protect.clone());
        volume.extensions.host_path = old.and_then(|old| old.extensions.host_path.clone());
        volume.extensions.writers = old
            .map(|old| old.extensions.writers.clone())
            .unwrap_or_default();
        if let Some(old) = old.map(|old| &old.extensions) {
            volume.extensions.undone_in.clone_from(&old.undone_in);
            volume.extensions.hostnames.clone_from(&old.hostnames);
        }
        volume.extensions.awaits_restore = true;
        if let Some(copy) = survivor(name) {
            continue_on(draft, &mut volume, copy);
        }
        draft.push(Change::create_named(volume))?;
    }
    Ok(())
}

/// Makes a surviving copy the current data. The leader promotes a replica as after a failover.
fn continue_on(draft: &Draft, volume: &mut Volume, copy: Survivor) {
    let (epoch, now) = (volume.body.epoch, draft.now);
    let has_epoch = draft
        .state
        .volume_copies(&volume.name)
        .any(|(node, own)| node.id == copy.node && own.epoch == copy.epoch);

    if copy.round.is_some() {
        volume.fail_over(copy.node, epoch, now);
        volume.extensions.replication = Some(Box::new(Replication {
            epoch,
            origin: copy.epoch,
            promotion: copy.round,
            verified_at: now,
            ..Replication::default()
        }));
    } else if copy.epoch > 0 && has_epoch {
        volume.fail_over(copy.node, copy.epoch, now);
    } else {
        volume.claim(copy.node, epoch, true, now);
    }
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
        data_at: Some(backup.time),
        node: None,
    };
    let change = start_restore(state, &restore, volume.id, now);
    change.map(Some).map_err(|error| error.to_string())
}

/// Lists the volumes that lack their data in `before`. Tries their restores on a copy of `state`.
pub(super) fn plan(
    before: &State,
    state: &State,
    sources: &Sources,
    now: Timestamp,
) -> Vec<RecoveredVolume> {
    let mut draft = Draft::new(state.clone(), now);
    let mut home = |name: &str, source: &RecoverySource| -> Result<NodeId, String> {
        if let RecoverySource::Backup(backup) = source
            && let Some(change) = start(&draft.state, name, backup, now)?
        {
            draft.push(change).map_err(|error| error.to_string())?;
        }
        let node = draft.state.volume(name).and_then(|own| own.destination());
        node.ok_or_else(|| "no node can restore it".to_owned())
    };

    let is_open = |name: &str| {
        state
            .volume(name)
            .is_some_and(|own| own.extensions.awaits_restore || before.volume(name).is_none())
    };
    let open = sources.iter().filter(|(name, _)| is_open(name));
    open.map(|(name, source)| RecoveredVolume {
        name: name.clone(),
        source: source
            .clone()
            .and_then(|source| home(name, &source).map(|node| (source, node))),
    })
    .collect()
}
