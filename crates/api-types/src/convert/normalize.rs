//! Predicts how the cluster stores a service spec, for `stack deploy`.

use std::mem::take;

use shoal_types::{NetworkId, spec::Zone};

use super::{
    attachment::Resolve, error::SpecError, service::service_spec, service_out::service_spec_out,
};
use crate::wire;

struct NoNetworks;

impl Resolve for NoNetworks {
    fn network(&self, _reference: &str) -> Option<NetworkId> {
        None
    }

    /// Accepts any name, because only the cluster knows its zones, and the normalized spec does not show the rule.
    fn time_zone(&self, _name: &str) -> Option<Zone> {
        Some(Zone::default())
    }
}

/// Normalizes a spec, so that equivalent specs are equal. Networks, secrets and configs are left unchanged.
///
/// Fails if every cluster would reject the spec. Returns `None` if the spec needs a feature that this version of Shoal lacks.
pub fn kept_spec(spec: &wire::ServiceSpec) -> Result<Option<wire::ServiceSpec>, SpecError> {
    let mut spec = spec.clone();
    let networks = take(&mut spec.task_template.networks);
    let container = spec.task_template.container_spec.as_mut();
    let files =
        container.map(|container| (take(&mut container.secrets), take(&mut container.configs)));
    match service_spec(spec, None, &NoNetworks) {
        Ok(mut spec) => {
            spec.extensions.client_diff = None;
            let mut spec = service_spec_out(&spec, false);
            spec.task_template.networks = networks;
            let container = spec.container_mut();
            (container.secrets, container.configs) = files.unwrap_or_default();
            Ok(Some(spec))
        }
        Err(error @ SpecError::Invalid { .. }) => Err(error),
        Err(_) => Ok(None),
    }
}
