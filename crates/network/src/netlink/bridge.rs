//! Linux bridges and their ports (`linux/if_link.h`).

use std::os::fd::BorrowedFd;

use libc::{IFLA_INFO_DATA, IFLA_INFO_SLAVE_DATA, IFLA_LINKINFO};
use netlink_packet_route::link::{
    InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoPortKind,
    LinkAttribute::{self, Address, Controller, Group, IfAlias, IfName, Mtu},
    LinkInfo,
};

use super::{
    Attrs, Batch,
    link::{End, info, veth},
};

const IFLA_BR_NF_CALL_IPTABLES: u16 = 36;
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
    pub(crate) fn add_bridge(&mut self, (name, mac): End<'_>, group: u32) {
        self.new_link(format!("interface {name}"), None).put([
            IfName(name.into()),
            Address(mac.into()),
            Group(group),
            options(vec![InfoBridge::MulticastSnooping(false)]),
        ]);
    }

    /// Creates a veth pair with one end on a bridge and the other in the namespace `peer`. Both ends are down.
    pub(crate) fn add_bridge_port(
        &mut self,
        (name, bridge): (&str, u32),
        there: End<'_>,
        peer: BorrowedFd<'_>,
        mtu: u32,
    ) {
        self.new_link(format!("interface {name}"), None).put([
            IfName(name.into()),
            Mtu(mtu),
            Controller(bridge),
            veth(there, peer, mtu),
        ]);
    }

    pub(crate) fn set_alias(&mut self, index: u32, alias: &str) {
        self.change_link("alias", index)
            .put([IfAlias(alias.into())]);
    }

    pub(crate) fn set_master(&mut self, index: u32, bridge: u32) {
        self.change_link("bridge", index).put([Controller(bridge)]);
    }

    /// Sets whether the bridge uses `br_netfilter` even if that module's sysctls are off.
    pub(crate) fn set_bridge_netfilter(&mut self, index: u32, is_on: bool) {
        self.change_link("br_netfilter", index).put([options(vec![
            InfoBridge::NfCallIpTables(is_on),
            InfoBridge::NfCallIp6Tables(is_on),
        ])]);
    }

    pub(crate) fn set_port_flags(&mut self, index: u32, flags: PortFlags) {
        let port = vec![
            LinkInfo::PortKind(InfoPortKind::Bridge),
            LinkInfo::PortData(InfoPortData::BridgePort(vec![
                InfoBridgePort::HairpinMode(flags.hairpin),
                InfoBridgePort::Isolated(flags.isolated),
            ])),
        ];
        self.change_link("port flags", index)
            .put([LinkAttribute::LinkInfo(port)]);
    }
}

fn options(options: Vec<InfoBridge>) -> LinkAttribute {
    info(InfoKind::Bridge, InfoData::Bridge(options))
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
