//! Host access: routes from the host to the containers of local networks, and the subnets that are available for them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use super::Host;
use crate::{
    model::NetworkState,
    netlink::{Batch, KernelError, Net, route::Route},
    shared_host,
};

/// Routes with a shorter prefix count as default routes. Some programs split the default route in two or four.
const LARGEST: u8 = 8;

/// The subnet and gateway that connect the host and a network's containers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Access {
    pub(crate) subnet: Net,
    /// The gateway address, which is assigned to the host's end of the uplink.
    pub(crate) gateway: IpAddr,
}

/// The desired configuration of the host's end of a network's uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NearEnd {
    pub(crate) access: Option<Access>,
    /// The host access settings for IPv6.
    pub(crate) access6: Option<Access>,
    /// Whether the network's packets may be forwarded beyond the host.
    pub(crate) has_egress: bool,
}

impl NearEnd {
    pub(crate) fn of(state: &NetworkState) -> Self {
        let access = || Access {
            subnet: state.subnet.into(),
            gateway: state.gateway.into(),
        };
        let alias = shared_host::host_alias(state).map(|gateway| Access {
            subnet: Net::host(gateway),
            gateway,
        });
        Self {
            access: state.has_host_access().then(access).or(alias),
            access6: state.access6().map(|own| Access {
                subnet: own.subnet.into(),
                gateway: own.gateway.into(),
            }),
            has_egress: state.has_egress(),
        }
    }
}

/// The host's routes and addresses for networks with host access.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AccessRoutes {
    gateways: BTreeSet<(u32, IpAddr)>,
    /// The routes, each with whether Shoal created it.
    routes: BTreeSet<(Route, bool)>,
}

impl AccessRoutes {
    /// Collects the current state of the interfaces `ours`, whose uplink addresses are from `pools`.
    pub(super) fn found(
        ours: &BTreeSet<u32>,
        pools: [Net; 2],
        routes: &[(Route, bool)],
        addresses: &[(u32, IpAddr, u8)],
    ) -> Self {
        let is_ours = |interface: &u32| ours.contains(interface);
        // The kernel adds link-local and multicast routes automatically.
        let is_of_link = |addr| match addr {
            IpAddr::V4(_) => false,
            IpAddr::V6(addr) => addr.is_unicast_link_local() || addr.is_multicast(),
        };
        let is_of_network = |addr: IpAddr| {
            let is_own = pools.iter().any(|pool| pool.contains(addr));
            !is_own && !is_of_link(addr) && (addr.is_ipv4() || !addr.is_loopback())
        };
        let is_way = |route: &Route| {
            route.interface.as_ref().is_some_and(is_ours) && is_of_network(route.to.addr)
        };
        let addresses = addresses.iter().filter(|(on, ..)| is_ours(on));
        let gateways = addresses.filter(|(_, addr, _)| is_of_network(*addr));
        Self {
            gateways: gateways.map(|(on, addr, _)| (*on, *addr)).collect(),
            routes: routes.iter().filter(|(r, _)| is_way(r)).copied().collect(),
        }
    }

    /// Adds the changes that turn this state into `wanted` to `batch`, and describes the differences.
    ///
    /// `wanted` lists the destinations of each interface to check, each with the address of the uplink's far end.
    /// Conflicting entries on other interfaces are deleted, because a network that is about to be removed may have the
    /// subnet of a new one.
    pub(super) fn change_to(
        &self,
        wanted: &BTreeMap<u32, Vec<(IpAddr, Access)>>,
        batch: &mut Batch,
    ) -> Vec<String> {
        let mut found = Vec::new();
        let all = wanted
            .iter()
            .flat_map(|(on, all)| all.iter().map(|one| (*on, *one)));
        let accesses = all.map(|(on, (far, access))| {
            let route = Route::new(access.subnet, on).via(far);
            (on, far, access, route.source(access.gateway))
        });
        let accesses: Vec<_> = accesses.collect();
        let goes = |on: u32, net: Net| {
            let mut subnets = accesses.iter().map(|(_, _, access, _)| access.subnet);
            wanted.contains_key(&on) || subnets.any(|subnet| net.overlaps(subnet))
        };
        let is_wanted = |found: &Route| accesses.iter().any(|(.., route)| route == found);
        for (route, is_ours) in &self.routes {
            let interface = route.interface.unwrap_or(0);
            if !(*is_ours && is_wanted(route)) && goes(interface, route.to) {
                found.push(format!("route to {} should not be there", route.to));
                batch.delete_route(*route);
            }
        }
        // Delete addresses after routes, because deleting an address also deletes its routes.
        for (on, addr) in &self.gateways {
            let mut wanted = accesses.iter();
            let is_wanted = wanted.any(|(at, _, access, _)| (*at, access.gateway) == (*on, *addr));
            if !is_wanted && goes(*on, Net::host(*addr)) {
                found.push(format!("address {addr} should not be there"));
                batch.delete_address(*on, *addr, Net::host(*addr).prefix);
            }
        }
        for (on, far, Access { gateway, .. }, route) in &accesses {
            if !self.gateways.contains(&(*on, *gateway)) {
                found.push(format!("address {gateway} is missing"));
                batch.add_address_towards(*on, *gateway, *far);
            }
            if !self.routes.contains(&(*route, true)) {
                found.push(format!("route to {} is missing", route.to));
                batch.add_first_route(*route);
            }
        }
        found
    }
}

/// The subnets that the host has routes to.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Subnets {
    /// The subnets of this datapath's networks.
    own: BTreeSet<Net>,
    pub(crate) others: BTreeSet<Net>,
}

impl Subnets {
    /// Sorts routes and addresses by whether they are on one of the interfaces `ours`.
    fn of(
        ours: &BTreeSet<u32>,
        routes: impl IntoIterator<Item = (Option<u32>, Net)>,
        addresses: impl IntoIterator<Item = (u32, IpAddr, u8)>,
    ) -> Self {
        let addresses = addresses.into_iter().map(|(interface, addr, prefix)| {
            // If the prefix is too short to be a real subnet, count only the address itself.
            let alone = Net::host(addr).prefix;
            let prefix = if prefix < LARGEST { alone } else { prefix };
            (Some(interface), addr, prefix)
        });
        let routes = routes.into_iter();
        let routes = routes.map(|(interface, to)| (interface, to.addr, to.prefix));
        let mut subnets = Self::default();
        for (interface, addr, prefix) in routes.chain(addresses) {
            let is_ours = interface.is_some_and(|interface| ours.contains(&interface));
            let net = Net::containing(addr, prefix).filter(|_| !addr.is_loopback());
            let into = if is_ours {
                &mut subnets.own
            } else {
                &mut subnets.others
            };
            into.extend(net.filter(|net| net.prefix >= LARGEST));
        }
        subnets
    }

    /// Returns another program's subnet that prevents a host route to `subnet`. An existing route is kept even if a
    /// conflict appeared later.
    pub(crate) fn conflict(&self, subnet: Net) -> Option<Net> {
        let mut others = self.others.iter().copied();
        let other = others.find(|other| other.overlaps(subnet))?;
        (!self.own.contains(&subnet)).then_some(other)
    }
}

impl Host {
    /// Returns the subnets of the host's addresses and of its routes in all tables.
    pub(crate) fn subnets(&mut self) -> Result<Subnets, KernelError> {
        let (links, config) = (self.route.links()?, &self.config);
        let ours = links.iter().filter(|link| {
            link.is_bridge_in(config.link_group()) || config.uplink_slot(&link.name).is_some()
        });
        let ours = ours.map(|link| link.index);
        let routes = self.route.routes()?.into_iter();
        let routes = routes.map(|(route, _)| (route.interface, route.to));
        Ok(Subnets::of(
            &ours.collect(),
            routes,
            self.route.addresses()?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> Net {
        let (addr, prefix) = text.split_once('/').unwrap();
        Net::containing(addr.parse().unwrap(), prefix.parse().unwrap()).unwrap()
    }

    #[test]
    fn subnets_that_overlap_a_host_network_are_reported_as_conflicts() {
        let route = |interface, to: &str| (Some(interface), net(to));
        let routes = [
            route(2, "0.0.0.0/0"),
            // VPNs split the default route like this.
            route(3, "128.0.0.0/1"),
            route(3, "10.0.0.0/8"),
            // A multipath route.
            (None, net("192.168.4.0/24")),
            route(7, "172.17.0.0/16"),
            // Another program added the same route later.
            route(4, "172.17.0.0/16"),
            route(2, "2000::/3"),
            route(2, "fd00:1::/48"),
        ];
        let addresses = [
            (1, "127.0.0.1".parse().unwrap(), 8),
            (2, "198.51.100.7".parse().unwrap(), 24),
            (7, "172.17.0.1".parse().unwrap(), 32),
            (2, "2001:db8::7".parse().unwrap(), 64),
        ];
        let subnets = Subnets::of(&[7].into(), routes, addresses);
        for (subnet, other) in [
            ("10.4.0.0/16", Some("10.0.0.0/8")),
            ("192.168.0.0/16", Some("192.168.4.0/24")),
            ("198.51.100.128/25", Some("198.51.100.0/24")),
            ("172.16.0.0/12", Some("172.17.0.0/16")),
            ("172.17.0.0/16", None),
            ("172.18.0.0/16", None),
            ("fd00:1:0:7::/64", Some("fd00:1::/48")),
            ("fd00:2::/64", None),
            ("2001:db8::/112", Some("2001:db8::/64")),
            ("2001:db8:0:1::/64", None),
        ] {
            assert_eq!(subnets.conflict(net(subnet)), other.map(net), "{subnet}");
        }
    }
}
