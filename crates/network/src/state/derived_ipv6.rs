//! Decides which containers get a derived IPv6 address in a network that has no IPv6 subnet.
//!
//! They need one only if the kernel forwards IPv6 clients to them: on this node without `userland_proxy`, or on a node whose release
//! has no proxy. A routed network always keeps the routes for such addresses, so containers that have one keep working.

use std::sync::Arc;

use super::State;
use crate::{bridge::States, model::NetworkState};

impl State {
    /// Returns whether a container that is attached now gets an IPv6 address in this network.
    pub(super) fn assigns_ipv6(&self, state: &NetworkState) -> bool {
        let is_derived = !self.config.userland_proxy;
        state.ipv6 && (state.subnet6.is_some() || is_derived)
    }

    /// Disables IPv6 on the shared links whose containers get no IPv6 address.
    pub(super) fn omit_derived_ipv6(&self, networks: &mut States) {
        for state in networks.values_mut() {
            if state.ipv6 && !state.is_routed() && !self.assigns_ipv6(state) {
                Arc::make_mut(state).ipv6 = false;
            }
        }
    }

    /// Gives the network's running containers their derived address, after a node without a proxy has joined.
    pub(super) fn add_derived_ipv6(&mut self, id: &str) {
        let here = self.attached.iter().filter(|((on, _), _)| on == id);
        let containers: Vec<_> = here
            .map(|(_, attached)| (attached.owner.clone(), attached.container.clone()))
            .collect();
        for (owner, container) in containers {
            if let Some(namespace) = &container.namespace
                && let Err(error) = self.connect(namespace, &owner, &container.endpoints)
            {
                let error = shoal_types::text::error_chain(&error);
                tracing::warn!(
                    container.id = owner,
                    error,
                    "failed to add an IPv6 address to the container"
                );
            }
        }
    }
}
