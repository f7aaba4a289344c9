//! What becomes of a service's spec in the cluster, for clients that want to know before they send it.

use serde_json::Value;
use shoal_types::NetworkId;

use super::{Resolve, SpecError, service_spec, service_spec_out};
use crate::wire::{self, json};

fn malformed(error: impl std::error::Error) -> SpecError {
    SpecError::invalid("", error.to_string())
}

struct Nowhere;

impl Resolve for Nowhere {
    fn network(&self, _reference: &str) -> Option<NetworkId> {
        None
    }
}

/// The spec in the API's own words, the same for all specs that mean the same, and without what it refers to by id: networks,
/// secrets and configs. An error says what is wrong with it whatever cluster it is sent to; `None` if it asks for more than this
/// build can do.
pub fn kept_spec(spec: &Value) -> Result<Option<Value>, SpecError> {
    let mut spec = spec.clone();
    let task = &mut spec["TaskTemplate"];
    if let Some(task) = task.as_object_mut() {
        task.remove("Networks");
    }
    if let Some(container) = task["ContainerSpec"].as_object_mut() {
        container.remove("Secrets");
        container.remove("Configs");
    }
    let spec: wire::ServiceSpec = json::from_value(spec).map_err(malformed)?;
    match service_spec(spec, None, &Nowhere) {
        Ok(mut spec) => {
            spec.extensions.client_diff = None;
            // By way of the text, in which a ratio has its shortest digits.
            let text = json::to_bytes(&service_spec_out(&spec, false));
            let kept = serde_json::from_slice(&text);
            kept.map(Some).map_err(malformed)
        }
        Err(error @ SpecError::Invalid { .. }) => Err(error),
        Err(_) => Ok(None),
    }
}
