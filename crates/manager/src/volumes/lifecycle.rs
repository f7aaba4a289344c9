//! Decides which action may start during which [`Activity`] of a volume.
//!
//! Every operation asks here first, and then checks only its own arguments. The transitions are
//! defined with [`Activity`], because the replicated state applies some of them.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_types::{
    Timestamp,
    object::{Activity, Volume},
};

use super::{
    copies::outdated::outdated,
    error::VolumeError,
    nodes::{is_lost, node_name},
};

/// An activity that has made no progress for this long may never end.
const STALL_TIME: Duration = Duration::from_mins(1);

/// Something that a user or the leader wants to do with a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Move,
    Restore,
    /// Turns a directory into an image.
    Convert,
    Snapshot,
    Backup,
    Failover,
    Merge,
    /// Declares one copy to be the current data.
    Home,
    Release,
    /// Deletes superseded copies, or the record of a volume that a user has removed.
    Remove,
}

/// Whether an action may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    Yes,
    No,
    /// On a user's request, if the node that must end the activity is down or was removed.
    IfLost,
    /// Like `IfLost`, and also if the activity has stalled.
    IfStalled,
}

/// The table of the life cycle. A test copies it to `ARCHITECTURE.md`.
#[expect(clippy::match_same_arms, reason = "the arms are grouped by activity")]
pub(crate) fn rule(activity: Activity, action: Action) -> Rule {
    use Action::{
        Backup, Convert, Failover, Home, Merge, Move, Release, Remove, Restore, Snapshot,
    };
    use Activity::{Copying, Idle, Missing, Promoting, Released, Replacing, Staging, Switching};

    match (activity, action) {
        (Idle, _) => Rule::Yes,

        // There is no current data to read.
        (Released | Missing, Restore | Merge | Home | Release | Remove) => Rule::Yes,
        (Released | Missing, Move | Convert | Snapshot | Backup | Failover) => Rule::No,

        // A move ends by itself when it loses a node, so no user needs to override it.
        (Copying | Switching, Snapshot | Failover) => Rule::Yes,
        (Copying, Backup) => Rule::Yes,
        (Switching, Backup) => Rule::IfStalled,
        (Copying | Switching, Move | Restore | Convert | Merge | Home | Release | Remove) => {
            Rule::No
        }

        // Only its node knows whether an operation has replaced the data, so it may never end.
        (Staging | Replacing, Snapshot | Failover) => Rule::Yes,
        (Staging | Replacing, Backup) => Rule::IfStalled,
        (Staging | Replacing, Restore | Home | Release) => Rule::IfLost,
        (Staging | Replacing, Move | Convert | Merge | Remove) => Rule::No,

        // The home has only a replica, which a restore would not keep as the replaced data. The
        // rounds of a move wait for the promotion.
        (Promoting, Move | Failover | Home | Release) => Rule::Yes,
        (Promoting, Restore | Backup) => Rule::IfStalled,
        (Promoting, Convert | Snapshot | Merge | Remove) => Rule::No,
    }
}

/// Returns whether the leader may start `action` by itself.
pub(crate) fn permits(state: &State, volume: &Volume, action: Action) -> bool {
    rule_for(volume, action) == Rule::Yes && doubt(state, volume, action).is_none()
}

/// Checks whether a user may start `action`.
pub(crate) fn check(
    state: &State,
    volume: &Volume,
    action: Action,
    now: Timestamp,
) -> Result<(), VolumeError> {
    let has_lost_node = volume
        .destination()
        .is_some_and(|node| is_lost(state, node));
    let is_allowed = match rule_for(volume, action) {
        Rule::Yes => true,
        Rule::No => false,
        Rule::IfLost => has_lost_node,
        Rule::IfStalled => has_lost_node || has_stalled(volume, now),
    };
    if !is_allowed {
        return Err(refusal(state, volume));
    }

    doubt(state, volume, action).map_or(Ok(()), Err)
}

fn rule_for(volume: &Volume, action: Action) -> Rule {
    // The data stays missing until its restore has ended.
    if volume.extensions.awaits_restore && rule(Activity::Missing, action) == Rule::No {
        return Rule::No;
    }
    rule(volume.activity(), action)
}

fn has_stalled(volume: &Volume, now: Timestamp) -> bool {
    // The stored time is in the future after the clock was set back.
    let changed_at = volume.meta.updated_at;
    now.since(changed_at).max(changed_at.since(now)) >= STALL_TIME
}

/// Refuses a new epoch while another node may have newer data, which that epoch would outrank.
/// `Home` and `Release` are how a user ends the doubt.
fn doubt(state: &State, volume: &Volume, action: Action) -> Option<VolumeError> {
    let verb = match action {
        Action::Move => "move",
        Action::Restore => "be restored",
        Action::Convert => "be converted",
        Action::Failover => "fail over",
        Action::Snapshot
        | Action::Backup
        | Action::Merge
        | Action::Home
        | Action::Release
        | Action::Remove => return None,
    };

    let (reason, name) = (outdated(state, volume)?, volume.name.clone());
    Some(VolumeError::Outdated { name, verb, reason })
}

fn refusal(state: &State, volume: &Volume) -> VolumeError {
    let name = volume.name.clone();
    let node = volume
        .destination()
        .map(|node| node_name(state, node))
        .unwrap_or_default();

    match volume.activity() {
        Activity::Released => VolumeError::NoHome { name },
        Activity::Missing => VolumeError::Missing { name },
        Activity::Copying | Activity::Switching => VolumeError::Moving { name, node },
        Activity::Promoting => VolumeError::Promoting { name, node },
        Activity::Idle | Activity::Staging | Activity::Replacing => VolumeError::Busy { name },
    }
}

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

/// Returns a change that is rejected if the volume has changed in the meantime.
pub(crate) fn edited(volume: &Volume, edit: impl FnOnce(&mut Volume)) -> Change {
    let mut updated = volume.clone();
    edit(&mut updated);
    Change::update_named(volume.meta.version, updated.into())
}

#[cfg(test)]
pub(super) mod tests;
