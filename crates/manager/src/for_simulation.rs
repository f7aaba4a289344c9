//! Exposes the manager's pure decision functions to the simulation, which supplies its own clock, log and network. This is not
//! a stable interface.

use shoal_raft_store::State;
use shoal_types::{ServiceId, Timestamp, spec::ServiceSpec};

pub use crate::{
    cluster::standing::{Repair, Standing},
    control::{network::create_network, service::create_service},
    dispatch::{Confirmed, SharedParts, Stops, assignment_message, assignments, assignments_with},
    liveness::Liveness,
    pace::Pace,
    planner::{Plan, Planner},
    reconcile::{DEBOUNCE, RESYNC, RETRY, observe},
    root_rotation::{advance as advance_rotation, required_roots},
    routing::IdleServices,
    volumes::{
        Discard, Transfer, TransferredVolume, VolumeError, discards, knows_sent_copies,
        move_volume, release_volume, set_volume_home, transfers,
    },
};
use crate::{
    control::{ControlError, validate},
    problems::{Problem, Tracker},
    usage::ClusterUsage,
};

/// Validates the new spec of service `id`, as `Control::update_service` does.
pub fn check_update(state: &State, id: ServiceId, spec: &ServiceSpec) -> Result<(), ControlError> {
    validate::service(state, Some(id), spec)
}

/// Returns the problems that `shoal status` lists if `state` does not change for five minutes.
pub fn lasting_problems(state: &State, now: Timestamp) -> Vec<Problem> {
    let (mut tracker, usage) = (Tracker::new(state), ClusterUsage::default());
    tracker.update(state, &usage, now);

    let later = now.after(std::time::Duration::from_mins(5));
    tracker.update(state, &usage, later).0.list
}

/// A pass over the whole state, which returns the number of its results.
pub type Pass = fn(&State, Timestamp) -> usize;

/// The first pass of each controller other than [`Planner`].
pub const PASSES: [(&str, Pass); 8] = [
    ("assignments", |state, _| {
        let mut shared = SharedParts::default();
        state
            .nodes()
            .map(|node| assignments_with(&mut shared, state, node.id).tasks.len())
            .sum()
    }),
    ("backups", crate::backups::plan::count_jobs),
    ("changes since a backup", |state, _| {
        usize::from(crate::recovery::fingerprint(state) != 0)
    }),
    ("balance", |state, now| {
        crate::balance::plan(state, &ClusterUsage::default(), now)
            .moves
            .len()
    }),
    ("certificates", crate::certify::plan::count_changes),
    ("checks", |state, _| {
        crate::projects::checks::run::count_watched(state)
    }),
    ("problems", |state, now| lasting_problems(state, now).len()),
    ("transfers", |state, now| {
        transfers(state).len() + discards(state, now).len()
    }),
];
