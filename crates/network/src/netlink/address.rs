//! The addresses of interfaces (rtnetlink(7), `linux/if_addr.h`).

use std::net::IpAddr;

use libc::{IFA_ADDRESS, IFA_LOCAL, RTM_DELADDR, RTM_GETADDR, RTM_NEWADDR};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{
    AddressAttribute::{Address, Broadcast, Flags, Local},
    AddressFlags, AddressHeader,
};

use super::{
    Batch, KernelError, Socket,
    ip::{parse, width},
};

impl Batch {
    /// Adds an address without creating a route for its prefix. The prefix length is only informational.
    pub(crate) fn add_address(&mut self, index: u32, addr: impl Into<IpAddr>, prefix: u8) {
        let addr = addr.into();
        self.address(index, addr, addr, prefix, AddressFlags::NoPrefixRoute);
    }

    /// Adds an address on a shared link, with its broadcast address. The kernel adds the route to its subnet.
    pub(crate) fn add_link_address(&mut self, index: u32, addr: IpAddr, prefix: u8) {
        self.address(index, addr, addr, prefix, AddressFlags::empty());
        if let IpAddr::V4(addr) = addr {
            let hosts = u32::MAX.checked_shr(prefix.into()).unwrap_or(0);
            self.put([Broadcast((addr.to_bits() | hosts).into())]);
        }
    }

    /// Adds an address that masquerading will use as the source of packets to `peer`, even if the interface has other
    /// addresses. For IPv6, the kernel picks the address that is most similar to the peer's.
    pub(crate) fn add_address_towards(&mut self, index: u32, addr: IpAddr, peer: IpAddr) {
        let peer = if addr.is_ipv4() { peer } else { addr };
        self.address(index, addr, peer, width(addr), AddressFlags::NoPrefixRoute);
    }

    fn address(
        &mut self,
        index: u32,
        addr: IpAddr,
        peer: IpAddr,
        prefix: u8,
        mut options: AddressFlags,
    ) {
        let label = format!("address {addr}/{prefix}");
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        // Without duplicate address detection, the address is usable immediately.
        options.set(AddressFlags::NoDad, addr.is_ipv6());
        self.request(label, RTM_NEWADDR, flags, header(addr, index, prefix))
            .put([Local(addr), Address(peer), Flags(options)]);
    }

    pub(crate) fn delete_address(&mut self, index: u32, addr: IpAddr, prefix: u8) {
        let label = format!("delete address {addr}/{prefix}");
        self.request(label, RTM_DELADDR, 0, header(addr, index, prefix))
            .put([Local(addr)]);
    }
}

impl Socket {
    /// Returns each address as interface, address and prefix length. Addresses that the kernel generated are omitted.
    pub(crate) fn addresses(&mut self) -> Result<Vec<(u32, IpAddr, u8)>, KernelError> {
        let answers = self.dump("list of addresses", RTM_GETADDR, &[0; 8])?;
        let given = |addr: &IpAddr| match addr {
            IpAddr::V4(_) => true,
            IpAddr::V6(addr) => !addr.is_unicast_link_local(),
        };
        Ok(answers
            .iter()
            .filter_map(|answer| {
                let header = AddressHeader::parse(&answer.payload).ok()?;
                let attrs = answer.attrs(8);
                let addr = attrs.get(IFA_LOCAL).or_else(|| attrs.get(IFA_ADDRESS))?;
                Some((header.index, parse(addr)?, header.prefix_len))
            })
            .filter(|(_, addr, _)| given(addr))
            .collect())
    }
}

fn header(addr: IpAddr, index: u32, prefix: u8) -> AddressHeader {
    let mut header = AddressHeader::default();
    header.family = addr.into();
    header.prefix_len = prefix;
    header.index = index;
    header
}
