//! Exposes the manager's pure decision functions to the simulation, which supplies its own clock, log and network. This is not
//! a stable interface.

use shoal_raft_store::State;
use shoal_types::{ServiceId, spec::ServiceSpec};

use crate::control::{ControlError, validate};
pub use crate::{
    brain::{Brain, Plan},
    cluster::standing::{Repair, Standing},
    control::{network::create_network, service::create_service},
    dispatch::{Confirmed, SharedParts, Stops, assignment_message, assignments, assignments_with},
    liveness::Liveness,
    reconcile::{GATHER, Pace, RESYNC, RETRY, observe},
    root_rotation::{advance as advance_rotation, required_roots},
    routing::IdleServices,
    volumes::{
        Discard, Transfer, TransferredVolume, VolumeError, discards, move_volume, release_volume,
        set_volume_home, transfers,
    },
};

/// Validates the new spec of service `id`, as `Control::update_service` does.
pub fn check_update(state: &State, id: ServiceId, spec: &ServiceSpec) -> Result<(), ControlError> {
    validate::service(state, Some(id), spec)
}
