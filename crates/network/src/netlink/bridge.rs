//! Linux bridges and their ports (`linux/if_link.h`).

use std::os::fd::{AsRawFd, BorrowedFd};

use super::{
    Attrs, Batch,
    message::{NLM_F_CREATE, NLM_F_EXCL, link_header},
};

const RTM_NEWLINK: u16 = 16;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
pub(super) const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
pub(super) const IFLA_IFALIAS: u16 = 20;
pub(super) const IFLA_GROUP: u16 = 27;
const IFLA_NET_NS_FD: u16 = 28;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_INFO_SLAVE_KIND: u16 = 4;
const IFLA_INFO_SLAVE_DATA: u16 = 5;
const VETH_INFO_PEER: u16 = 1;
const IFLA_BR_MCAST_SNOOPING: u16 = 23;
const IFLA_BR_NF_CALL_IPTABLES: u16 = 36;
const IFLA_BR_NF_CALL_IP6TABLES: u16 = 37;
const IFLA_BRPORT_MODE: u16 = 4;
const IFLA_BRPORT_ISOLATED: u16 = 33;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PortFlags {
    /// Whether frames can leave through the port on which they arrived.
    pub(crate) hairpin: bool,
    /// Whether the bridge drops frames between this port and other isolated ports.
    pub(crate) isolated: bool,
}

impl Batch {
    /// Creates a bridge that is down. It floods multicast, so that discovery protocols work without an IGMP querier.
    pub(crate) fn add_bridge(&mut self, (name, mac): (&str, [u8; 6]), group: u32) {
        self.new_link(name)
            .attr(IFLA_ADDRESS, &mac)
            .attr_u32(IFLA_GROUP, group)
            .bridge_options(|b| {
                b.attr(IFLA_BR_MCAST_SNOOPING, &[0]);
            });
    }

    /// Creates a veth pair with one end on a bridge and the other in the namespace `peer`. Both ends are down.
    pub(crate) fn add_bridge_port(
        &mut self,
        (name, bridge): (&str, u32),
        (peer_name, peer_mac): (&str, [u8; 6]),
        peer: BorrowedFd<'_>,
        mtu: u32,
    ) {
        self.new_link(name)
            .attr_u32(IFLA_MTU, mtu)
            .attr_u32(IFLA_MASTER, bridge);
        self.nest(IFLA_LINKINFO, |b| {
            b.attr_str(IFLA_INFO_KIND, "veth")
                .nest(IFLA_INFO_DATA, |b| {
                    b.nest_with(VETH_INFO_PEER, &link_header(0, 0, 0), |b| {
                        b.attr_str(IFLA_IFNAME, peer_name)
                            .attr_u32(IFLA_MTU, mtu)
                            .attr(IFLA_NET_NS_FD, &peer.as_raw_fd().to_ne_bytes())
                            .attr(IFLA_ADDRESS, &peer_mac);
                    });
                });
        });
    }

    pub(crate) fn set_alias(&mut self, index: u32, alias: &str) {
        self.set("alias", index)
            .attr(IFLA_IFALIAS, alias.as_bytes());
    }

    pub(crate) fn set_master(&mut self, index: u32, bridge: u32) {
        self.set("bridge", index).attr_u32(IFLA_MASTER, bridge);
    }

    /// Sets whether the bridge uses `br_netfilter` even if that module's sysctls are off.
    pub(crate) fn set_bridge_netfilter(&mut self, index: u32, is_on: bool) {
        self.set("br_netfilter", index).bridge_options(|b| {
            b.attr(IFLA_BR_NF_CALL_IPTABLES, &[is_on.into()])
                .attr(IFLA_BR_NF_CALL_IP6TABLES, &[is_on.into()]);
        });
    }

    pub(crate) fn set_port_flags(&mut self, index: u32, flags: PortFlags) {
        self.set("port flags", index).nest(IFLA_LINKINFO, |b| {
            b.attr_str(IFLA_INFO_SLAVE_KIND, "bridge");
            b.nest(IFLA_INFO_SLAVE_DATA, |b| {
                b.attr(IFLA_BRPORT_MODE, &[flags.hairpin.into()])
                    .attr(IFLA_BRPORT_ISOLATED, &[flags.isolated.into()]);
            });
        });
    }

    fn new_link(&mut self, name: &str) -> &mut Self {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        self.message(
            format!("interface {name}"),
            RTM_NEWLINK,
            flags,
            &link_header(0, 0, 0),
        )
        .attr_str(IFLA_IFNAME, name)
    }

    fn set(&mut self, setting: &str, index: u32) -> &mut Self {
        let label = format!("{setting} of interface {index}");
        self.message(label, RTM_NEWLINK, 0, &link_header(index, 0, 0))
    }

    fn bridge_options(&mut self, options: impl FnOnce(&mut Self)) {
        self.nest(IFLA_LINKINFO, |b| {
            b.attr_str(IFLA_INFO_KIND, "bridge")
                .nest(IFLA_INFO_DATA, options);
        });
    }
}

pub(super) fn parse_port(link: Attrs<'_>) -> PortFlags {
    let port = link.nested(IFLA_LINKINFO).nested(IFLA_INFO_SLAVE_DATA);
    PortFlags {
        hairpin: port.array(IFLA_BRPORT_MODE) == Some([1]),
        isolated: port.array(IFLA_BRPORT_ISOLATED) == Some([1]),
    }
}

pub(super) fn parse_calls_netfilter(link: Attrs<'_>) -> bool {
    let options = link.nested(IFLA_LINKINFO).nested(IFLA_INFO_DATA);
    options.array(IFLA_BR_NF_CALL_IPTABLES) == Some([1])
}
