//! Allocates the addresses of containers in local networks.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use shoal_types::ContainerId;

use super::{
    Inner, Networks,
    error::NetworkError,
    model::{LocalDriver, LocalNetwork, Member},
    state::members_of,
};

impl LocalNetwork {
    /// Fails for a network that cannot have containers.
    pub(crate) fn check_joinable(&self) -> Result<(), NetworkError> {
        if self.driver == LocalDriver::ConfigOnly {
            return Err(NetworkError::Forbidden(format!(
                "cannot create endpoint on configuration-only network {0}: create a network with --config-from {0}",
                self.name
            )));
        }
        Ok(())
    }
}

impl Inner {
    fn is_taken(&self, network: &LocalNetwork, addr: Ipv4Addr, container: ContainerId) -> bool {
        let user = self.members.get(&(network.id.clone(), addr));
        network.reserves(addr) || user.is_some_and(|user| user.container != container)
    }

    /// Returns the IPv6 addresses that are not available to the container.
    fn taken6(&self, network: &LocalNetwork, container: ContainerId) -> BTreeSet<Ipv6Addr> {
        let here = members_of(&self.members, &network.id);
        let others = here.filter(|(_, member)| member.container != container);
        let set_aside = network.set_aside.values().filter_map(|addr| match addr {
            IpAddr::V4(_) => None,
            IpAddr::V6(addr) => Some(*addr),
        });
        let gateways = network.pools6().map(|pool| pool.gateway);
        let others = others.filter_map(|(_, member)| member.addr6);
        others.chain(set_aside).chain(gateways).collect()
    }

    fn check(
        &self,
        network: &LocalNetwork,
        addr: IpAddr,
        container: ContainerId,
    ) -> Result<(), NetworkError> {
        let (is_inside, is_taken) = match addr {
            IpAddr::V4(addr) => (
                network.contains(addr),
                self.is_taken(network, addr, container),
            ),
            IpAddr::V6(addr) => (
                network.pools6().any(|pool| pool.has(addr)),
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
        network.check_joinable()?;
        let name = || network.name.clone();
        let is_taken = |addr| inner.is_taken(&network, addr, member.container);
        let requested = requested_addr.map(IpAddr::V4).into_iter();
        for addr in requested.chain(member.addr6.map(IpAddr::V6)) {
            inner.check(&network, addr, member.container)?;
        }
        let free = || network.free_address(is_taken);
        let addr = requested_addr
            .or_else(free)
            .ok_or_else(|| NetworkError::Full(name()))?;
        if network.v6.is_some() && member.addr6.is_none() {
            let taken = inner.taken6(&network, member.container);
            let mut pools = network.pools6();
            let free = pools.find_map(|pool| pool.free(|addr| taken.contains(&addr)));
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
