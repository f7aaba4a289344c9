//! Interfaces that are stacked on a parent interface: VLAN, macvlan and ipvlan (`linux/if_link.h`).

use std::os::fd::{AsRawFd, BorrowedFd};

use netlink_packet_route::link::{
    InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoVlan, IpVlanFlags, IpVlanMode,
    LinkAttribute::{self, Address, Group, IfAlias, IfName, Link, Mtu, NetNsFd},
    MacVlanMode,
};
use shoal_types::spec::{IpvlanLayer, LanMode, Switching};

use super::{
    Batch,
    link::{Mac, info},
};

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
        self.new_link(format!("VLAN interface {name}"), Some(true))
            .put([
                IfName(name.into()),
                Link(parent),
                Group(group),
                info(InfoKind::Vlan, InfoData::Vlan(vec![InfoVlan::Id(id)])),
            ]);
    }

    /// Creates an interface directly in its namespace. The kernel names it, because older kernels refuse a name that exists in
    /// the parent's namespace.
    pub(crate) fn add_stacked(&mut self, new: Stacked<'_>) {
        let label = format!("{} interface", new.mode.driver().name());
        self.new_link(label, None).put([
            Link(new.parent),
            Group(new.group),
            NetNsFd(new.namespace.as_raw_fd()),
        ]);
        if new.mode.has_own_mac() {
            self.put([Address(new.mac.into())]);
        }
        if let Some(mtu) = new.mtu {
            self.put([Mtu(mtu.into())]);
        }
        self.put([mode(new.mode)]);
    }

    /// Sets an interface's alias and moves it to the default group, in one step.
    pub(crate) fn replace_group_with_alias(&mut self, index: u32, alias: &str) {
        self.change_link("alias", index)
            .put([IfAlias(alias.into()), Group(0)]);
    }
}

fn mode(mode: LanMode) -> LinkAttribute {
    let macvlan = |mode| {
        let options = vec![InfoMacVlan::Mode(mode)];
        info(InfoKind::MacVlan, InfoData::MacVlan(options))
    };
    match mode {
        LanMode::Macvlan(Switching::Private) => macvlan(MacVlanMode::Private),
        LanMode::Macvlan(Switching::Vepa) => macvlan(MacVlanMode::Vepa),
        LanMode::Macvlan(Switching::Bridge) => macvlan(MacVlanMode::Bridge),
        LanMode::MacvlanPassthru => macvlan(MacVlanMode::Passthrough),
        LanMode::Ipvlan(layer, switching) => {
            let layer = match layer {
                IpvlanLayer::L2 => IpVlanMode::L2,
                IpvlanLayer::L3 => IpVlanMode::L3,
                IpvlanLayer::L3s => IpVlanMode::L3S,
            };
            let flags = match switching {
                Switching::Bridge => IpVlanFlags::empty(),
                Switching::Private => IpVlanFlags::Private,
                Switching::Vepa => IpVlanFlags::Vepa,
            };
            let options = vec![InfoIpVlan::Mode(layer), InfoIpVlan::Flags(flags)];
            info(InfoKind::IpVlan, InfoData::IpVlan(options))
        }
    }
}
