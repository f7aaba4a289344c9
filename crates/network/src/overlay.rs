//! Routes to a network's containers on other nodes.
//!
//! ```text
//!   route       10.0.1.6/32 via 192.0.2.7        the container is on the node with this address
//!   neighbour   192.0.2.7 is 02:42:c0:00:02:07   and this is that node's end of the tunnel,
//!   forwarding  02:42:c0:00:02:07 at 192.0.2.7   to which VXLAN packets (RFC 7348) are sent
//! ```
//!
//! A node's next-hop address is its own external address, so nodes need not agree on anything, and moving a container
//! changes one route. Next hops for IPv6 nodes and for IPv6 packets are derived addresses ([`ipv6`](crate::ipv6)). The
//! VXLAN interface is in the network's namespace. Its underlay is the host's namespace, or the one for [encrypted
//! networks](crate::encrypted). It uses no learning, flooding or ARP.
//!
//! On the ingress network, replies must return through the node at which the connection entered, regardless of the client's
//! address. The table marks each connection with that node's address ([`tables::network`](crate::tables::network)), and
//! these rules route marked packets back to it:
//!
//! ```text
//!   100  from the tunnel         main         just arrived; ignore its mark
//!   101  not marked              main         most packets see no further rule
//!   102  marked 192.0.2.7        192.0.2.7    default via 192.0.2.7; one rule and table per node
//! ```
//!
//! The outer VXLAN packets are routed in the host's namespace, which has none of these rules. A mark therefore cannot cause
//! a routing loop.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    os::fd::BorrowedFd,
};

use crate::{
    ipv6::{self, next_hop, next_hop_v6},
    model::{NetworkState, Overlay},
    mtu::Mtu,
    netlink::{
        Batch, KernelError, Net, Socket,
        link::{Link, Mac, Vxlan, mac_of},
        neighbour::Forwarding,
        route::{Route, TABLE_MAIN},
        rule::Rule,
    },
};

/// The name of the VXLAN interface. Kernels before 6.15 require that it also differs from every name in the host's
/// namespace.
pub(crate) const DEVICE: &str = "shoal-vxlan";

const ARRIVED: u32 = 100;
const UNMARKED: u32 = 101;
const MARKED: u32 = 102;

/// Returns the overlay that connects this node to all others. Encrypted networks may reach fewer nodes.
pub(crate) fn between_nodes<'a>(
    states: impl Iterator<Item = &'a NetworkState>,
) -> Option<&'a Overlay> {
    let tunnels = states.filter_map(NetworkState::tunnel);
    tunnels.max_by_key(|overlay| overlay.peers.len())
}

/// The routes, neighbours, forwarding entries and rules that lead to other nodes.
#[derive(Debug, Default)]
pub(crate) struct PeerRoutes {
    /// The routes, each with whether Shoal created it.
    routes: BTreeSet<(Route, bool)>,
    neighbours: BTreeSet<(IpAddr, Mac)>,
    forwarding: BTreeSet<Forwarding>,
    rules: BTreeSet<Rule>,
}

impl PeerRoutes {
    /// Returns the desired entries for `state` on the interface `index`.
    pub(crate) fn wanted(state: &NetworkState, index: u32, mtu: &Mtu) -> Self {
        Self::towards(state, index, mtu, |_, _| true)
    }

    /// Adds the changes from `old` to `new` to `batch`.
    pub(crate) fn change(
        old: &NetworkState,
        new: &NetworkState,
        index: u32,
        mtu: &Mtu,
        batch: &mut Batch,
    ) {
        // Build routes only for the containers that changed, because there can be thousands.
        let differing = |of: &NetworkState, other: &NetworkState| {
            let other = other.tunnel().map(|overlay| &overlay.remote);
            Self::towards(of, index, mtu, |addr, node| {
                other.is_none_or(|other| other.get(addr) != Some(node))
            })
        };
        differing(old, new).change_to(&differing(new, old), index, batch);
    }

    /// Returns the entries for all peers, and for the remote containers that `is_meant` selects.
    fn towards(
        state: &NetworkState,
        index: u32,
        mtu: &Mtu,
        is_meant: impl Fn(&Ipv4Addr, &IpAddr) -> bool,
    ) -> Self {
        let Some(Overlay { peers, remote, .. }) = state.tunnel() else {
            return Self::default();
        };
        let meant = remote.iter().filter(|(addr, node)| is_meant(addr, node));
        let addresses = state.v6();
        let containers = meant.flat_map(|(addr, node)| {
            let hop = next_hop(*node);
            let width = mtu.towards(state, *node);
            let v4 = Route::new(Net::host(*addr), index)
                .via(hop)
                .source(state.gateway)
                .mtu(width);
            let v6 = addresses.and_then(|addresses| {
                let route = Route::new(Net::host(addresses.of(*addr)?), index)
                    .via(next_hop_v6(hop))
                    .source(addresses.gateway(state.gateway))
                    .mtu(width.filter(|width| *width >= ipv6::LEAST_MTU));
                Some(route)
            });
            std::iter::once(v4).chain(v6)
        });
        let hops = || peers.iter().map(|node| next_hop(*node));
        let neighbours = hops().flat_map(|hop| {
            let v6 = addresses.map(|_| next_hop_v6(hop).into());
            let hops = std::iter::once(IpAddr::from(hop)).chain(v6);
            hops.map(move |addr| (addr, mac_of(hop)))
        });
        let mut ways = Self {
            routes: containers.map(|route| (route, true)).collect(),
            neighbours: neighbours.collect(),
            forwarding: peers.iter().map(|node| forwarding(*node)).collect(),
            rules: BTreeSet::new(),
        };
        if state.is_mesh() {
            let answers = |node: &IpAddr| (next_hop(*node), mtu.towards(state, *node));
            let answers = || peers.iter().map(answers);
            let v4 = answers().map(|(hop, width)| (hop, hop.into(), width));
            ways.add_answers(v4, index);
            if addresses.is_some() {
                let v6 = answers().map(|(hop, width)| {
                    let width = width.filter(|width| *width >= ipv6::LEAST_MTU);
                    (hop, next_hop_v6(hop).into(), width)
                });
                ways.add_answers(v6, index);
            }
        }
        ways
    }

    /// Adds the rules and routes that return replies through each node. An item is the node's mark, next hop and path
    /// MTU. All next hops must have the same IP version.
    fn add_answers(
        &mut self,
        hops: impl Iterator<Item = (Ipv4Addr, IpAddr, Option<u32>)>,
        index: u32,
    ) {
        for (node, via, width) in hops {
            let rule = |priority, from, mark, table| Rule {
                is_v6: via.is_ipv6(),
                priority,
                from,
                mark,
                table,
            };
            let arrived = rule(ARRIVED, Some(DEVICE.to_owned()), None, TABLE_MAIN);
            let unmarked = rule(UNMARKED, None, Some(0), TABLE_MAIN);
            let number = u32::from(node);
            let marked = rule(MARKED, None, Some(number), number);
            self.rules.extend([arrived, unmarked, marked]);
            let route = Route::new(Net::everything(via), index);
            let route = route.via(via).table(number).mtu(width);
            self.routes.insert((route, true));
        }
    }

    /// Collects the kernel's entries for the interface `index`. Without an interface, it collects only the rules.
    pub(crate) fn found(
        socket: &mut Socket,
        index: Option<u32>,
        routes: &[(Route, bool)],
        neighbours: &[(u32, IpAddr, Mac)],
    ) -> Result<Self, KernelError> {
        let mut ways = Self {
            rules: socket.rules()?.into_iter().collect(),
            ..Self::default()
        };
        if let Some(index) = index {
            let here = routes.iter().filter(|(r, _)| r.interface == Some(index));
            ways.routes = here.copied().collect();
            let here = neighbours.iter().filter(|(on, ..)| *on == index);
            ways.neighbours = here.map(|(_, addr, mac)| (*addr, *mac)).collect();
            ways.forwarding = socket.forwarding(index)?.into_iter().collect();
        }
        Ok(ways)
    }

    /// Returns the entries that remain after the interface's MAC address is set. Changing that address makes the kernel
    /// delete all neighbours, even permanent ones.
    pub(crate) fn surviving(mut self, link: &Link, overlay: &Overlay) -> Self {
        if link.mac != Some(mac_of_node(overlay.local)) {
            self.neighbours.clear();
        }
        self
    }

    /// Adds the changes that turn these entries into `wanted` to `batch`, and describes the differences.
    pub(crate) fn change_to(&self, wanted: &Self, index: u32, batch: &mut Batch) -> Vec<String> {
        let mut found = Vec::new();
        self.change_neighbours(wanted, index, batch, &mut found);
        self.change_forwarding(wanted, index, batch, &mut found);
        // Add routes after their neighbours, and rules after their routes.
        self.change_routes(wanted, batch, &mut found);
        for rule in wanted.rules.difference(&self.rules) {
            found.push(format!("rule {} is missing", name(rule)));
            batch.add_rule(rule);
        }
        for rule in self.rules.difference(&wanted.rules) {
            found.push(format!("rule {} should not be there", name(rule)));
            batch.delete_rule(rule);
        }
        found
    }

    fn change_routes(&self, wanted: &Self, batch: &mut Batch, found: &mut Vec<String>) {
        // A new route replaces one with the same destination, table and metric.
        let place = |route: &Route| (route.to, route.table, route.metric);
        let mut replaced = BTreeSet::new();
        for (route, _) in wanted.routes.difference(&self.routes) {
            let via = route.via.unwrap_or(route.to.addr);
            found.push(format!("route to {} via node {via} is missing", route.to));
            batch.add_route(*route);
            replaced.insert(place(route));
        }
        for (route, _) in self.routes.difference(&wanted.routes) {
            if !replaced.contains(&place(route)) {
                found.push(format!("route to {} should not be there", route.to));
                batch.delete_route(*route);
            }
        }
    }

    fn change_neighbours(
        &self,
        wanted: &Self,
        index: u32,
        batch: &mut Batch,
        found: &mut Vec<String>,
    ) {
        let mut replaced = BTreeSet::new();
        for (addr, mac) in wanted.neighbours.difference(&self.neighbours) {
            found.push(format!("neighbour {addr} is missing"));
            batch.add_neighbour(index, *addr, *mac);
            replaced.insert(*addr);
        }
        for (addr, _) in self.neighbours.difference(&wanted.neighbours) {
            if !replaced.contains(addr) {
                found.push(format!("neighbour {addr} should not be there"));
                batch.delete_neighbour(index, *addr);
            }
        }
    }

    fn change_forwarding(
        &self,
        wanted: &Self,
        index: u32,
        batch: &mut Batch,
        found: &mut Vec<String>,
    ) {
        let mut replaced = BTreeSet::new();
        for entry in wanted.forwarding.difference(&self.forwarding) {
            if let Some(node) = entry.to {
                found.push(format!("forwarding entry for node {node} is missing"));
                batch.add_forwarding(index, entry.mac, node);
                replaced.insert(entry.mac);
            }
        }
        for Forwarding { mac, .. } in self.forwarding.difference(&wanted.forwarding) {
            if !replaced.contains(mac) {
                let mac_text = mac.map(|byte| format!("{byte:02x}")).join(":");
                found.push(format!("forwarding entry {mac_text} should not be there"));
                batch.delete_forwarding(index, *mac);
            }
        }
    }
}

/// The hardware address of a node's end of the tunnel.
pub(crate) fn mac_of_node(node: IpAddr) -> Mac {
    mac_of(next_hop(node))
}

fn forwarding(node: IpAddr) -> Forwarding {
    Forwarding {
        mac: mac_of_node(node),
        to: Some(node),
    }
}

fn name(rule: &Rule) -> String {
    match (&rule.from, rule.mark) {
        (Some(from), _) => format!("for packets from {from}"),
        (None, Some(0)) => "for unmarked packets".to_owned(),
        (None, Some(mark)) => format!("for replies through node {}", Ipv4Addr::from(mark)),
        (None, None) => format!("{} of all packets", rule.priority),
    }
}

/// Creates the VXLAN interface in the down state. It sends from the address `sender` in the namespace of `underlay`.
pub(crate) fn create(
    underlay: &mut Socket,
    namespace: BorrowedFd<'_>,
    overlay: &Overlay,
    (sender, mtu): (IpAddr, u32),
) -> Result<(), KernelError> {
    let mut batch = Batch::default();
    let end = (DEVICE, mac_of_node(overlay.local));
    let vxlan = Vxlan {
        vni: overlay.vni,
        port: overlay.port,
        local: sender,
        is_static: true,
        underlay: None,
    };
    batch.add_vxlan(end, vxlan, namespace, mtu);
    underlay.apply(batch)
}

/// Returns whether the interface can be reconfigured instead of recreated.
pub(crate) fn can_stay(link: &Link, overlay: &Overlay, underlay: Option<i32>) -> bool {
    link.vxlan.is_some_and(|is| {
        (is.vni, is.port, is.is_static) == (overlay.vni, overlay.port, true)
            && is.local.is_ipv4() == overlay.local.is_ipv4()
            && is.underlay.is_some()
            && is.underlay == underlay
    })
}

/// The settings that can be changed on an existing interface.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Desired {
    /// The source address of the VXLAN packets.
    pub(crate) sender: IpAddr,
    pub(crate) mac: Mac,
    pub(crate) mtu: u32,
    pub(crate) is_mesh: bool,
}

impl Desired {
    /// Adds the changes that `link` needs to `batch`, and describes the differences.
    pub(crate) fn change(self, link: &Link, batch: &mut Batch) -> Vec<String> {
        let Self {
            sender,
            mac,
            mtu,
            is_mesh,
        } = self;
        let mut found = Vec::new();
        if link.vxlan.is_some_and(|is| is.local != sender) {
            found.push(format!("the tunnel does not send from {sender}"));
            batch.set_vxlan_local(link.index, sender);
        }
        if link.mac != Some(mac) {
            found.push("the tunnel has the wrong MAC address".to_owned());
            batch.set_mac(link.index, mac);
        }
        if link.mtu != mtu {
            found.push(format!("the tunnel has mtu {} instead of {mtu}", link.mtu));
            batch.set_mtu(link.index, mtu);
        }
        // The mesh needs no reverse path filter, because clients with any address arrive through the tunnel.
        let rp_filter = u32::from(!is_mesh);
        if link.rp_filter != rp_filter {
            found.push(format!("rp_filter of the tunnel is not {rp_filter}"));
            batch.rp_filter(link.index, rp_filter);
        }
        if !link.up {
            found.push("the tunnel is down".to_owned());
            batch.link_up(link.index, true);
        }
        found
    }
}

/// Deletes the VXLAN interface from a namespace, regardless of who created it. This frees its VNI immediately; deleting the
/// namespace would free it only later.
pub(crate) fn remove(namespace: BorrowedFd<'_>) -> Result<(), KernelError> {
    let mut socket =
        Socket::route_in(namespace).map_err(|error| KernelError::new("netlink socket", &error))?;
    match socket.link(DEVICE)? {
        Some(link) => socket.delete_link(link.index),
        None => Ok(()),
    }
}
