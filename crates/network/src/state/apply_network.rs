//! Applies the desired state of one network.

use std::{sync::Arc, time::Instant};

use super::{State, ports::Ports, underlay};
use crate::{
    error::ApplyError,
    flows::has_lost_node,
    host::NearEnd,
    model::NetworkState,
    netlink::KernelError,
    overlay,
    routed::{HostContext, Network},
    shared_host::{self, Underlay},
    tables::Content,
};

impl State {
    pub(super) fn apply_network(
        &mut self,
        id: &str,
        state: &Arc<NetworkState>,
        content: &Content,
        errors: &mut Vec<ApplyError>,
    ) -> Result<Ports, ApplyError> {
        let failed = |doing| ApplyError::network(id, doing);
        if !self.networks.contains_key(id) {
            self.refresh_mtu_once();
            let network = Network::open(&self.config.pins().join(id)).map_err(|error| {
                failed("create the network namespace")(KernelError::new(
                    "network namespace",
                    &error,
                ))
            })?;
            self.networks.insert(id.to_owned(), network);
        }
        // If the state is unchanged, reuse the previous `Arc`, so that later comparisons only need to compare pointers.
        let last = self.networks[id].state.clone();
        let state = &last
            .clone()
            .filter(|last| last == state)
            .unwrap_or_else(|| state.clone());
        let has_lost_node = last.is_some_and(|last| has_lost_node(&last, state));
        let was_known = self.networks[id].uplink_is_known(state);
        self.apply_uplink(id, state)?;
        self.apply_tunnel(id, state)?;
        let ports = self.ports(id, state, content, errors);
        let context = HostContext {
            config: &self.config,
            underlay: underlay(state, &self.host, self.underlay.as_ref(), &self.sealed),
            sender: self.sender_for(state),
            mtu: &self.mtu,
        };
        let network = self.networks.get_mut(id).expect("inserted above");
        network
            .note_departures(state)
            .map_err(failed("list the attached containers"))?;
        if has_lost_node {
            // Update the rules while the routes to the lost backends still exist and silently drop packets. A client's retry
            // then reaches another backend, instead of failing with "no route to host".
            network
                .apply_table(&self.config, state, &ports.network)
                .map_err(failed("update the nftables rules"))?;
            let ended = network.end_flows(&self.config);
            errors.extend(
                ended
                    .err()
                    .map(failed("end the flows of departed containers")),
            );
            // The nftables state is now known, but the routes must be read again.
            network.forget_base();
        }
        network
            .apply_base(context, state)
            .map_err(failed("configure the network namespace"))?;
        network
            .apply_table(&self.config, state, &ports.network)
            .map_err(failed("update the nftables rules"))?;
        let previous = self.states.insert(id.to_owned(), state.clone());
        // The network is now set up. Failures after this point are reported, but the network's ports stay published.
        let ended = network.end_flows(&self.config);
        errors.extend(
            ended
                .err()
                .map(failed("end the flows of departed containers")),
        );
        if !was_known {
            let uplink = self.networks[id].uplink();
            let settled = uplink.map_or(Ok(()), |slot| self.host.settle_uplink(slot));
            let reached = self.repair_containers(id);
            let results = [
                settled.map_err(failed("bring up the uplink to the host")),
                reached.map_err(failed("restore the routes to containers")),
            ];
            for error in results.into_iter().filter_map(Result::err) {
                errors.push(error);
                self.networks
                    .get_mut(id)
                    .expect("inserted above")
                    .forget_base();
            }
        }
        if self.assigns_ipv6(state) && previous.is_some_and(|before| !self.assigns_ipv6(&before)) {
            self.add_derived_ipv6(id);
        }
        Ok(ports)
    }

    /// Repeats the prompts for resets that are due, and returns when the next ones are.
    pub(crate) fn repeat_prompts(&mut self) -> Option<Instant> {
        for (id, network) in &mut self.networks {
            if let Err(error) = network.repeat_prompts(&self.config) {
                tracing::warn!(network.id = id, %error, "failed to reset the connections of ended containers");
            }
        }
        let networks = self.networks.values();
        networks.filter_map(Network::prompts_due_at).min()
    }

    /// Creates the namespace that carries traffic between nodes, so that the tunnels are created there.
    pub(super) fn apply_underlay(
        &mut self,
        state: &Arc<NetworkState>,
        content: &Content,
        errors: &mut Vec<ApplyError>,
    ) -> Result<Ports, ApplyError> {
        let ports = self.apply_network(shared_host::ID, state, content, errors)?;
        let network = &self.networks[shared_host::ID];
        let slot = network.uplink().expect("it was applied, and has a way out");
        let local = self.config.uplink_addresses(slot).1;
        if self.sender() != Some(local) {
            let underlay = Underlay::open(network.namespace(), local);
            let underlay = underlay.map_err(|error| KernelError::new("netlink socket", &error));
            self.underlay = Some(underlay.map_err(ApplyError::network(
                shared_host::ID,
                "open the network namespace",
            ))?);
            self.networks.values_mut().for_each(Network::forget_base);
        }
        Ok(ports)
    }

    /// Creates, finds or removes the network's uplink (its link to the host), and configures the host's end of it.
    pub(super) fn apply_uplink(
        &mut self,
        id: &str,
        state: &NetworkState,
    ) -> Result<(), ApplyError> {
        let failed = ApplyError::network(id, "create the uplink to the host");
        let network = self.networks.get_mut(id).expect("opened before");
        if network.uplink_is_known(state) {
            return Ok(());
        }
        let mut slot = self
            .host
            .uplink_into(network.namespace(), network.uplink())
            .map_err(failed)?;
        if let Some(found) = slot
            && let Some(old) = self.host.remove_if_renumbered(found).map_err(failed)?
        {
            slot = None;
            network.forget_translations_to(old).map_err(failed)?;
        }
        network.set_uplink(slot);
        match slot {
            None if state.has_uplink() => {
                let taken = self.host.taken_slots().map_err(failed)?;
                let free =
                    self.config
                        .free_slot(id, &taken)
                        .ok_or_else(|| ApplyError::PoolExhausted {
                            network: id.to_owned(),
                            pool: self.config.uplink_pool,
                        })?;
                self.host
                    .create_uplink(free, network.namespace(), self.mtu.out)
                    .map_err(failed)?;
                slot = Some(free);
            }
            Some(unwanted) if !state.has_uplink() => {
                let links = self.host.uplinks().map_err(failed)?;
                let index = links.get(&unwanted).map(|link| link.index);
                if let Some(error) = self.host.delete_uplinks(index).pop() {
                    return Err(failed(error));
                }
                slot = None;
            }
            _ => {}
        }
        network.set_uplink(slot);
        let end = |slot| (slot, NearEnd::of(state));
        let ends = slot.into_iter().map(end).collect();
        self.host.apply_uplinks(&ends).map_err(failed)
    }

    /// Creates or removes the network's VXLAN interface.
    pub(super) fn apply_tunnel(
        &mut self,
        id: &str,
        state: &NetworkState,
    ) -> Result<(), ApplyError> {
        if self.networks[id].tunnel_is_known(state) {
            return Ok(());
        }
        if state.overlay.is_some() {
            self.refresh_mtu_once();
        }
        let sender = self.sender_for(state);
        let network = self.networks.get_mut(id).expect("opened before");
        let at = underlay(state, &self.host, self.underlay.as_ref(), &self.sealed);
        let is_missing = network.clear_tunnel(Some(state), at);
        let made = is_missing.and_then(|is_missing| match state.tunnel() {
            Some(overlay) if is_missing => {
                let mtu = self.mtu.of(state);
                let sender = sender.map_or(overlay.local, Into::into);
                let socket = match &mut self.underlay {
                    _ if state.is_encrypted() => self.sealed.route()?,
                    Some(underlay) => &mut underlay.route,
                    None => &mut self.host.route,
                };
                overlay::create(socket, network.namespace(), overlay, (sender, mtu))
            }
            _ => Ok(()),
        });
        made.map_err(ApplyError::network(id, "create the tunnel to other nodes"))
    }
}
