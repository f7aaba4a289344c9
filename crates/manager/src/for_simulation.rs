//! The deciding parts of a manager for a simulation that brings its own time, log and network. It is
//! no interface: it changes with what it shows.

use shoal_raft_store::State;
use shoal_types::{ServiceId, spec::ServiceSpec};

use crate::control::{ControlError, validate};
pub use crate::{
    brain::{Brain, Plan},
    control::{network::create_network, service::create_service},
    dispatch::{assignments, news},
    liveness::Liveness,
    reconcile::{GATHER, Pace, RESYNC, RETRY, observe},
};

/// Validates the new spec of service `id`, as `Control::update_service` does.
pub fn check_update(state: &State, id: ServiceId, spec: &ServiceSpec) -> Result<(), ControlError> {
    validate::service(state, Some(id), spec)
}
