//! Network interfaces (rtnetlink(7), `linux/if_link.h`).

use std::{
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsRawFd, BorrowedFd},
};

use nix::errno::Errno;

use super::{
    Attrs, Batch, KernelError, Received, Socket,
    bridge::{self, IFLA_GROUP, IFLA_IFALIAS, IFLA_MASTER, PortFlags},
    ip::{AF_INET, AF_INET6, octets, parse},
    message::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, link_header},
};

const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;
const RTM_GETNSID: u16 = 90;

const IFLA_EXT_MASK: u16 = 29;
/// Omits the statistics, which the kernel would have to sum over all CPUs.
const RTEXT_FILTER_SKIP_STATS: u32 = 1 << 3;
const IFF_UP: u32 = 1;
const IPV4_DEVCONF_FORWARDING: u16 = 1;
const IPV4_DEVCONF_RP_FILTER: u16 = 8;
const IPV4_DEVCONF_ROUTE_LOCALNET: u16 = 26;
const IFLA_INET6_ADDR_GEN_MODE: u16 = 8;
const IN6_ADDR_GEN_MODE_NONE: u8 = 1;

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
        (peer_name, peer_mac): End<'_>,
        peer: BorrowedFd<'_>,
        mtu: u32,
    ) {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        let label = format!("interface {name}");
        self.message(label, RTM_NEWLINK, flags, &link_header(0, IFF_UP, IFF_UP))
            .attr_str(3, name)
            .attr_u32(4, mtu)
            .attr(1, &mac);
        self.nest(18, |b| {
            b.attr_str(1, "veth").nest(2, |b| {
                // Leave the peer down. Bringing it up in this message fails with `ENOTCONN`, because the two ends are not
                // linked yet.
                b.nest_with(1, &link_header(0, 0, 0), |b| {
                    b.attr_str(3, peer_name)
                        .attr_u32(4, mtu)
                        .attr(28, &peer.as_raw_fd().to_ne_bytes())
                        .attr(1, &peer_mac);
                });
            });
        });
    }

    pub(crate) fn link_up(&mut self, index: u32, up: bool) {
        let flags = if up { IFF_UP } else { 0 };
        let label = format!("interface {index}");
        self.message(label, RTM_NEWLINK, 0, &link_header(index, flags, IFF_UP));
    }

    pub(crate) fn set_group(&mut self, index: u32, group: u32) {
        self.change_link(format!("set the group of interface {index}"), index)
            .attr_u32(27, group);
    }

    pub(crate) fn rename(&mut self, index: u32, name: &str) {
        self.change_link(format!("rename interface {index}"), index)
            .attr_str(3, name);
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
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        let label = format!("interface {name} with vni {}", vxlan.vni);
        self.message(label, RTM_NEWLINK, flags, &link_header(0, 0, 0))
            .attr_str(3, name)
            .attr_u32(4, mtu)
            .attr(28, &namespace.as_raw_fd().to_ne_bytes())
            .attr(1, &mac);
        self.nest(18, |b| {
            b.attr_str(1, "vxlan").nest(2, |b| {
                b.attr_u32(1, vxlan.vni)
                    .attr(vxlan_local(vxlan.local), &octets(vxlan.local))
                    .attr(7, &[0])
                    .attr(15, &vxlan.port.to_be_bytes());
            });
        });
    }

    /// Creates a WireGuard interface in `namespace`, with the socket's namespace as its underlay. It starts down.
    pub(crate) fn add_wireguard(&mut self, name: &str, namespace: BorrowedFd<'_>) {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        let label = format!("interface {name}");
        self.message(label, RTM_NEWLINK, flags, &link_header(0, 0, 0))
            .attr_str(3, name)
            .attr(28, &namespace.as_raw_fd().to_ne_bytes())
            .nest(18, |b| {
                b.attr_str(1, "wireguard");
            });
    }

    /// Changes the source address of a VXLAN interface.
    pub(crate) fn set_vxlan_local(&mut self, index: u32, local: IpAddr) {
        let label = format!("address {local} of interface {index}");
        self.change_link(label, index).nest(18, |b| {
            b.attr_str(1, "vxlan").nest(2, |b| {
                b.attr(vxlan_local(local), &octets(local));
            });
        });
    }

    pub(crate) fn set_mac(&mut self, index: u32, mac: Mac) {
        let label = format!("hardware address of interface {index}");
        self.change_link(label, index).attr(1, &mac);
    }

    pub(crate) fn set_mtu(&mut self, index: u32, mtu: u32) {
        let label = format!("mtu {mtu} of interface {index}");
        self.change_link(label, index).attr_u32(4, mtu);
    }

    /// Disables automatic IPv6 addresses on the interface.
    pub(crate) fn no_generated_addresses(&mut self, index: u32) {
        let label = format!("addresses of interface {index}");
        self.change_link(label, index).nest(26, |b| {
            b.nest(u16::from(AF_INET6), |b| {
                b.attr(IFLA_INET6_ADDR_GEN_MODE, &[IN6_ADDR_GEN_MODE_NONE]);
            });
        });
    }

    /// Lets 127.0.0.0/8 be routed over the interface (sysctl `route_localnet`).
    pub(crate) fn route_localnet(&mut self, index: u32) {
        self.set_devconf(index, "route_localnet", IPV4_DEVCONF_ROUTE_LOCALNET, 1);
    }

    /// Sets reverse path filtering on the interface (sysctl `rp_filter`).
    pub(crate) fn rp_filter(&mut self, index: u32, value: u32) {
        self.set_devconf(index, "rp_filter", IPV4_DEVCONF_RP_FILTER, value);
    }

    /// Sets whether packets that arrive on the interface can be forwarded (sysctl `forwarding`).
    pub(crate) fn forwarding(&mut self, index: u32, is_on: bool) {
        self.set_devconf(index, "forwarding", IPV4_DEVCONF_FORWARDING, is_on.into());
    }

    fn change_link(&mut self, label: String, index: u32) -> &mut Self {
        self.message(label, RTM_NEWLINK, 0, &link_header(index, 0, 0))
    }

    fn set_devconf(&mut self, index: u32, name: &str, setting: u16, value: u32) {
        let label = format!("{name} of interface {index}");
        self.change_link(label, index).nest(26, |b| {
            b.nest(u16::from(AF_INET), |b| {
                b.nest(1, |b| {
                    b.attr_u32(setting, value);
                });
            });
        });
    }

    pub(crate) fn delete_link(&mut self, index: u32) {
        let label = format!("delete interface {index}");
        self.message(label, RTM_DELLINK, 0, &link_header(index, 0, 0));
    }
}

impl Socket {
    pub(crate) fn links(&mut self) -> Result<Vec<Link>, KernelError> {
        let answers = self.query(|batch| {
            let header = link_header(0, 0, 0);
            batch
                .message("list of interfaces", RTM_GETLINK, NLM_F_DUMP, &header)
                .attr_u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS);
        })?;
        Ok(answers.iter().filter_map(parse_link).collect())
    }

    pub(crate) fn link(&mut self, name: &str) -> Result<Option<Link>, KernelError> {
        let answers = self.query(|batch| {
            batch
                .message(
                    format!("interface {name}"),
                    RTM_GETLINK,
                    0,
                    &link_header(0, 0, 0),
                )
                .attr_str(3, name);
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
            batch.message(label(), RTM_GETLINK, 0, &link_header(index, 0, 0));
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
                .attr(3, &namespace.as_raw_fd().to_ne_bytes());
        })?;
        let id = answers.first().and_then(|answer| answer.attrs(4).array(1));
        Ok(id.map(i32::from_ne_bytes).filter(|id| *id >= 0))
    }
}

fn parse_link(answer: &Received) -> Option<Link> {
    if answer.kind != RTM_NEWLINK {
        return None;
    }
    let attrs: Attrs<'_> = answer.attrs(16);
    let flags = u32::from_ne_bytes(answer.payload.get(8..12)?.try_into().ok()?);
    Some(Link {
        index: u32::from_ne_bytes(answer.payload.get(4..8)?.try_into().ok()?),
        name: attrs.text(3)?.to_owned(),
        up: flags & IFF_UP != 0,
        is_bridge: attrs.nested(18).text(1) == Some("bridge"),
        group: attrs.u32(IFLA_GROUP).unwrap_or(0),
        alias: attrs.text(IFLA_IFALIAS).unwrap_or_default().to_owned(),
        master: attrs.u32(IFLA_MASTER),
        port: bridge::parse_port(attrs),
        calls_netfilter: bridge::parse_calls_netfilter(attrs),
        mtu: attrs.u32(4).unwrap_or(0),
        mac: attrs.array(1),
        rp_filter: devconf(attrs, IPV4_DEVCONF_RP_FILTER),
        vxlan: parse_vxlan(attrs),
        peer: attrs.u32(5).zip(attrs.array(37).map(i32::from_ne_bytes)),
    })
}

/// Returns an IPv4 setting of the interface. Settings are numbered from 1.
fn devconf(attrs: Attrs<'_>, setting: u16) -> u32 {
    let settings = attrs.nested(26).nested(u16::from(AF_INET)).get(1);
    let at = 4 * (usize::from(setting) - 1);
    let value = settings.and_then(|settings| settings.get(at..at + 4)?.try_into().ok());
    value.map_or(0, u32::from_ne_bytes)
}

fn parse_vxlan(attrs: Attrs<'_>) -> Option<Vxlan> {
    let info = attrs.nested(18);
    if info.text(1) != Some("vxlan") {
        return None;
    }
    let data = info.nested(2);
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
        underlay: attrs.array(37).map(i32::from_ne_bytes),
    })
}

/// Returns the netlink attribute type for the source address of a VXLAN interface.
fn vxlan_local(local: IpAddr) -> u16 {
    if local.is_ipv4() { 4 } else { 17 }
}
