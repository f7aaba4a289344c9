//! The host's ends of the networks' uplinks.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    os::fd::BorrowedFd,
};

use nix::errno::Errno;

use super::{Host, NearEnd, access::AccessRoutes, forwarding::FORWARDING};
use crate::{
    config::Slot,
    ipv6,
    netlink::{
        Batch, KernelError, Net,
        link::{Link, mac_of},
        route::Route,
    },
    sys,
    tables::network::UPLINK,
};

impl Host {
    /// Returns this instance's host interfaces by slot.
    pub(crate) fn uplinks(&mut self) -> Result<BTreeMap<Slot, Link>, KernelError> {
        let links = self.route.links()?;
        let ours = |link: Link| Some((self.config.uplink_slot(&link.name)?, link));
        Ok(links.into_iter().filter_map(ours).collect())
    }

    /// Returns the slots used by this instance, and by any other instance with the same pool.
    pub(crate) fn taken_slots(&mut self) -> Result<BTreeSet<Slot>, KernelError> {
        let mut taken: BTreeSet<Slot> = self.uplinks()?.into_keys().collect();
        let addresses = self.route.addresses()?;
        taken.extend(
            addresses
                .iter()
                .filter_map(|(_, addr, _)| self.config.slot_of(*addr)),
        );
        Ok(taken)
    }

    /// Returns the slot whose uplink ends in `namespace`. `expected` saves listing all interfaces.
    pub(crate) fn uplink_into(
        &mut self,
        namespace: BorrowedFd<'_>,
        expected: Option<Slot>,
    ) -> Result<Option<Slot>, KernelError> {
        let Some(id) = self.route.namespace_id(namespace)? else {
            return Ok(None);
        };
        let ends_there = |link: &Link| link.peer.is_some_and(|(_, peer)| peer == id);
        if let Some(slot) = expected
            && self
                .route
                .link(&self.config.uplink_name(slot))?
                .as_ref()
                .is_some_and(ends_there)
        {
            return Ok(expected);
        }

        Ok(self
            .uplinks()?
            .into_iter()
            .find(|(_, link)| ends_there(link))
            .map(|(slot, _)| slot))
    }

    /// Removes the uplink of `slot` if it was created for another pool, and returns the address that its far end had.
    pub(crate) fn remove_if_renumbered(
        &mut self,
        slot: Slot,
    ) -> Result<Option<Ipv4Addr>, KernelError> {
        let Some(link) = self.route.link(&self.config.uplink_name(slot))? else {
            return Ok(None);
        };
        // The hardware address encodes the IPv4 address.
        let Some([0x02, 0x42, octets @ ..]) = link.mac else {
            return Ok(None);
        };
        let near = Ipv4Addr::from(octets);
        if self.config.slot_of(near.into()) == Some(slot) {
            return Ok(None);
        }
        match self.delete_uplinks([link.index]).pop() {
            Some(error) => Err(error),
            None => Ok(Some(Ipv4Addr::from(near.to_bits() | 1))),
        }
    }

    /// Creates the veth pair for `slot`, with its far end in `namespace`.
    pub(crate) fn create_uplink(
        &mut self,
        slot: Slot,
        namespace: BorrowedFd<'_>,
        mtu: u32,
    ) -> Result<(), KernelError> {
        let (near, far) = self.config.uplink_addresses(slot);
        let mut batch = Batch::default();
        let name = self.config.uplink_name(slot);
        batch.add_veth((&name, mac_of(near)), (UPLINK, mac_of(far)), namespace, mtu);
        self.route.apply(batch)
    }

    /// Deletes uplinks synchronously, so that their slots are free on return. Each takes about 30 ms.
    pub(crate) fn delete_uplinks(
        &mut self,
        links: impl IntoIterator<Item = u32>,
    ) -> Vec<KernelError> {
        let mut batch = Batch::default();
        links.into_iter().for_each(|index| batch.delete_link(index));
        let mut errors = self.route.transact(batch);
        // An uplink disappears together with its namespace.
        errors.retain(|error| error.errno() != Errno::ENODEV);
        errors
    }

    /// Returns the missing configuration of these uplinks' host ends, and the changes that add it.
    pub(crate) fn plan_uplinks(
        &mut self,
        ends: &BTreeMap<Slot, NearEnd>,
    ) -> Result<(Batch, Vec<String>), KernelError> {
        let uplinks = self.uplinks()?;
        let (addresses, routes) = (self.route.addresses()?, self.route.routes()?);
        let neighbours = self.route.neighbours()?;
        let (mut batch, mut found) = (Batch::default(), Vec::new());
        let forwards = sys::sysctl(FORWARDING).is_ok_and(|is| is == "1");
        let mut reached = BTreeMap::new();
        for (slot, end) in ends {
            let name = self.config.uplink_name(*slot);
            let Some(link) = uplinks.get(slot) else {
                found.push(format!("interface {name} is missing"));
                continue;
            };
            let (near, far) = self.config.uplink_addresses(*slot);
            let mac_of_far = mac_of(far);
            if !link.up {
                found.push(format!("interface {name} is down"));
                batch.link_up(link.index, true);
            }
            if sys::sysctl(&format!("ipv4/conf/{name}/route_localnet")).is_ok_and(|is| is != "1") {
                found.push(format!("interface {name} does not route 127.0.0.0/8"));
                batch.route_localnet(link.index);
            }
            // Forwarding is off for an internal network, so that it cannot reach other networks' published ports.
            let wanted = if end.has_egress && forwards { "1" } else { "0" };
            if sys::sysctl(&format!("ipv4/conf/{name}/forwarding")).is_ok_and(|is| is != wanted) {
                found.push(format!("forwarding on interface {name} is not {wanted}"));
                batch.forwarding(link.index, wanted == "1");
            }
            let prefix = self.config.uplink_prefix6();
            let v6 = |addr| IpAddr::from(prefix.addr(addr));
            let access = end.access.map(|access| (far.into(), access));
            let access6 = end.access6.map(|access| (v6(far), access));
            reached.insert(link.index, access.into_iter().chain(access6).collect());
            let v4 = (IpAddr::from(near), IpAddr::from(far));
            let v6 = ipv6::host_has_ipv6().then(|| (v6(near), v6(far)));
            for (near, far) in std::iter::once(v4).chain(v6) {
                let near_net = Net::host(near);
                if !addresses.contains(&(link.index, near, near_net.prefix)) {
                    found.push(format!("interface {name} lacks address {near}"));
                    batch.add_address(link.index, near, near_net.prefix);
                }
                let route = Route::new(Net::host(far), link.index).source(near);
                if !routes.contains(&(route, true)) {
                    found.push(format!("route to {far} is missing"));
                    batch.add_route(route);
                }
                if !neighbours.contains(&(link.index, far, mac_of_far)) {
                    found.push(format!("neighbour {far} is missing"));
                    batch.add_neighbour(link.index, far, mac_of_far);
                }
            }
            let loopback = Route::loopback6(link.index);
            if ipv6::host_has_ipv6() && !routes.contains(&(loopback, true)) {
                found.push(format!("interface {name} does not route ::1"));
                batch.add_route(loopback);
            }
        }
        let ours = uplinks.values().map(|link| link.index).collect();
        let pool = self.config.uplink_pool;
        let pools = [pool.into(), self.config.uplink_prefix6().net(pool)];
        let ways = AccessRoutes::found(&ours, pools, &routes, &addresses);
        found.extend(ways.change_to(&reached, &mut batch));
        Ok((batch, found))
    }

    pub(crate) fn apply_uplinks(
        &mut self,
        ends: &BTreeMap<Slot, NearEnd>,
    ) -> Result<(), KernelError> {
        let (batch, _) = self.plan_uplinks(ends)?;
        self.route.apply(batch)
    }

    /// Waits until the host's end of an uplink carries packets, after the far end has come up.
    pub(crate) fn settle_uplink(&mut self, slot: Slot) -> Result<(), KernelError> {
        match self.route.link(&self.config.uplink_name(slot))? {
            Some(link) => self.route.settle(link.index),
            None => Ok(()),
        }
    }
}
