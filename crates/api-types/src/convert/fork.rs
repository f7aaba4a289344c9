//! Applies the rules of a [fork](shoal_types::fork) to the specs that a client is about to send.

use std::mem::take;

use shoal_types::{
    NetworkId,
    fork::{Fork, Ids, Refusal},
    object::{self, ForkPurpose},
    spec::{NetworkSpec, Zone},
};

use super::{Resolve, Result, SpecError, service_spec, service_spec_out};
use crate::wire;

#[cfg(test)]
mod tests;

/// The network of the services that name none.
const BRIDGE: &str = "bridge";

/// Gives temporary IDs to networks, which need not exist yet.
struct Networks<'a>(Vec<&'a str>);

impl Resolve for Networks<'_> {
    fn network(&self, reference: &str) -> Option<NetworkId> {
        if reference == "host" || reference == NetworkId::HOST.as_str() {
            return Some(NetworkId::HOST);
        }

        let index = self.0.iter().position(|name| *name == reference)?;
        format!("{index:025}").parse().ok()
    }

    /// A fork has no schedules.
    fn time_zone(&self, _name: &str) -> Option<Zone> {
        Some(Zone::default())
    }
}

impl From<Refusal> for SpecError {
    fn from(refusal: Refusal) -> Self {
        Self::invalid(refusal.field, refusal.message)
    }
}

impl wire::ForkStatus {
    /// Returns the rules that the leader applies to this fork.
    pub fn rules(&self) -> Fork {
        let record = object::Fork {
            source: self.source.clone(),
            purpose: ForkPurpose::parse(&self.purpose).unwrap_or_default(),
            paths: self.paths.iter().map(Into::into).collect(),
            restored_paths: self.restored_paths.iter().map(Into::into).collect(),
            empty: self.empty.iter().cloned().collect(),
            ..object::Fork::default()
        };
        record.rules(&self.name)
    }
}

/// Adapts a service that refers to its networks by name. Its secrets and configs stay as they are.
pub fn fork_service(fork: &Fork, spec: &wire::ServiceSpec) -> Result<wire::ServiceSpec> {
    let attached = spec.task_template.networks.iter().chain(&spec.networks);
    let networks = Networks(
        attached
            .map(|own| own.target.as_str())
            .chain([BRIDGE])
            .collect(),
    );
    let ids = Ids {
        bridge: networks.network(BRIDGE),
        ..Ids::default()
    };

    let mut bare = spec.clone();
    let container = bare.container_mut();
    let files = (take(&mut container.secrets), take(&mut container.configs));
    let stored = fork.service(&service_spec(bare, None, &networks)?, &ids)?;

    let mut adapted = service_spec_out(&stored, false);
    let container = adapted.container_mut();
    (container.secrets, container.configs) = files;
    for (attachment, name) in adapted.task_template.networks.iter_mut().zip(networks.0) {
        attachment.target = fork.rename(name);
    }
    Ok(adapted)
}

pub fn fork_network(fork: &Fork, network: &wire::NetworkCreate) -> Result<wire::NetworkCreate> {
    let spec = fork.network(&NetworkSpec {
        name: network.name.clone(),
        labels: network.labels.clone(),
        driver: network.driver.clone(),
        driver_options: network.options.clone(),
        ingress: network.ingress,
        ..NetworkSpec::default()
    })?;

    Ok(wire::NetworkCreate {
        name: spec.name,
        labels: spec.labels,
        driver: spec.driver,
        options: spec.driver_options,
        internal: spec.internal,
        attachable: spec.attachable,
        enable_ipv6: network.enable_ipv6,
        ..wire::NetworkCreate::default()
    })
}
