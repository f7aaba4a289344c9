//! A routed network on this node: its namespace, interfaces, routes and nftables table.

mod end_flows;
mod plan;
mod ruleset;
pub(crate) mod veth;

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::Path,
    sync::Arc,
};

use self::ruleset::{Desired, Ruleset};
use crate::{
    config::{NetworkConfig, Slot},
    flows::{Departed, Repeats},
    host::NearEnd,
    model::{NetworkState, Overlay},
    mtu::Mtu,
    netlink::{ALREADY_DELETED, Batch, KernelError, KernelWork, Plan, Routing, Socket},
    overlay::{self, PeerRoutes},
    reach::{Prober, Reach},
    sys,
    tables::{
        Tables,
        network::{Entry, Layout, UPLINK},
    },
};

/// The sysctls of a network's namespace. New interfaces inherit the `default` values, so these are written first.
const SYSCTLS: [(&str, &str); 10] = [
    ("ipv4/ip_forward", "1"),
    // The kernel uses the larger of `all` and the interface's value, so 0 lets each interface decide.
    ("ipv4/conf/all/rp_filter", "0"),
    // Containers must not spoof their source address.
    ("ipv4/conf/default/rp_filter", "1"),
    // Answer ARP probes on the tunnel for the gateway address, which is on another interface.
    ("ipv4/conf/all/arp_ignore", "0"),
    ("ipv4/conf/default/arp_ignore", "0"),
    // Packets from a backend to itself through a VIP leave on their incoming interface. An ICMP redirect would be
    // wrong.
    ("ipv4/conf/all/send_redirects", "0"),
    ("ipv4/conf/default/send_redirects", "0"),
    // Disable automatic IPv6 addresses and routes.
    ("ipv6/conf/default/addr_gen_mode", "1"),
    ("ipv6/conf/default/accept_ra", "0"),
    ("ipv6/conf/all/forwarding", "1"),
];

/// Whether the namespace has IPv6.
const IPV6_SYSCTLS: [&str; 2] = [
    "ipv6/conf/default/disable_ipv6",
    "ipv6/conf/all/disable_ipv6",
];

/// Additional sysctls for the routing mesh. They make the kernel's own replies, such as ICMP "packet too big", return
/// through the node at which the connection entered.
const MESH_SYSCTLS: [(&str, &str); 2] =
    [("ipv4/fwmark_reflect", "1"), ("ipv6/fwmark_reflect", "1")];

/// By default, the kernel forgets a half-closed connection after a minute of silence, and the late
/// answer is then not translated. This is the timeout of an open connection, five days. A full
/// table still drops half-closed connections first.
const CONNTRACK_SYSCTLS: [(&str, &str); 1] =
    [("netfilter/nf_conntrack_tcp_timeout_close_wait", "432000")];

/// The host state that a network depends on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostContext<'a> {
    pub(crate) config: &'a NetworkConfig,
    /// The namespace that carries traffic between nodes.
    pub(crate) underlay: BorrowedFd<'a>,
    /// The source address of that traffic, if it is not the node's address.
    pub(crate) sender: Option<Ipv4Addr>,
    pub(crate) mtu: &'a Mtu,
}

#[derive(Debug)]
pub(crate) struct Network {
    namespace: OwnedFd,
    pub(crate) route: Socket,
    ruleset: Ruleset,
    uplink: Option<Slot>,
    /// Whether `uplink` has been read from the kernel.
    uplink_is_seen: bool,
    /// The index of the VXLAN interface. It is valid while `base_is_known` is set.
    tunnel: Option<u32>,
    /// The socket for probing other nodes, opened on first use.
    prober: Option<Prober>,
    /// The last state that was applied without an error.
    pub(crate) state: Option<Arc<NetworkState>>,
    /// Whether the links, addresses, routes and sysctls are known to match the kernel.
    base_is_known: bool,
    /// Whether the namespace has flows from an earlier daemon that have not been examined.
    is_adopted: bool,
    /// The containers whose flows have not been ended yet.
    departed: Departed,
    repeats: Repeats,
}

impl Network {
    /// Opens the namespace pinned at `pin`, or creates and pins one.
    pub(crate) fn open(pin: &Path) -> io::Result<Self> {
        let is_adopted = pin.exists();
        let namespace = sys::pinned_or_new(pin)?;
        let (route, nft) = sys::in_namespace(namespace.as_fd(), || {
            set_sysctls(&SYSCTLS)?;
            io::Result::Ok((Socket::route()?, Socket::netfilter()?))
        })??;
        Ok(Self {
            namespace,
            route,
            ruleset: Ruleset::new(nft),
            uplink: None,
            uplink_is_seen: false,
            tunnel: None,
            prober: None,
            state: None,
            base_is_known: false,
            is_adopted,
            departed: Departed::default(),
            repeats: Repeats::default(),
        })
    }

    pub(crate) fn namespace(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }

    pub(crate) fn uplink(&self) -> Option<Slot> {
        self.uplink
    }

    /// Returns whether the network's uplink has been looked up.
    pub(crate) fn uplink_is_seen(&self) -> bool {
        self.uplink_is_seen
    }

    /// Returns whether the cached uplink satisfies `state`.
    pub(crate) fn uplink_is_known(&self, state: &NetworkState) -> bool {
        let old = self.state.as_ref().map(|old| NearEnd::of(old));
        let is_same = old == Some(NearEnd::of(state));
        self.base_is_known && self.uplink.is_some() == state.has_uplink() && is_same
    }

    /// Records that the uplink was created, found or lost. This invalidates the cached routes and rules.
    pub(crate) fn set_uplink(&mut self, uplink: Option<Slot>) {
        self.uplink_is_seen = true;
        if self.uplink != uplink {
            self.uplink = uplink;
            self.base_is_known = false;
        }
    }

    /// Returns whether the cached VXLAN interface satisfies `state`.
    pub(crate) fn tunnel_is_known(&self, state: &NetworkState) -> bool {
        let old = self.state.as_ref().and_then(|old| old.tunnel());
        self.base_is_known && old.map(identity) == state.tunnel().map(identity)
    }

    /// Deletes the VXLAN interface if `state` does not need it or it cannot be reconfigured. Returns whether a new one must
    /// be created.
    pub(crate) fn clear_tunnel(
        &mut self,
        state: Option<&NetworkState>,
        host: BorrowedFd<'_>,
    ) -> Result<bool, KernelError> {
        let wanted = state.and_then(NetworkState::tunnel);
        let Some(link) = self.route.link(overlay::DEVICE)? else {
            return Ok(wanted.is_some());
        };
        let underlay = self.route.namespace_id(host)?;
        if wanted.is_some_and(|wanted| overlay::can_stay(&link, wanted, underlay)) {
            return Ok(false);
        }
        self.base_is_known = false;
        self.route.delete_link(link.index)?;
        Ok(wanted.is_some())
    }

    /// Discards the cached links, addresses and routes, so that the next apply compares them with the kernel.
    pub(crate) fn forget_base(&mut self) {
        self.base_is_known = false;
    }

    /// Forgets outgoing connections whose source was translated to an uplink address that no longer exists.
    pub(crate) fn forget_translations_to(&mut self, addr: Ipv4Addr) -> Result<(), KernelError> {
        self.ruleset.socket.forget_replies_to(addr)
    }

    /// Probes the tunnel's peers; see [`Reach`].
    pub(crate) fn look_at_nodes(&mut self, reach: &mut Reach) -> io::Result<BTreeSet<IpAddr>> {
        let state = self.state.as_ref();
        let tunnel = self.tunnel.zip(state.and_then(|state| state.tunnel()));
        let (Some(state), Some((interface, overlay))) = (state, tunnel) else {
            return Ok(BTreeSet::new());
        };
        let prober = match self.prober.take().filter(|prober| prober.is_at(interface)) {
            Some(prober) => prober,
            None => Prober::open(self.namespace.as_fd(), interface)?,
        };
        let silent = prober.look(reach, overlay, state.gateway)?;
        self.prober = Some(prober);
        Ok(silent)
    }

    pub(crate) fn kernel_work(&self) -> KernelWork {
        self.route.work + self.ruleset.socket.work
    }

    pub(crate) fn routing(&mut self) -> Result<Routing, KernelError> {
        self.route.routing()
    }

    /// Compares the kernel's state with `state`.
    fn plan_base(
        &mut self,
        context: HostContext<'_>,
        state: &NetworkState,
        routing: &Routing,
    ) -> Result<Plan, KernelError> {
        let link = routing.links.iter().find(|l| l.name == overlay::DEVICE);
        self.tunnel = link.map(|link| link.index);
        let (routes, neighbours) = (&routing.routes, &routing.neighbours);
        let peers = PeerRoutes::found(&mut self.route, self.tunnel, routes, neighbours)?;
        let underlay = match link {
            Some(_) => self.route.namespace_id(context.underlay)?,
            None => None,
        };
        let mut plan = plan::base(context.config, state, self.uplink, routing);
        let tunnel = plan::Tunnel {
            link,
            peers,
            underlay,
        };
        plan::tunnel(state, tunnel, context.sender, context.mtu, &mut plan);
        Ok(plan)
    }

    pub(crate) fn apply_base(
        &mut self,
        context: HostContext<'_>,
        state: &NetworkState,
    ) -> Result<(), KernelError> {
        let old = self.state.clone().filter(|old| same_base(old, state));
        if let Some(old) = old.filter(|_| self.base_is_known) {
            return self.update_peer_routes(&old, state, context.mtu);
        }
        self.set_sysctls(&sysctls(state))?;
        let routing = self.routing()?;
        let batch = self.plan_base(context, state, &routing)?.batch;
        self.route.apply_ignoring(batch, ALREADY_DELETED)?;
        if let Some(link) = self.route.link(UPLINK)? {
            self.route.settle(link.index)?;
        }
        self.base_is_known = true;
        Ok(())
    }

    fn set_sysctls(&self, sysctls: &[(&str, &str)]) -> Result<(), KernelError> {
        sys::in_namespace(self.namespace.as_fd(), || set_sysctls(sysctls))
            .and_then(|result| result)
            .map_err(|error| KernelError::new("sysctls", &error))
    }

    /// Sends only the changes to peers and remote containers. The rest of the kernel state must be known.
    fn update_peer_routes(
        &mut self,
        old: &NetworkState,
        new: &NetworkState,
        mtu: &Mtu,
    ) -> Result<(), KernelError> {
        let Some(index) = self.tunnel.filter(|_| old.overlay != new.overlay) else {
            return Ok(());
        };
        let mut batch = Batch::default();
        PeerRoutes::change(old, new, index, mtu, &mut batch);
        self.route.apply_ignoring(batch, ALREADY_DELETED)
    }

    /// Updates the table to match `state` and `ports` in one transaction.
    pub(crate) fn apply_table(
        &mut self,
        config: &NetworkConfig,
        state: &Arc<NetworkState>,
        ports: &[Entry],
    ) -> Result<(), KernelError> {
        let wanted = self.wanted_table(config, state, ports);
        self.ruleset.apply(wanted)?;
        if self.state.is_none() {
            // These sysctls may not exist until a table has made the kernel load their module.
            self.set_sysctls(&CONNTRACK_SYSCTLS)?;
        }
        self.state = Some(state.clone());
        Ok(())
    }

    /// Describes how the kernel differs from `state`, and discards the cached state of anything that differs.
    pub(crate) fn differences(
        &mut self,
        context: HostContext<'_>,
        state: &Arc<NetworkState>,
        ports: &[Entry],
        (routing, tables): (&Routing, Tables),
    ) -> Result<Vec<String>, KernelError> {
        let mut differences = self.plan_base(context, state, routing)?.found;
        let sysctls = sysctls(state);
        let values = sys::in_namespace(self.namespace.as_fd(), || {
            let values = sysctls.iter().map(|(name, _)| sys::sysctl(name));
            values.collect::<Vec<_>>()
        });
        let values = values.map_err(|error| KernelError::new("enter the namespace", &error))?;
        for ((name, wanted), is) in sysctls.iter().zip(values) {
            if is.is_ok_and(|is| is != *wanted) {
                differences.push(format!("sysctl net/{name} is not {wanted}"));
            }
        }
        if !differences.is_empty() {
            self.base_is_known = false;
        }
        if tables == Tables::All || !self.ruleset.is_untouched()? {
            let wanted = self.wanted_table(context.config, state, ports);
            differences.extend(self.ruleset.differences(wanted)?);
        }
        Ok(differences)
    }

    pub(crate) fn netfilter(&mut self) -> &mut Socket {
        &mut self.ruleset.socket
    }

    fn wanted_table<'a>(
        &self,
        config: &NetworkConfig,
        state: &'a Arc<NetworkState>,
        ports: &'a [Entry],
    ) -> Desired<'a> {
        let far = self.uplink.map(|slot| config.uplink_addresses(slot).1);
        Desired {
            layout: Layout::of(state, far, config.uplink_prefix6()),
            state,
            ports,
        }
    }
}

fn sysctls(state: &NetworkState) -> Vec<(&'static str, &'static str)> {
    let mesh = MESH_SYSCTLS.into_iter().filter(|_| state.is_mesh());
    let disabled = if state.ipv6 { "0" } else { "1" };
    let ipv6 = IPV6_SYSCTLS.map(|name| (name, disabled));
    let always = SYSCTLS.into_iter().chain(CONNTRACK_SYSCTLS);
    always.chain(ipv6).chain(mesh).collect()
}

/// Writes sysctls in the calling thread's namespace. Those of a missing kernel module are skipped.
fn set_sysctls(sysctls: &[(&str, &str)]) -> io::Result<()> {
    for (name, value) in sysctls {
        match sys::set_sysctl(name, value) {
            Err(error) if !name.starts_with("ipv4") && error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

/// Returns whether two states need the same links, addresses, routes and sysctls, ignoring peers and remote containers.
fn same_base(old: &NetworkState, new: &NetworkState) -> bool {
    let of = |state: &NetworkState| {
        let (subnet, gateway) = (state.subnet, state.gateway);
        let tunnel = state
            .tunnel()
            .map(|to| (identity(to), to.local, to.behind_nat.clone()));
        (
            subnet,
            gateway,
            state.has_host_access(),
            state.has_uplink(),
            state.has_egress(),
            state.is_mesh(),
            state.v6().map(|addresses| {
                let (gateway, net) = (addresses.gateway(gateway), addresses.net(subnet));
                (gateway, net, state.access6().is_some())
            }),
            tunnel,
        )
    };
    of(old) == of(new)
}

/// Returns the settings that cannot be changed on an existing VXLAN interface.
fn identity(overlay: &Overlay) -> (u32, u16, bool, bool) {
    let (is_v6, is_encrypted) = (overlay.local.is_ipv6(), overlay.keys.is_some());
    (overlay.vni, overlay.port, is_v6, is_encrypted)
}
