//! The desired state that callers pass to the datapath.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
pub use shoal_types::spec::Protocol;
use shoal_types::{
    TaskId, TunnelKey,
    spec::{InterfaceSysctl, Ipv4Net, Lan},
};

use crate::{
    ipv6::{Addresses, Prefix},
    subnet6::Subnet6,
};

/// The desired state of one network on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkState {
    /// 1 to 64 letters, digits, `-`, `_` and `.`. It is the file name of the pinned namespace.
    pub id: String,
    /// The network's name. It can be appended to any name in `names`, as in `web.back`.
    pub name: String,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    pub driver: Driver,
    /// No external access: no published ports and no DNS forwarding.
    pub internal: bool,
    /// The containers of a routed network cannot open connections to the outside. Unlike with
    /// `internal`, published ports work.
    pub is_inbound_only: bool,
    /// Overrides the containers' MTU. For an overlay it is the MTU between nodes, and containers get this value minus the
    /// VXLAN overhead, even if there are no other nodes.
    pub mtu: Option<u16>,
    /// Whether the network may carry IPv6. Without `subnet6`, it needs external access, and its containers get an address only
    /// where no [proxy](crate::NetworkConfig::userland_proxy) serves their IPv6 clients. Has no effect without IPv6 on the host,
    /// or with an MTU below 1280.
    pub ipv6: bool,
    /// An explicit subnet for the IPv6 addresses, instead of deriving them. Names then resolve to these addresses too, and
    /// containers have them even without external access.
    pub subnet6: Option<Subnet6>,
    pub vips: Vec<Vip>,
    pub published: Vec<Published>,
    /// Names that all containers on the network can resolve. They are case-insensitive. The map is shared, because it has
    /// two entries for each container in the cluster.
    pub names: Arc<BTreeMap<String, Vec<Ipv4Addr>>>,
    /// Names that each group of containers can define for itself, such as `db`. They take precedence over `names`.
    pub group_names: Arc<BTreeMap<String, Vec<GroupName>>>,
    /// How to reach the network's containers on other nodes, or `None` if there are no other nodes.
    pub overlay: Option<Overlay>,
}

/// The way in which a network connects its containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Driver {
    /// A routed network in its own namespace, which can span nodes.
    Overlay,
    /// The overlay for the services' published ports. It always has an uplink, and it is the only network whose published
    /// ports lead to backends on other nodes.
    Ingress,
    /// A network of this node only.
    Bridge(Bridge),
    /// The containers are directly on the LAN of a host interface (`macvlan` and `ipvlan`).
    Lan(Lan),
}

/// The settings of a bridge network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    /// The name of the host's interface. If it is unset, invalid or taken, the name is `br-` and the start of the ID.
    pub name: Option<String>,
    /// Whether outgoing connections get the host's address as their source. The routed modes always do this.
    pub masquerade: bool,
    /// Whether the network's containers can reach each other (inter-container communication).
    pub icc: bool,
    /// The preferred mode. The datapath falls back to a later one if the host does not allow it.
    pub mode: BridgeMode,
}

/// The implementation of a bridge network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BridgeMode {
    /// A Linux bridge in the host's namespace, which has the gateway address. It cannot have VIPs.
    Linux,
    /// A routed network whose subnet the host has a route to. The gateway address belongs to the host.
    Routed,
    /// A routed network behind NAT. Its subnet can overlap any other, and the host cannot reach its containers.
    Nat,
}

impl Default for Bridge {
    fn default() -> Self {
        Self {
            name: None,
            masquerade: true,
            icc: true,
            mode: BridgeMode::Linux,
        }
    }
}

impl Bridge {
    /// Returns whether an interface can have this name. The kernel reserves `all` and `default` for its sysctls.
    pub fn is_valid_name(name: &str) -> bool {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        (1..=15).contains(&name.len())
            && name.bytes().all(is_allowed)
            && !["all", "default", ".", ".."].contains(&name)
    }
}

impl NetworkState {
    /// Returns an IPv4 network that is named after its ID, without names, ports or other nodes.
    pub fn new(id: &str, subnet: Ipv4Net, gateway: Ipv4Addr, driver: Driver) -> Self {
        Self {
            id: id.to_owned(),
            name: id.to_owned(),
            subnet,
            gateway,
            driver,
            internal: false,
            mtu: None,
            ipv6: false,
            subnet6: None,
            vips: Vec::new(),
            published: Vec::new(),
            names: Arc::default(),
            is_inbound_only: false,
            group_names: Default::default(),
            overlay: None,
        }
    }

    pub(crate) fn bridge(&self) -> Option<&Bridge> {
        match &self.driver {
            Driver::Bridge(bridge) => Some(bridge),
            _ => None,
        }
    }

    /// Returns the settings of a `macvlan` or `ipvlan` network.
    pub fn lan(&self) -> Option<&Lan> {
        match &self.driver {
            Driver::Lan(lan) => Some(lan),
            _ => None,
        }
    }

    /// Changes the mode of a bridge network.
    pub(crate) fn fall_back(&mut self, mode: BridgeMode) {
        if let Driver::Bridge(bridge) = &mut self.driver {
            bridge.mode = mode;
        }
    }

    pub(crate) fn is_linux_bridge(&self) -> bool {
        self.bridge()
            .is_some_and(|bridge| bridge.mode == BridgeMode::Linux)
    }

    /// Replaces a Linux bridge by a routed network. The host has no access to an internal one.
    pub(crate) fn route_instead(&mut self) {
        match (self.is_linux_bridge(), self.internal) {
            (true, false) => self.fall_back(BridgeMode::Routed),
            (true, true) => self.fall_back(BridgeMode::Nat),
            (false, _) => {}
        }
    }

    /// Returns whether the network is a namespace that routes between its containers, rather than a shared link.
    pub(crate) fn is_routed(&self) -> bool {
        match &self.driver {
            Driver::Overlay | Driver::Ingress => true,
            Driver::Bridge(bridge) => matches!(bridge.mode, BridgeMode::Routed | BridgeMode::Nat),
            Driver::Lan(_) => false,
        }
    }

    pub(crate) fn is_ingress(&self) -> bool {
        self.driver == Driver::Ingress
    }

    /// Returns whether the host and the containers reach each other without NAT.
    pub(crate) fn has_host_access(&self) -> bool {
        self.bridge()
            .is_some_and(|bridge| bridge.mode != BridgeMode::Nat)
    }

    /// Returns whether traffic between the network's containers is blocked.
    pub(crate) fn isolates(&self) -> bool {
        self.bridge().is_some_and(|bridge| !bridge.icc)
    }

    /// Returns whether the network's packets pass through the host's forward chains. With `br_netfilter`, even those within
    /// an internal bridge do.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.is_linux_bridge() || (self.is_routed() && self.has_egress())
    }

    /// Returns whether the network has a link to the host.
    pub(crate) fn has_uplink(&self) -> bool {
        self.has_egress() || self.has_host_access()
    }

    /// Returns whether the network has external access and can have published ports.
    pub(crate) fn has_egress(&self) -> bool {
        self.is_ingress() || !self.internal
    }

    /// Returns the containers' IPv6 addresses, if they have any.
    pub(crate) fn v6(&self) -> Option<Addresses<'_>> {
        let own = self.subnet6.as_ref().map(Addresses::Own);
        let addresses = || own.unwrap_or_else(|| Addresses::Following(Prefix::of(&self.id)));
        self.ipv6.then(addresses)
    }

    /// Returns whether IPv6 traffic can leave the network.
    pub(crate) fn has_egress6(&self) -> bool {
        self.ipv6 && self.has_egress()
    }

    /// Returns the IPv6 subnet that the host has a route to.
    pub(crate) fn access6(&self) -> Option<&Subnet6> {
        let own = self.subnet6.as_ref().filter(|own| own.host_access);
        own.filter(|_| self.has_egress6() || self.is_linux_bridge())
    }

    /// Returns the overlay if it has any peers.
    pub(crate) fn tunnel(&self) -> Option<&Overlay> {
        self.overlay
            .as_ref()
            .filter(|overlay| !overlay.peers.is_empty())
    }

    /// Returns whether the network's traffic between nodes is encrypted.
    pub(crate) fn is_encrypted(&self) -> bool {
        let overlay = self.overlay.as_ref();
        overlay.is_some_and(|overlay| overlay.keys.is_some())
    }

    /// Returns whether a connection can enter through one node and be served on another.
    pub(crate) fn is_mesh(&self) -> bool {
        self.is_ingress() && self.tunnel().is_some()
    }
}

/// The addresses of a name within one group of containers. For a container in the group, they take precedence over any
/// other group's definition, on any of the container's networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupName {
    /// As in [`ContainerEndpoints::group`].
    pub group: Arc<str>,
    /// If empty, the name exists but has no addresses. Other groups' definitions are not used instead.
    pub addrs: Vec<Ipv4Addr>,
}

/// The VXLAN (RFC 7348) settings that connect a network's nodes, without learning or flooding.
///
/// All nodes must use the same `vni` and `port`, and list each other's `local` address in `peers`. Encrypted traffic
/// (`keys`) uses `port` plus one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlay {
    /// The network's unique VXLAN identifier, from 1 to 2^24 - 1.
    pub vni: u32,
    /// The UDP port on which every node listens.
    pub port: u16,
    /// This node's address, as the others know it.
    pub local: IpAddr,
    /// The addresses of all other nodes, of the same IP version. If empty, no tunnel is created, but the MTU already allows
    /// for one.
    pub peers: BTreeSet<IpAddr>,
    /// Maps each of the network's remote addresses to the peer that has it.
    pub remote: BTreeMap<Ipv4Addr, IpAddr>,
    /// Identifies the container that has each address, on all nodes. The IDs are only compared: the
    /// flows of an address end when it loses or changes its owner. The address can stay in
    /// `remote`, so that a replaced container that still runs can open new connections.
    pub owners: BTreeMap<Ipv4Addr, TaskId>,
    /// The containers whose node is in an outage. They keep their connections, because the node may
    /// return. Their datagrams go to the VIP's current backends.
    pub stranded: BTreeSet<Ipv4Addr>,
    /// The peers that are not replying, as reported by [`Datapath::silent_nodes`](crate::Datapath::silent_nodes). An
    /// unanswered connection to such a peer is treated as new at its next packet, so it goes to one of the VIP's current
    /// backends.
    pub silent: BTreeSet<IpAddr>,
    /// Each peer's public key, or `None` if the network is not encrypted.
    pub keys: Option<BTreeMap<IpAddr, TunnelKey>>,
    /// The nodes that are behind NAT, which may include this one. They share a LAN.
    pub behind_nat: BTreeSet<IpAddr>,
}

impl Overlay {
    /// Whether packets can be sent to the address `peer`. Otherwise that node must send first.
    pub(crate) fn can_dial(&self, peer: IpAddr) -> bool {
        !self.behind_nat.contains(&peer) || self.behind_nat.contains(&self.local)
    }
}

/// A virtual IP that balances connections across its backends. It forwards every protocol and port to the same port on a
/// backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    pub addr: Ipv4Addr,
    /// The order does not matter. If empty, connections are refused immediately.
    pub backends: Vec<Ipv4Addr>,
}

/// A host port that is forwarded into the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    pub protocol: Protocol,
    /// The host address to publish on. `None` means all addresses, 0.0.0.0 all IPv4 addresses, and :: all IPv6 addresses.
    pub host_ip: Option<IpAddr>,
    pub port: u16,
    pub to: PublishedTarget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishedTarget {
    /// A VIP in the same network.
    Vip { addr: Ipv4Addr, port: u16 },
    /// One container of the same network.
    Container { addr: Ipv4Addr, port: u16 },
}

/// Returns whether two values of [`Published::host_ip`] have an address in common.
pub fn host_addresses_overlap(a: Option<IpAddr>, b: Option<IpAddr>) -> bool {
    a.zip(b).is_none_or(|(a, b)| {
        a.is_ipv4() == b.is_ipv4() && (a == b || a.is_unspecified() || b.is_unspecified())
    })
}

impl fmt::Display for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host_ip {
            Some(ip) => write!(f, "{}/{}", SocketAddr::from((ip, self.port)), self.protocol),
            None => write!(f, "{}/{}", self.port, self.protocol),
        }
    }
}

/// All networks a container is attached to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerEndpoints {
    /// The container's ID. An address belongs to the container that attached it last; a [`detach`](crate::Datapath::detach)
    /// by another container has no effect.
    pub owner: String,
    /// The default route uses the ingress network, or else the first network with external access.
    pub endpoints: Vec<Endpoint>,
    /// The group whose names take precedence for this container. The empty string is an ordinary group.
    pub group: Arc<str>,
    /// The networks in DNS search order, if that differs from the order of `endpoints`.
    pub search: Vec<String>,
    /// Names that only this container can look up, such as links. Case does not matter.
    pub names: BTreeMap<String, Vec<Ipv4Addr>>,
    /// DNS servers that override the daemon's for this container.
    pub dns: Option<Vec<SocketAddr>>,
    /// Whether the namespace needs no DNS server.
    pub without_dns: bool,
    /// Refuses connections to the [metadata services](crate::NetworkConfig::metadata_addresses), for
    /// as long as the namespace exists.
    pub blocks_metadata: bool,
}

/// A container's attachment to one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// [`NetworkState::id`].
    pub network: String,
    pub addr: Ipv4Addr,
    /// Identifies this endpoint for the container's lifetime, even if other networks are connected or disconnected. It
    /// determines the interface name `eth<number>` and the routing table.
    pub number: u32,
    /// Overrides the MAC address that is derived from the IP address.
    pub mac: Option<[u8; 6]>,
    /// Overrides the interface name `eth<number>`.
    pub interface: Option<String>,
    pub options: EndpointOptions,
}

/// Optional settings of a container's interface.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointOptions {
    /// Additional addresses in 169.254.0.0/16 or `fe80::/64`.
    pub link_local: Vec<IpAddr>,
    pub sysctls: Vec<InterfaceSysctl>,
    /// This address receives the TCP connections that find no listener on the ingress address.
    #[serde(skip)]
    pub is_ingress_fallback: bool,
    /// In the ingress network, drops the packets of the network's other containers.
    #[serde(skip)]
    pub drops_neighbours: bool,
}

impl EndpointOptions {
    pub(crate) fn disables_ipv6(&self) -> bool {
        self.sysctls.iter().any(InterfaceSysctl::disables_ipv6)
    }
}

/// A difference between the kernel and the desired state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The network, or `None` for the host's namespace.
    pub network: Option<String>,
    /// A description of the difference.
    pub what: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.network {
            Some(network) => write!(f, "network {network}: {}", self.what),
            None => write!(f, "host: {}", self.what),
        }
    }
}
