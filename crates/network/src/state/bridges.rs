//! Chooses the mode of each bridge network, and applies those that are Linux bridges.

use std::{collections::BTreeMap, net::Ipv4Addr, os::fd::AsFd, sync::Arc};

use super::{Attached, State};
use crate::{
    bridge::{Context, States},
    error::{ApplyError, Refusal},
    model::{BridgeMode, Difference, NetworkState},
    netlink::{KernelError, Net, Socket},
    routed::veth,
    sys,
};

impl State {
    /// Falls back to a routed mode for networks that cannot be Linux bridges now.
    pub(super) fn choose_modes(&mut self, networks: &mut States, errors: &mut Vec<ApplyError>) {
        for state in networks.values_mut() {
            let is_new = state.is_linux_bridge() && !self.bridges.is_current(state);
            if is_new && self.has_routed_containers(&state.id) {
                Arc::make_mut(state).route_instead();
            }
        }
        self.leave_subnets(networks, errors);
    }

    /// Returns whether containers run in the network's namespace, as after an upgrade from 0.2.0. Moving them to a bridge
    /// would reset their connections. If the namespace cannot be read, they are assumed to exist.
    fn has_routed_containers(&mut self, id: &str) -> bool {
        let links = if let Some(network) = self.networks.get_mut(id) {
            network.route.links().ok()
        } else {
            let Ok(Some(namespace)) = sys::open_pinned(&self.config.pins().join(id)) else {
                return false;
            };
            let socket = Socket::route_in(namespace.as_fd()).ok();
            socket.and_then(|mut socket| socket.links().ok())
        };
        links.is_none_or(|links| links.iter().any(veth::is_in_use))
    }

    /// Disables host access for networks whose subnet the host already reaches by another route.
    fn leave_subnets(&mut self, networks: &mut States, errors: &mut Vec<ApplyError>) {
        let is_known = |id: &String, state: &NetworkState| {
            if state.is_linux_bridge() {
                return self.bridges.is_current(state);
            }
            let network = self.networks.get(id);
            network.is_some_and(|network| network.uplink_is_known(state))
        };
        let has_access =
            |state: &NetworkState| state.has_host_access() || state.access6().is_some();
        let new = networks.iter_mut().filter(|(_, state)| has_access(state));
        let new: Vec<_> = new.filter(|(id, state)| !is_known(id, state)).collect();
        if new.is_empty() {
            return;
        }
        let subnets = match self.host.subnets() {
            Ok(subnets) => subnets,
            Err(source) => {
                errors.push(ApplyError::host("list the routes")(source));
                return;
            }
        };
        for (id, state) in new {
            let mut refuse = |subnet, other| {
                errors.push(ApplyError::Refused {
                    network: id.clone(),
                    reason: Refusal::SubnetInUse { subnet, other },
                });
            };
            let subnet = Net::from(state.subnet);
            let other = subnets.conflict(subnet).filter(|_| state.has_host_access());
            if let Some(other) = other {
                Arc::make_mut(state).fall_back(BridgeMode::Nat);
                refuse(subnet, other);
            }
            let subnet = state.access6().map(|own| Net::from(own.subnet));
            let taken = subnet.and_then(|subnet| Some((subnet, subnets.conflict(subnet)?)));
            if let Some((subnet, other)) = taken
                && let Some(own) = &mut Arc::make_mut(state).subnet6
            {
                own.host_access = false;
                refuse(subnet, other);
            }
            if taken.is_some() {
                Arc::make_mut(state).route_instead();
            }
        }
    }

    /// Applies the networks that are Linux bridges. `keep` selects the networks to leave unchanged.
    pub(super) fn apply_bridges(
        &mut self,
        wanted: &States,
        keep: &dyn Fn(&str) -> bool,
        errors: &mut Vec<ApplyError>,
    ) {
        let names = wanted
            .values()
            .filter_map(|state| state.bridge()?.name.clone());
        self.host.exclude_from_networkd(names.collect());

        if !wanted.values().all(|state| self.bridges.is_current(state)) {
            self.refresh_mtu();
        }
        let context = Context {
            mtu: &self.mtu,
            containers: &|id| containers(&self.attached, id),
        };
        let socket = &mut self.host.route;
        errors.extend(self.bridges.apply(socket, wanted, keep, context));
        self.host.set_bridges(self.bridges.rules());
        for state in self.bridges.states() {
            self.states.insert(state.id.clone(), state.clone());
        }
    }

    pub(super) fn bridge_differences(&mut self) -> Result<Vec<Difference>, KernelError> {
        let context = Context {
            mtu: &self.mtu,
            containers: &|id| containers(&self.attached, id),
        };
        let found = self.bridges.differences(&mut self.host.route, context)?;
        let difference = |(network, what)| Difference { network, what };
        Ok(found.into_iter().map(difference).collect())
    }

    /// Describes host settings that block traffic, and bridges that differ from their request.
    pub(crate) fn warnings(&mut self) -> Result<Vec<String>, KernelError> {
        let mut found = self.host.warnings()?;
        found.extend(self.bridges.warnings());
        let is_routed = |state: &&Arc<NetworkState>| state.is_routed() && state.bridge().is_some();
        found.extend(self.states.values().filter(is_routed).map(|state| {
            format!(
                "network {} is routed, so it has no ARP, broadcast or multicast: it becomes a bridge when all its containers have stopped, unless its subnets overlap a route of the host",
                state.name
            )
        }));
        Ok(found)
    }
}

fn containers(attached: &BTreeMap<(String, Ipv4Addr), Attached>, id: &str) -> Vec<Ipv4Addr> {
    let here = attached.keys().filter(|(network, _)| network == id);
    here.map(|(_, addr)| *addr).collect()
}
