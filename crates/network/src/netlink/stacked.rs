//! Interfaces that are stacked on a parent interface: VLAN, macvlan and ipvlan (`linux/if_link.h`).

use std::os::fd::{AsRawFd, BorrowedFd};

use shoal_types::spec::{IpvlanLayer, LanMode, Switching};

use super::{
    Batch,
    link::Mac,
    message::{NLM_F_CREATE, NLM_F_EXCL, link_header},
};

const RTM_NEWLINK: u16 = 16;
const IFF_UP: u32 = 1;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINK: u16 = 5;
const IFLA_LINKINFO: u16 = 18;
const IFLA_IFALIAS: u16 = 20;
const IFLA_GROUP: u16 = 27;
const IFLA_NET_NS_FD: u16 = 28;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_VLAN_ID: u16 = 1;
const IFLA_MACVLAN_MODE: u16 = 1;
const IFLA_IPVLAN_MODE: u16 = 1;
const IFLA_IPVLAN_FLAGS: u16 = 2;

/// A macvlan or ipvlan interface to create.
#[derive(Clone, Copy)]
pub(crate) struct Stacked<'a> {
    pub(crate) mode: LanMode,
    /// The index of the parent, in the socket's namespace.
    pub(crate) parent: u32,
    pub(crate) namespace: BorrowedFd<'a>,
    pub(crate) group: u32,
    pub(crate) mac: Mac,
    /// `None` selects the parent's MTU.
    pub(crate) mtu: Option<u16>,
}

impl Batch {
    /// Creates a VLAN interface in an interface group, and brings it up.
    pub(crate) fn add_vlan(&mut self, name: &str, parent: u32, id: u16, group: u32) {
        let (label, header) = (
            format!("VLAN interface {name}"),
            link_header(0, IFF_UP, IFF_UP),
        );
        self.message(label, RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, &header)
            .attr_str(IFLA_IFNAME, name)
            .attr_u32(IFLA_LINK, parent)
            .attr_u32(IFLA_GROUP, group)
            .nest(IFLA_LINKINFO, |b| {
                b.attr_str(IFLA_INFO_KIND, "vlan")
                    .nest(IFLA_INFO_DATA, |b| {
                        b.attr(IFLA_VLAN_ID, &id.to_ne_bytes());
                    });
            });
    }

    /// Creates an interface directly in its namespace. The kernel names it, because older kernels refuse a name that exists in
    /// the parent's namespace.
    pub(crate) fn add_stacked(&mut self, new: Stacked<'_>) {
        let kind = new.mode.driver().name();
        let label = format!("{kind} interface");
        self.message(
            label,
            RTM_NEWLINK,
            NLM_F_CREATE | NLM_F_EXCL,
            &link_header(0, 0, 0),
        )
        .attr_u32(IFLA_LINK, new.parent)
        .attr_u32(IFLA_GROUP, new.group)
        .attr(IFLA_NET_NS_FD, &new.namespace.as_raw_fd().to_ne_bytes());
        if new.mode.has_own_mac() {
            self.attr(IFLA_ADDRESS, &new.mac);
        }
        if let Some(mtu) = new.mtu {
            self.attr_u32(IFLA_MTU, mtu.into());
        }
        self.nest(IFLA_LINKINFO, |b| {
            b.attr_str(IFLA_INFO_KIND, kind)
                .nest(IFLA_INFO_DATA, |b| b.mode(new.mode));
        });
    }

    fn mode(&mut self, mode: LanMode) {
        match mode {
            LanMode::Macvlan(Switching::Private) => self.attr_u32(IFLA_MACVLAN_MODE, 1),
            LanMode::Macvlan(Switching::Vepa) => self.attr_u32(IFLA_MACVLAN_MODE, 2),
            LanMode::Macvlan(Switching::Bridge) => self.attr_u32(IFLA_MACVLAN_MODE, 4),
            LanMode::MacvlanPassthru => self.attr_u32(IFLA_MACVLAN_MODE, 8),
            LanMode::Ipvlan(layer, switching) => {
                let layer: u16 = match layer {
                    IpvlanLayer::L2 => 0,
                    IpvlanLayer::L3 => 1,
                    IpvlanLayer::L3s => 2,
                };
                let flags: u16 = match switching {
                    Switching::Bridge => 0,
                    Switching::Private => 1,
                    Switching::Vepa => 2,
                };
                self.attr(IFLA_IPVLAN_MODE, &layer.to_ne_bytes())
                    .attr(IFLA_IPVLAN_FLAGS, &flags.to_ne_bytes())
            }
        };
    }

    /// Sets an interface's alias and moves it to the default group, in one step.
    pub(crate) fn replace_group_with_alias(&mut self, index: u32, alias: &str) {
        let label = format!("alias of interface {index}");
        self.message(label, RTM_NEWLINK, 0, &link_header(index, 0, 0))
            .attr(IFLA_IFALIAS, alias.as_bytes())
            .attr_u32(IFLA_GROUP, 0);
    }
}
