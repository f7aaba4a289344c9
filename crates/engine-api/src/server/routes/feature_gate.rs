//! Refuses requests for new features on the manager that receives them, while a node is too old.
//!
//! The leader's store makes the same check, but the leader may be the old node. It would store an option as a plain label
//! without effect, or answer a new route with "page not found".

use axum::{Extension, response::Response};
use shoal_api_types::convert::options;
use shoal_types::format::FeatureLevel;

use crate::{
    server::{backend::Backend, error::ApiResult, leader_proxy::LeaderRequest, query::Query},
    swarm::ControlError,
    wire::{self, json},
};

/// Forwards a request that always needs [`FeatureLevel::DATA`].
pub(crate) async fn data(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require_data(&backend)?;
    leader.send().await
}

/// Forwards the update of a secret or config.
pub(crate) async fn replacement(
    backend: Backend,
    query: Query,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    if query.flag("replace") {
        require_data(&backend)?;
    }
    leader.send().await
}

/// Forwards the spec of the swarm.
pub(crate) async fn options(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    check_options(&backend, leader.body())?;
    leader.send().await
}

/// Requires [`FeatureLevel::DATA`] if the JSON of a service's or the swarm's spec has a label that is an option.
pub(super) fn check_options(backend: &Backend, spec: &[u8]) -> ApiResult<()> {
    let has_options = || {
        json::from_slice::<wire::Labelled>(spec).is_ok_and(|spec| options::has_any(&spec.labels))
    };
    match require_data(backend) {
        Err(error) if has_options() => Err(error),
        _ => Ok(()),
    }
}

fn require_data(backend: &Backend) -> ApiResult<()> {
    if let Some(control) = backend.membership.control() {
        let admitted = control.local_state().admit(FeatureLevel::DATA);
        admitted.map_err(ControlError::from)?;
    }
    Ok(())
}
