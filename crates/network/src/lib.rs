//! A node's datapath: networks, addresses, virtual IPs (VIPs), published ports and DNS.
//!
//! This crate makes the kernel match a desired set of networks. It knows nothing about services or tasks, and it knows
//! other nodes only by their addresses.
//!
//! ```text
//!      container            network's namespace                    host's namespace
//!   ┌─────────────┐      ┌────────────────────────────┐        ┌─────────────────────────┐
//!   │ eth0 ───────┼──────┤ v0a000105    gateway on lo │        │                         │
//!   │ 10.0.1.5/24 │      │              table shoal   │ uplink │         table shoal-X   │
//!   └─────────────┘      │ v0a000106           uplink ├────────┤ sXu1f   published ports │ eth0
//!                        │   …                        │        │         masquerade      │
//!   other nodes ─────────┤ shoal-vxlan                │        └─────────────────────────┘
//!                        └────────────────────────────┘
//! ```
//!
//! Invariants:
//! - Overlay networks are routed, as in the picture: each container has its own veth pair and a /32 route. Each network is a
//!   namespace, so two networks can use the same addresses and are isolated from each other. Published ports are
//!   translated to the uplink's address, and outgoing traffic is masqueraded to it.
//! - A bridge network is a Linux bridge in the host's namespace ([`bridge`]), so its subnet must not overlap the host's
//!   routes. If it does, or if containers of an older release run on it, the network is routed too ([`BridgeMode`]).
//! - Each driver reads the kernel's state, plans the changes with a pure function, and applies them.
//! - A container on another node is reached by a route to that node. VXLAN learning and flooding are off.
//! - A connection to a VIP or a published port keeps its client's address, regardless of the nodes that it passes through.
//!   The exception is an IPv6 client of a network without IPv6, which is relayed by the [`proxy`] process.
//! - In a routed network, no flow stays tied to a container that has ended ([`flows`]).
//! - The kernel is compared with the desired set, and existing state is adopted after a restart. Traffic never depends on a
//!   running daemon.
//! - Every object in the host's namespace has the instance in its name, or is in the instance's interface group.

mod bridge;
mod check;
mod config;
mod datapath;
mod dns;
mod encrypted;
mod endpoint;
mod error;
mod fence;
mod flows;
mod hash;
mod host;
mod inbound;
mod ipv6;
mod lan;
mod loopback;
mod metadata;
mod model;
mod mtu;
mod netlink;
mod options;
mod overlay;
mod path;
mod private_port;
mod proxy;
mod reach;
mod reserved;
pub mod rootless;
mod routed;
mod shared_host;
mod state;
mod subnet6;
mod sys;
mod tables;

pub use bridge::bridge_names;
pub use config::{ConfigError, NetworkConfig};
pub use datapath::{Datapath, OpenError, RemoveError};
pub use dns::{RESOLVER, resolver_main};
pub use encrypted::host_has_wireguard;
pub use error::{ApplyError, AttachError, ParentError, Refusal};
pub use fence::Fence;
pub use host::{Blocked, blocked_ranges};
pub use ipv6::host_has_ipv6;
pub use model::{
    Bridge, BridgeMode, ContainerEndpoints, Difference, Driver, Endpoint, EndpointOptions,
    GroupName, NetworkState, Overlay, Protocol, Published, PublishedTarget, Vip,
    host_addresses_overlap,
};
pub use netlink::{KernelError, KernelWork, Net};
pub use private_port::listen_inside;
pub use proxy::{PROXY_PROCESS, proxy_main};
pub use reserved::{
    HostBinding, HostPort, PortUser, bind_host_port, hold_port, hold_port_at, tcp_listeners,
};
pub use shoal_types::spec::{Ipv4Net, Ipv6Net};
pub use subnet6::{Addresses6, Subnet6};
