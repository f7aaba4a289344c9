//! The addresses of interfaces (rtnetlink(7), `linux/if_addr.h`).

use std::net::IpAddr;

use super::{
    Batch, KernelError, Socket,
    ip::{family, octets, parse, width},
    message::{NLM_F_CREATE, NLM_F_REPLACE},
};

const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
const IFA_BROADCAST: u16 = 4;
/// Disables duplicate address detection, so that the address is usable immediately.
const IFA_F_NODAD: u32 = 2;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;

impl Batch {
    /// Adds an address without creating a route for its prefix. The prefix length is only informational.
    pub(crate) fn add_address(&mut self, index: u32, addr: impl Into<IpAddr>, prefix: u8) {
        let addr = addr.into();
        self.address(index, addr, addr, prefix, IFA_F_NOPREFIXROUTE);
    }

    /// Adds an address on a shared link, with its broadcast address. The kernel adds the route to its subnet.
    pub(crate) fn add_link_address(&mut self, index: u32, addr: IpAddr, prefix: u8) {
        self.address(index, addr, addr, prefix, 0);
        if let IpAddr::V4(addr) = addr {
            let hosts = u32::MAX.checked_shr(prefix.into()).unwrap_or(0);
            self.attr_be32(IFA_BROADCAST, addr.to_bits() | hosts);
        }
    }

    /// Adds an address that masquerading will use as the source of packets to `peer`, even if the interface has other
    /// addresses. For IPv6, the kernel picks the address that is most similar to the peer's.
    pub(crate) fn add_address_towards(&mut self, index: u32, addr: IpAddr, peer: IpAddr) {
        let peer = if addr.is_ipv4() { peer } else { addr };
        self.address(index, addr, peer, width(addr), IFA_F_NOPREFIXROUTE);
    }

    fn address(&mut self, index: u32, addr: IpAddr, peer: IpAddr, prefix: u8, options: u32) {
        let label = format!("address {addr}/{prefix}");
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let no_detection = if addr.is_ipv6() { IFA_F_NODAD } else { 0 };
        self.message(label, RTM_NEWADDR, flags, &address(addr, index, prefix))
            .attr(2, &octets(addr))
            .attr(1, &octets(peer))
            .attr_u32(8, options | no_detection);
    }

    pub(crate) fn delete_address(&mut self, index: u32, addr: IpAddr, prefix: u8) {
        let label = format!("delete address {addr}/{prefix}");
        self.message(label, RTM_DELADDR, 0, &address(addr, index, prefix))
            .attr(2, &octets(addr));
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
                let index = u32::from_ne_bytes(answer.payload.get(4..8)?.try_into().ok()?);
                let attrs = answer.attrs(8);
                let addr = attrs.get(2).or_else(|| attrs.get(1)).and_then(parse)?;
                Some((index, addr, answer.payload[1]))
            })
            .filter(|(_, addr, _)| given(addr))
            .collect())
    }
}

fn address(addr: IpAddr, index: u32, prefix: u8) -> [u8; 8] {
    let mut fixed = [family(addr), prefix, 0, 0, 0, 0, 0, 0];
    fixed[4..].copy_from_slice(&index.to_ne_bytes());
    fixed
}
