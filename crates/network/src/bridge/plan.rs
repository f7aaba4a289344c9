//! Compares the host's bridges with their desired state. This module is pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use crate::{
    hash::fnv64,
    model::{Bridge, NetworkState, PublishedTarget},
    netlink::{
        Net, Plan, Routing,
        bridge::PortFlags,
        link::{Link, mac_of},
        route::Route,
    },
    tables::bridge::{BridgeRules, BridgeSettings},
};

/// The bridge's link-local address. The kernel's own is unusable for a second after the first port comes up, and the host
/// needs one to find the containers to which it forwards packets.
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// The bridges to delete and to create.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// Interface indices and names.
    pub(super) delete: Vec<(u32, String)>,
    /// Interface names by network ID.
    pub(super) create: BTreeMap<String, String>,
    /// The names of the bridges that are not desired but stay, by network ID.
    pub(super) kept: BTreeMap<String, String>,
}

/// Returns the alias that identifies a network's bridge. It includes the address, so a renumbered network gets a new bridge.
pub(super) fn alias(state: &NetworkState) -> String {
    format!("{} {}/{}", state.id, state.gateway, state.subnet.prefix())
}

pub(super) fn bridge_of<'a>(
    group: u32,
    state: &NetworkState,
    links: &'a [Link],
) -> Option<&'a Link> {
    let alias = alias(state);
    let mut ours = links.iter().filter(|link| link.is_bridge_in(group));
    ours.find(|link| link.alias == alias)
}

pub(super) fn layout(
    group: u32,
    wanted: &BTreeMap<String, Arc<NetworkState>>,
    keep: &dyn Fn(&str) -> bool,
    links: &[Link],
) -> Layout {
    let mut layout = Layout::default();
    let mut taken: BTreeSet<String> = links.iter().map(|link| link.name.clone()).collect();
    let mut present = BTreeSet::new();
    for link in links.iter().filter(|link| link.is_bridge_in(group)) {
        let id = link.alias.split_once(' ').map(|(id, _)| id);
        // An unused bridge is replaced if its requested name has become available.
        let is_misnamed = |state: &NetworkState| {
            requested_name(state).is_some_and(|name| !taken.contains(name))
                && links.iter().all(|port| port.master != Some(link.index))
        };
        match (id, id.and_then(|id| wanted.get(id))) {
            (Some(id), Some(state)) if link.alias == alias(state) && !is_misnamed(state) => {
                present.insert(id);
            }
            (Some(id), None) if keep(id) => {
                layout.kept.insert(id.to_owned(), link.name.clone());
            }
            _ => layout.delete.push((link.index, link.name.clone())),
        }
    }
    for (_, name) in &layout.delete {
        taken.remove(name);
    }
    for (id, state) in wanted {
        if present.contains(id.as_str()) {
            continue;
        }
        let as_in_docker = format!("br-{id:.12}");
        let mut names = requested_name(state).into_iter().chain([&*as_in_docker]);
        let unique = || {
            let hash = fnv64(format!("{group} {id}").as_bytes());
            format!("br-{:012x}", hash >> 16)
        };
        let name = names.find(|name| !taken.contains(*name));
        let name = name.map_or_else(unique, str::to_owned);
        taken.insert(name.clone());
        layout.create.insert(id.clone(), name);
    }
    layout
}

fn requested_name(state: &NetworkState) -> Option<&str> {
    let name = state.bridge()?.name.as_deref();
    name.filter(|name| Bridge::is_valid_name(name))
}

/// Returns whether two states need the same bridge, ignoring their containers.
pub(super) fn same_base(old: &NetworkState, new: &NetworkState) -> bool {
    let of = |state: &NetworkState| (state.internal, state.mtu, gateways(state));
    old.driver == new.driver && of(old) == of(new)
}

/// Returns the bridge's address and subnet for each IP version.
pub(crate) fn gateways(state: &NetworkState) -> Vec<(IpAddr, Net)> {
    let v4 = (state.gateway.into(), state.subnet.into());
    let v6 = state.v6();
    let v6 = v6.map(|v6| (v6.gateway(state.gateway).into(), v6.net(state.subnet)));
    std::iter::once(v4).chain(v6).collect()
}

/// A network and its bridge.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(super) state: Arc<NetworkState>,
    pub(super) index: u32,
    pub(super) name: String,
    /// Whether `br_netfilter` passes bridged packets through the host's IP firewall.
    pub(super) has_netfilter: bool,
}

impl Segment {
    pub(super) fn rules(&self) -> BridgeRules {
        let state = &self.state;
        BridgeRules {
            name: self.name.clone(),
            settings: Some(BridgeSettings {
                internal: state.internal,
                icc: !state.isolates(),
                masquerade: state.bridge().is_some_and(|bridge| bridge.masquerade),
            }),
        }
    }

    /// Returns the containers that have published ports.
    fn servers(&self) -> impl Iterator<Item = Ipv4Addr> {
        let ports = self.state.published.iter();
        ports.filter_map(|port| match port.to {
            PublishedTarget::Container { addr, .. } => Some(addr),
            PublishedTarget::Vip { .. } => None,
        })
    }

    /// Returns the addresses of a container if it has published ports. Only then can its conntrack entries misdirect
    /// clients, and deleting them scans the host's whole table.
    pub(crate) fn published_addresses(&self, addr: Ipv4Addr) -> Vec<IpAddr> {
        if !self.servers().any(|server| server == addr) {
            return Vec::new();
        }
        let addr6 = self.state.v6().and_then(|addresses| addresses.of(addr));
        let both = std::iter::once(IpAddr::from(addr));
        both.chain(addr6.map(IpAddr::from)).collect()
    }

    /// Returns the containers whose ports need hairpin mode. `br_netfilter` bridges a container's connection to its own
    /// published port instead of routing it, so the frame must leave through the port on which it arrived. Other ports
    /// avoid this mode, because it also reflects broadcasts.
    pub(super) fn hairpins(&self) -> BTreeSet<Ipv4Addr> {
        self.servers().filter(|_| self.has_netfilter).collect()
    }

    /// Returns the flags of a container's port. With `br_netfilter`, the host's table blocks traffic between containers
    /// instead of port isolation, which would also block their connections to each other's published ports.
    pub(super) fn port_flags(&self, addr: Ipv4Addr) -> PortFlags {
        PortFlags {
            hairpin: self.has_netfilter && self.servers().any(|server| server == addr),
            isolated: self.state.isolates() && !self.has_netfilter,
        }
    }

    pub(super) fn sysctls(&self) -> [(String, &'static str); 4] {
        let has_ports = !self.state.published.is_empty();
        let switch = |is_on| if is_on { "1" } else { "0" };
        let of = |version, setting| format!("{version}/conf/{}/{setting}", self.name);
        [
            // For replies to clients of published ports at 127.0.0.1. Only the host's table then protects that address.
            (of("ipv4", "route_localnet"), switch(has_ports)),
            (of("ipv4", "forwarding"), switch(!self.state.internal)),
            // A container must not become the host's IPv6 router.
            (of("ipv6", "accept_ra"), "0"),
            (of("ipv6", "disable_ipv6"), switch(!self.state.ipv6)),
        ]
    }

    /// Plans the bridge's own settings. Addresses and routes that an administrator added are left alone.
    pub(super) fn plan(&self, link: &Link, mtu: u32, routing: &Routing) -> Plan {
        let mut plan = Plan::default();
        let Plan { batch, found } = &mut plan;
        let (state, index, name) = (&self.state, self.index, &self.name);
        if link.mac != Some(mac_of(state.gateway)) {
            found.push(format!("bridge {name} has the wrong MAC address"));
            batch.set_mac(index, mac_of(state.gateway));
        }
        if link.mtu != mtu {
            found.push(format!("bridge {name} does not have MTU {mtu}"));
            batch.set_mtu(index, mtu);
        }
        // This keeps the containers isolated if the sysctl is switched off.
        let calls_netfilter = state.isolates() && self.has_netfilter;
        if link.calls_netfilter != calls_netfilter {
            found.push(format!("bridge {name} has the wrong br_netfilter setting"));
            batch.set_bridge_netfilter(index, calls_netfilter);
        }
        if !link.up {
            found.push(format!("bridge {name} is down"));
            batch.link_up(index, true);
        }
        for (gateway, subnet) in gateways(state) {
            let mut routes = routing.routes.iter().map(|(route, _)| route);
            if !routing.addresses.contains(&(index, gateway, subnet.prefix)) {
                found.push(format!("bridge {name} lacks address {gateway}"));
                batch.add_link_address(index, gateway, subnet.prefix);
                if gateway.is_ipv6() {
                    batch.add_link_address(index, LINK_LOCAL.into(), 64);
                }
            } else if link.up && !routes.any(|r| (r.to, r.interface) == (subnet, Some(index))) {
                found.push(format!("route to {subnet} is missing"));
                batch.add_route(Route::new(subnet, index).source(gateway));
            }
        }
        let loopback = Route::loopback6(index);
        if state.has_egress6() && !routing.routes.contains(&(loopback, true)) {
            found.push(format!("bridge {name} does not route ::1"));
            batch.add_route(loopback);
        }
        plan
    }

    /// Plans the host's end of a container's veth pair. It comes up last, when its flags are in place.
    pub(super) fn plan_port(&self, addr: Ipv4Addr, link: &Link, plan: &mut Plan) {
        let Plan { batch, found } = plan;
        let is_member = link.master == Some(self.index);
        if !is_member {
            found.push(format!("container {addr} is not on bridge {}", self.name));
            batch.set_master(link.index, self.index);
        }
        let flags = self.port_flags(addr);
        if !is_member || link.port != flags {
            found.push(format!("container {addr} has the wrong bridge port flags"));
            batch.set_port_flags(link.index, flags);
        }
        if !link.up {
            found.push(format!("container {addr} has an interface that is down"));
            batch.link_up(link.index, true);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::Driver;

    const GROUP: u32 = 7;
    const NAMES: [&str; 5] = ["docker0", "br-a", "br-b", "lan", "not/valid"];

    fn state(id: &str, name: Option<&str>) -> (String, Arc<NetworkState>) {
        let bridge = Bridge {
            name: name.map(str::to_owned),
            ..Bridge::default()
        };
        let subnet = "172.17.0.0/16".parse().unwrap();
        let state = NetworkState::new(id, subnet, [172, 17, 0, 1].into(), Driver::Bridge(bridge));
        (id.to_owned(), Arc::new(state))
    }

    fn bridge(index: u32, name: &str, group: u32, alias: String) -> Link {
        Link {
            index,
            name: name.to_owned(),
            is_bridge: true,
            group,
            alias,
            ..Link::default()
        }
    }

    #[test]
    fn a_bridge_uses_a_fallback_name_while_its_requested_name_is_taken() {
        let wanted = BTreeMap::from([state("a", Some("docker0"))]);
        let plan = |links: &[Link]| layout(GROUP, &wanted, &|_| false, links);
        assert_eq!(plan(&[]).create["a"], "docker0");
        let foreign = bridge(1, "docker0", 0, alias(&wanted["a"]));
        assert_eq!(plan(std::slice::from_ref(&foreign)).create["a"], "br-a");
        let ours = bridge(2, "br-a", GROUP, alias(&wanted["a"]));
        assert_eq!(plan(&[foreign, ours.clone()]), Layout::default());
        let port = Link {
            master: Some(2),
            ..Link::default()
        };
        assert_eq!(plan(&[ours.clone(), port]), Layout::default());
        let renamed = plan(&[ours]);
        assert_eq!(renamed.delete, [(2, "br-a".to_owned())]);
        assert_eq!(renamed.create["a"], "docker0");
    }

    proptest! {
        #[test]
        fn the_bridge_planner_never_deletes_bridges_that_belong_to_other_programs(
            networks in prop::collection::btree_map("[a-c]", prop::option::of(0..NAMES.len()), 0..4),
            existing in prop::collection::btree_map(0..NAMES.len() - 1, (any::<bool>(), "[a-e]"), 0..5),
        ) {
            let wanted = networks.iter().map(|(id, name)| state(id, name.map(|at| NAMES[at])));
            let wanted: BTreeMap<_, _> = wanted.collect();
            let mut links = Vec::new();
            for ((name, (is_ours, id)), index) in existing.iter().zip(1..) {
                let group = if *is_ours { GROUP } else { 0 };
                links.push(bridge(index, NAMES[*name], group, alias(&state(id, None).1)));
            }
            let layout = layout(GROUP, &wanted, &|id| id == "d", &links);
            let is_deleted = |link: &Link| layout.delete.iter().any(|(at, _)| *at == link.index);
            for link in &links {
                let must_stay = link.group != GROUP || link.alias.starts_with("d ");
                prop_assert!(!(must_stay && is_deleted(link)));
            }
            links.retain(|link| !is_deleted(link));
            for (id, name) in &layout.create {
                prop_assert!(Bridge::is_valid_name(name));
                prop_assert!(links.iter().all(|link| link.name != *name));
                links.push(bridge(0, name, GROUP, alias(&wanted[id])));
            }
            for state in wanted.values() {
                prop_assert!(bridge_of(GROUP, state, &links).is_some());
            }
        }
    }
}
