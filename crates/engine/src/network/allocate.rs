//! Allocates the addresses of containers in local networks.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use shoal_types::ContainerId;

use super::{
    Inner, Networks, addresses,
    error::NetworkError,
    model::{LocalNetwork, Member},
    state::members_of,
};

impl Inner {
    fn is_taken(&self, network: &LocalNetwork, addr: Ipv4Addr, container: ContainerId) -> bool {
        let user = self.members.get(&(network.id.clone(), addr));
        addr == network.gateway
            || user.is_some_and(|user| user.container != container)
            || network.set_aside.values().any(|other| *other == addr)
    }

    /// Returns the IPv6 addresses that are not available to the container.
    fn taken6(&self, network: &LocalNetwork, container: ContainerId) -> BTreeSet<Ipv6Addr> {
        let here = members_of(&self.members, &network.id);
        let others = here.filter(|(_, member)| member.container != container);
        let set_aside = network.set_aside.values().filter_map(|addr| match addr {
            IpAddr::V4(_) => None,
            IpAddr::V6(addr) => Some(*addr),
        });
        let gateway = network.v6.as_ref().map(|pool| pool.gateway);
        let others = others.filter_map(|(_, member)| member.addr6);
        others.chain(set_aside).chain(gateway).collect()
    }

    fn check(
        &self,
        network: &LocalNetwork,
        addr: IpAddr,
        container: ContainerId,
    ) -> Result<(), NetworkError> {
        let (is_inside, is_taken) = match addr {
            IpAddr::V4(addr) => (
                addresses::is_host(network.subnet, addr),
                self.is_taken(network, addr, container),
            ),
            IpAddr::V6(addr) => (
                network.v6.as_ref().is_some_and(|pool| pool.has(addr)),
                self.taken6(network, container).contains(&addr),
            ),
        };
        let network = network.name.clone();
        if !is_inside {
            return Err(NetworkError::AddressOutside { network, addr });
        }
        if is_taken {
            return Err(NetworkError::AddressTaken { network, addr });
        }
        Ok(())
    }
}

impl Networks {
    /// Allocates an IPv4 address, and an IPv6 address if the network has a pool: the requested one, or else the lowest free one.
    pub fn take(
        &self,
        id: &str,
        requested_addr: Option<Ipv4Addr>,
        mut member: Member,
    ) -> Result<(Ipv4Addr, Option<Ipv6Addr>), NetworkError> {
        let mut inner = self.inner();
        let network = inner.own.get(id).cloned();
        let network = network.ok_or_else(|| NetworkError::NotFound(id.to_owned()))?;
        let (subnet, name) = (network.subnet, || network.name.clone());
        let is_taken = |addr| inner.is_taken(&network, addr, member.container);
        let requested = requested_addr.map(IpAddr::V4).into_iter();
        for addr in requested.chain(member.addr6.map(IpAddr::V6)) {
            inner.check(&network, addr, member.container)?;
        }
        let free = || addresses::free(subnet, network.range, is_taken);
        let addr = requested_addr
            .or_else(free)
            .ok_or_else(|| NetworkError::Full(name()))?;
        if let Some(pool) = network.v6.as_ref().filter(|_| member.addr6.is_none()) {
            let taken = inner.taken6(&network, member.container);
            let free = pool.free(|addr| taken.contains(&addr));
            member.addr6 = Some(free.ok_or_else(|| NetworkError::Full6(name()))?);
        }
        let addr6 = member.addr6;
        inner.members.insert((id.to_owned(), addr), member);
        inner.made.insert(id.to_owned());
        Ok((addr, addr6))
    }

    /// Checks that an address is valid and available to a container.
    pub fn check(
        &self,
        network: &LocalNetwork,
        addr: IpAddr,
        container: ContainerId,
    ) -> Result<(), NetworkError> {
        self.inner().check(network, addr, container)
    }
}
