//! Network interfaces (rtnetlink(7), `linux/if_link.h`).

use std::{
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsRawFd, BorrowedFd},
};

use libc::{
    IFLA_ADDRESS, IFLA_AF_SPEC, IFLA_GROUP, IFLA_IFALIAS, IFLA_IFNAME, IFLA_INFO_DATA,
    IFLA_INFO_KIND, IFLA_LINK, IFLA_LINK_NETNSID, IFLA_LINKINFO, IFLA_MASTER, IFLA_MTU,
    RTM_DELLINK, RTM_GETLINK, RTM_GETNSID, RTM_NEWLINK,
};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL};
use netlink_packet_route::{
    link::{
        AfSpecInet, AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InetDevConfRequest, InfoData,
        InfoKind, InfoVeth, InfoVxlan,
        LinkAttribute::{self, Address, ExtMask, Group, IfName, Mtu, NetNsFd},
        LinkExtMask, LinkFlags, LinkHeader, LinkInfo, LinkMessage,
    },
    nsid::NsIdAttribute,
};
use nix::errno::Errno;

use super::{
    Attrs, Batch, KernelError, Received, Socket,
    bridge::{self, PortFlags},
    ip::{AF_INET, parse},
};

const IPV4_DEVCONF_RP_FILTER: u16 = 8;

pub(crate) type Mac = [u8; 6];

/// Derives a locally administered MAC address from an IP address, as Docker does. Both ends of a link can compute it, so they
/// need no ARP.
pub(crate) fn mac_of(addr: Ipv4Addr) -> Mac {
    let [a, b, c, d] = addr.octets();
    [0x02, 0x42, a, b, c, d]
}

/// A network interface.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) index: u32,
    pub(crate) name: String,
    pub(crate) up: bool,
    pub(crate) is_bridge: bool,
    pub(crate) group: u32,
    pub(crate) alias: String,
    /// The index of the bridge that this interface is a port of.
    pub(crate) master: Option<u32>,
    pub(crate) port: PortFlags,
    /// Whether this bridge uses `br_netfilter` regardless of the sysctls.
    pub(crate) calls_netfilter: bool,
    pub(crate) mtu: u32,
    pub(crate) mac: Option<Mac>,
    /// The interface's own `rp_filter`.
    pub(crate) rp_filter: u32,
    /// The other end of a veth pair: its index and the ID of its namespace.
    pub(crate) peer: Option<(u32, i32)>,
    /// The VXLAN settings, if this is a VXLAN interface.
    pub(crate) vxlan: Option<Vxlan>,
}

impl Link {
    pub(crate) fn is_bridge_in(&self, group: u32) -> bool {
        self.is_bridge && self.group == group
    }
}

/// The VXLAN settings that Shoal uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Vxlan {
    pub(crate) vni: u32,
    /// UDP port.
    pub(crate) port: u16,
    pub(crate) local: IpAddr,
    /// Whether learning and flooding are both off.
    pub(crate) is_static: bool,
    /// The ID of the underlay namespace, or `None` if it is the interface's own.
    pub(crate) underlay: Option<i32>,
}

/// The name and the MAC address of an interface to create.
pub(crate) type End<'a> = (&'a str, Mac);

impl Batch {
    /// Creates a veth pair with one netlink message. The end `here` is created in the socket's namespace and brought up. The
    /// end `there` is created directly in the namespace `peer`, which takes 0.6 ms, whereas moving it there later would take 34
    /// ms.
    pub(crate) fn add_veth(
        &mut self,
        (name, mac): End<'_>,
        there: End<'_>,
        peer: BorrowedFd<'_>,
        mtu: u32,
    ) {
        self.new_link(format!("interface {name}"), Some(true)).put([
            IfName(name.into()),
            Mtu(mtu),
            Address(mac.into()),
            veth(there, peer, mtu),
        ]);
    }

    pub(crate) fn link_up(&mut self, index: u32, up: bool) {
        let label = format!("interface {index}");
        self.request(label, RTM_NEWLINK, 0, header(index, Some(up)));
    }

    pub(crate) fn set_group(&mut self, index: u32, group: u32) {
        self.change_link("group", index).put([Group(group)]);
    }

    pub(crate) fn rename(&mut self, index: u32, name: &str) {
        self.change_link("name", index).put([IfName(name.into())]);
    }

    /// Creates a VXLAN interface in `namespace`, with the socket's namespace as its underlay. It starts down, so that it
    /// receives nothing before it is configured.
    pub(crate) fn add_vxlan(
        &mut self,
        (name, mac): End<'_>,
        vxlan: Vxlan,
        namespace: BorrowedFd<'_>,
        mtu: u32,
    ) {
        let label = format!("interface {name} with vni {}", vxlan.vni);
        let options = vec![
            InfoVxlan::Id(vxlan.vni),
            vxlan_local(vxlan.local),
            InfoVxlan::Learning(false),
            InfoVxlan::Port(vxlan.port),
        ];
        self.new_link(label, None).put([
            IfName(name.into()),
            Mtu(mtu),
            NetNsFd(namespace.as_raw_fd()),
            Address(mac.into()),
            info(InfoKind::Vxlan, InfoData::Vxlan(options)),
        ]);
    }

    /// Creates a WireGuard interface in `namespace`, with the socket's namespace as its underlay. It starts down.
    pub(crate) fn add_wireguard(&mut self, name: &str, namespace: BorrowedFd<'_>) {
        self.new_link(format!("interface {name}"), None).put([
            IfName(name.into()),
            NetNsFd(namespace.as_raw_fd()),
            LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Wireguard)]),
        ]);
    }

    /// Changes the source address of a VXLAN interface.
    pub(crate) fn set_vxlan_local(&mut self, index: u32, local: IpAddr) {
        let options = InfoData::Vxlan(vec![vxlan_local(local)]);
        self.change_link(&format!("address {local}"), index)
            .put([info(InfoKind::Vxlan, options)]);
    }

    pub(crate) fn set_mac(&mut self, index: u32, mac: Mac) {
        self.change_link("hardware address", index)
            .put([Address(mac.into())]);
    }

    pub(crate) fn set_mtu(&mut self, index: u32, mtu: u32) {
        self.change_link(&format!("mtu {mtu}"), index)
            .put([Mtu(mtu)]);
    }

    /// Disables automatic IPv6 addresses on the interface.
    pub(crate) fn no_generated_addresses(&mut self, index: u32) {
        let setting = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        self.change_link("addresses", index)
            .put([LinkAttribute::AfSpecUnspec(vec![setting])]);
    }

    /// Lets 127.0.0.0/8 be routed over the interface (sysctl `route_localnet`).
    pub(crate) fn route_localnet(&mut self, index: u32) {
        self.set_devconf(
            index,
            "route_localnet",
            InetDevConfRequest::RouteLocalnet(1),
        );
    }

    /// Sets reverse path filtering on the interface (sysctl `rp_filter`).
    pub(crate) fn rp_filter(&mut self, index: u32, value: u32) {
        self.set_devconf(index, "rp_filter", InetDevConfRequest::RpFilter(value));
    }

    /// Sets whether packets that arrive on the interface can be forwarded (sysctl `forwarding`).
    pub(crate) fn forwarding(&mut self, index: u32, is_on: bool) {
        let setting = InetDevConfRequest::Forwarding(is_on.into());
        self.set_devconf(index, "forwarding", setting);
    }

    pub(super) fn new_link(&mut self, label: String, up: Option<bool>) -> &mut Self {
        self.request(label, RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, header(0, up))
    }

    pub(super) fn change_link(&mut self, setting: &str, index: u32) -> &mut Self {
        let label = format!("{setting} of interface {index}");
        self.request(label, RTM_NEWLINK, 0, header(index, None))
    }

    fn set_devconf(&mut self, index: u32, name: &str, setting: InetDevConfRequest) {
        let setting = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(vec![setting])]);
        self.change_link(name, index)
            .put([LinkAttribute::AfSpecUnspec(vec![setting])]);
    }

    pub(crate) fn delete_link(&mut self, index: u32) {
        let label = format!("delete interface {index}");
        self.request(label, RTM_DELLINK, 0, header(index, None));
    }
}

impl Socket {
    pub(crate) fn links(&mut self) -> Result<Vec<Link>, KernelError> {
        let answers = self.query(|batch| {
            // The kernel would have to sum the statistics over all CPUs.
            batch
                .request(
                    "list of interfaces",
                    RTM_GETLINK,
                    NLM_F_DUMP,
                    header(0, None),
                )
                .put([ExtMask(LinkExtMask::SkipStats)]);
        })?;
        Ok(answers.iter().filter_map(parse_link).collect())
    }

    pub(crate) fn link(&mut self, name: &str) -> Result<Option<Link>, KernelError> {
        let answers = self.query(|batch| {
            batch
                .request(format!("interface {name}"), RTM_GETLINK, 0, header(0, None))
                .put([IfName(name.into())]);
        });
        match answers {
            Ok(answers) => Ok(answers.first().and_then(parse_link)),
            Err(error) if error.errno() == Errno::ENODEV => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`Socket::link`], but a missing interface is an error.
    pub(crate) fn existing_link(&mut self, name: &str) -> Result<Link, KernelError> {
        let missing = || KernelError::new(format!("interface {name}"), &Errno::ENODEV.into());
        self.link(name)?.ok_or_else(missing)
    }

    pub(crate) fn link_at(&mut self, index: u32) -> Result<Link, KernelError> {
        let label = || format!("interface {index}");
        let answers = self.query(|batch| {
            batch.request(label(), RTM_GETLINK, 0, header(index, None));
        })?;
        let missing = || KernelError::new(label(), &Errno::ENODEV.into());
        answers.first().and_then(parse_link).ok_or_else(missing)
    }

    /// Deletes an interface if it still exists. This takes about 30 ms.
    pub(crate) fn delete_link(&mut self, index: u32) -> Result<(), KernelError> {
        let mut batch = Batch::default();
        batch.delete_link(index);
        self.apply_ignoring(batch, &[Errno::ENODEV])
    }

    /// Waits until an interface that was just brought up can carry packets. The kernel sets up the interface's queue
    /// asynchronously after the other end comes up, and drops packets until then. On Linux 6.8 and later, querying the
    /// interface forces that setup to finish.
    pub(crate) fn settle(&mut self, index: u32) -> Result<(), KernelError> {
        self.link_at(index).map(drop)
    }

    /// Returns the ID of `namespace` in the socket's namespace. `None` means that there is no link between the two.
    pub(crate) fn namespace_id(
        &mut self,
        namespace: BorrowedFd<'_>,
    ) -> Result<Option<i32>, KernelError> {
        let answers = self.query(|batch| {
            batch
                .message("namespace id", RTM_GETNSID, 0, &[0; 4])
                .put([NsIdAttribute::Fd(namespace.as_raw_fd().cast_unsigned())]);
        })?;
        let id = answers.first().and_then(|answer| answer.attrs(4).array(1));
        Ok(id.map(i32::from_ne_bytes).filter(|id| *id >= 0))
    }
}

/// Returns the header of a request about an interface. `None` leaves it up or down as it is, and a
/// new interface starts down.
pub(super) fn header(index: u32, up: Option<bool>) -> LinkHeader {
    let mut header = LinkHeader::default();
    header.index = index;
    header.flags.set(LinkFlags::Up, up == Some(true));
    header.change_mask.set(LinkFlags::Up, up.is_some());
    header
}

/// Returns the attribute that holds an interface's kind and the options of that kind.
pub(super) fn info(kind: InfoKind, options: InfoData) -> LinkAttribute {
    LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(options)])
}

/// Returns the attribute that makes a new interface a veth pair, with the given other end.
pub(super) fn veth((name, mac): End<'_>, namespace: BorrowedFd<'_>, mtu: u32) -> LinkAttribute {
    // Leave the peer down. Bringing it up in this message fails with `ENOTCONN`, because the two
    // ends are not linked yet.
    let mut peer = LinkMessage::default();
    peer.attributes = vec![
        IfName(name.into()),
        Mtu(mtu),
        NetNsFd(namespace.as_raw_fd()),
        Address(mac.into()),
    ];
    info(InfoKind::Veth, InfoData::Veth(vec![InfoVeth::Peer(peer)]))
}

fn parse_link(answer: &Received) -> Option<Link> {
    if answer.kind != RTM_NEWLINK {
        return None;
    }
    let attrs: Attrs<'_> = answer.attrs(16);
    let header = LinkHeader::parse(&answer.payload).ok()?;
    Some(Link {
        index: header.index,
        name: attrs.text(IFLA_IFNAME)?.to_owned(),
        up: header.flags.contains(LinkFlags::Up),
        is_bridge: attrs.nested(IFLA_LINKINFO).text(IFLA_INFO_KIND) == Some("bridge"),
        group: attrs.u32(IFLA_GROUP).unwrap_or(0),
        alias: attrs.text(IFLA_IFALIAS).unwrap_or_default().to_owned(),
        master: attrs.u32(IFLA_MASTER),
        port: bridge::parse_port(attrs),
        calls_netfilter: bridge::parse_calls_netfilter(attrs),
        mtu: attrs.u32(IFLA_MTU).unwrap_or(0),
        mac: attrs.array(IFLA_ADDRESS),
        rp_filter: devconf(attrs, IPV4_DEVCONF_RP_FILTER),
        vxlan: parse_vxlan(attrs),
        peer: attrs
            .u32(IFLA_LINK)
            .zip(attrs.array(IFLA_LINK_NETNSID).map(i32::from_ne_bytes)),
    })
}

/// Returns an IPv4 setting of the interface. Settings are numbered from 1.
fn devconf(attrs: Attrs<'_>, setting: u16) -> u32 {
    let settings = attrs.nested(IFLA_AF_SPEC).nested(u16::from(AF_INET)).get(1);
    let at = 4 * (usize::from(setting) - 1);
    let value = settings.and_then(|settings| settings.get(at..at + 4)?.try_into().ok());
    value.map_or(0, u32::from_ne_bytes)
}

fn parse_vxlan(attrs: Attrs<'_>) -> Option<Vxlan> {
    let info = attrs.nested(IFLA_LINKINFO);
    if info.text(IFLA_INFO_KIND) != Some("vxlan") {
        return None;
    }
    let data = info.nested(IFLA_INFO_DATA);
    let is_set = |kind| {
        data.get(kind)
            .is_some_and(|value| value.iter().any(|b| *b != 0))
    };
    // The interface is static if it lacks the attributes for a default peer, an outgoing interface, learning, proxying and
    // metadata.
    let is_static = ![2, 3, 7, 11, 12, 16, 25].into_iter().any(is_set);
    Some(Vxlan {
        vni: data.u32(1)?,
        port: u16::from_be_bytes(data.array(15)?),
        local: [4, 17]
            .into_iter()
            .find_map(|local| parse(data.get(local)?))
            .unwrap_or_else(|| Ipv4Addr::UNSPECIFIED.into()),
        is_static,
        underlay: attrs.array(IFLA_LINK_NETNSID).map(i32::from_ne_bytes),
    })
}

/// Returns the attribute for the source address of a VXLAN interface.
fn vxlan_local(local: IpAddr) -> InfoVxlan {
    match local {
        IpAddr::V4(local) => InfoVxlan::Local(local),
        IpAddr::V6(local) => InfoVxlan::Local6(local),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_is_listed_despite_attributes_that_cannot_be_decoded() {
        let mut batch = Batch::default();
        batch
            .request("bridge", RTM_NEWLINK, 0, header(7, Some(true)))
            .attr(IFLA_IFALIAS, b"caf\xe9\0")
            .attr(libc::IFLA_OPERSTATE, &[6, 0, 0, 0])
            .attr(0x3fff, &[1, 2, 3])
            .put([
                IfName("br0".into()),
                info(
                    InfoKind::Bridge,
                    InfoData::Other(vec![5, 0, 1, 0, 9, 0, 0, 0]),
                ),
            ]);
        let answer = Received {
            kind: RTM_NEWLINK,
            payload: batch.bytes[16..].to_vec(),
        };

        let expected = Link {
            index: 7,
            name: "br0".into(),
            up: true,
            is_bridge: true,
            ..Link::default()
        };
        assert_eq!(parse_link(&answer), Some(expected));
    }
}
