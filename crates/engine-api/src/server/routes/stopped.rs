//! Checks the settings that a deploy token stores in the label of a stopped service.
//!
//! An administrator's `shoal project start` applies them, so the token must be allowed to itself.

use serde_json::Value;
use shoal_manager::{Confinement, State};
use shoal_types::object::project::STOPPED_LABEL;

use super::{route_labels, services::Resolve};
use crate::{
    convert,
    server::error::{ApiError, ApiResult},
    wire,
};

pub(super) fn check(
    state: &State,
    confinement: Option<Confinement<'_>>,
    spec: &wire::ServiceSpec,
) -> ApiResult<()> {
    let (Some(confinement), Some(label)) = (confinement, spec.labels.get(STOPPED_LABEL)) else {
        return Ok(());
    };
    let started = started(spec.clone(), label).ok_or_else(|| {
        let message = format!("invalid label {STOPPED_LABEL}: only shoal project stop sets it");
        ApiError::bad_request(message).with_field("Labels")
    })?;

    let mut started = convert::service_spec(started, None, &Resolve(state))?;
    let stored = state.service_named(&spec.name).map(AsRef::as_ref);
    route_labels::apply(state, stored, &mut started)?;
    Ok(confinement.service(state, &started)?)
}

/// Returns `spec` with the settings of its label.
fn started(mut spec: wire::ServiceSpec, label: &str) -> Option<wire::ServiceSpec> {
    spec.labels.remove(STOPPED_LABEL);
    for (key, value) in serde_json::from_str::<serde_json::Map<String, Value>>(label).ok()? {
        match key.as_str() {
            "labels" => spec
                .labels
                .extend(serde_json::from_value::<wire::Map>(value).ok()?),
            "ports" => {
                let ports: Vec<wire::PortConfig> = serde_json::from_value(value).ok()?;
                spec.endpoint_spec
                    .get_or_insert_default()
                    .ports
                    .extend(ports);
            }
            "mounts" => {
                // The manager marks the volumes and images in the label by these exact types.
                let is_plain = |mount: &Value| {
                    matches!(
                        mount["Type"].as_str(),
                        Some("volume" | "image" | "bind" | "tmpfs")
                    )
                };
                if !value.as_array()?.iter().all(is_plain) {
                    return None;
                }
                let mounts: Vec<wire::Mount> = serde_json::from_value(value).ok()?;
                spec.container_mut().mounts.extend(mounts);
            }
            _ => {}
        }
    }
    (!spec.labels.contains_key(STOPPED_LABEL)).then_some(spec)
}
