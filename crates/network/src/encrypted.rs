//! The WireGuard tunnel that carries encrypted networks between nodes.
//!
//! ```text
//!   network's namespace      namespace "sealed"               host's namespace
//!   ┌──────────────┐      ┌───────────────────────┐      ┌───────────────────────┐
//!   │ shoal-vxlan ─┼──────┤ UDP 4789     shoal-wg ┼──────┤ UDP 4790, encrypted ──┼── other nodes
//!   └──────────────┘      └───────────────────────┘      └───────────────────────┘
//! ```
//!
//! The VXLAN packets of these networks use a namespace whose only interface is WireGuard. No unencrypted packet can leave
//! or enter that namespace, regardless of the host's rules and routes. Inside the tunnel, every node uses its normal
//! address.
//!
//! The daemon generates the node's private key, and the kernel holds it for as long as the interface exists. The key is
//! never written to disk, so it changes at a reboot. The managers distribute the public keys.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::errno::Errno;
use shoal_types::TunnelKey;

use crate::{
    config::NetworkConfig,
    model::NetworkState,
    netlink::{
        ALREADY_DELETED, Batch, KernelError, Net, Socket, header_bytes,
        route::Route,
        wireguard::{Device, SecretKey},
    },
    sys,
};

/// The name of the WireGuard interface. If several nodes share one host, `DEVICE_APART` is used instead, and the encrypted
/// packets travel through a private namespace.
const DEVICE: &str = "shoal-wg";
const DEVICE_APART: &str = "shoal-wg-apart";
/// The size of the WireGuard and UDP headers, without the IP header.
const OVERHEAD: u32 = 32 + 8;

/// Returns the UDP port for encrypted traffic, given the data path port.
pub(crate) fn port(port: u16) -> u16 {
    port.saturating_add(1)
}

/// Whether the kernel supports WireGuard. The query loads the module.
pub fn host_has_wireguard() -> bool {
    Socket::generic().is_ok_and(|mut socket| matches!(socket.wireguard_family(), Ok(Some(_))))
}

/// Returns the MTU inside the tunnel for an underlay MTU of `width`.
pub(crate) fn mtu(width: u32, local: IpAddr) -> u32 {
    let overhead = OVERHEAD + header_bytes(local);
    width.saturating_sub(overhead)
}

/// The desired configuration of the WireGuard interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Desired {
    local: IpAddr,
    port: u16,
    mtu: u32,
    is_apart: bool,
    peers: BTreeMap<TunnelKey, SocketAddr>,
}

impl Desired {
    /// Returns `None` if no encrypted network reaches another node.
    pub(crate) fn of<'a>(
        networks: impl Iterator<Item = &'a NetworkState>,
        is_apart: bool,
        width: impl Fn(IpAddr) -> u32,
    ) -> Option<Self> {
        let mut tunnels = networks
            .filter_map(|state| state.tunnel())
            .filter_map(|to| Some((to, to.keys.as_ref()?)));
        // All encrypted networks have the same peers and keys, so use the first.
        let (overlay, keys) = tunnels.next()?;
        let port = port(overlay.port);
        Some(Self {
            local: overlay.local,
            port,
            mtu: mtu(width(overlay.local), overlay.local),
            is_apart,
            peers: keys
                .iter()
                .map(|(node, key)| {
                    let port = if overlay.can_dial(*node) { port } else { 0 };
                    (*key, SocketAddr::new(*node, port))
                })
                .collect(),
        })
    }

    fn device(&self) -> &'static str {
        if self.is_apart { DEVICE_APART } else { DEVICE }
    }
}

#[derive(Debug)]
pub(crate) struct EncryptedTunnel {
    pin: PathBuf,
    secret: SecretKey,
    /// The generic netlink family of WireGuard, or `None` if the kernel does not support it.
    family: Option<u16>,
    inside: Option<Inside>,
    /// The configuration that was last applied, if the kernel is known to have it.
    done: Option<Desired>,
}

#[derive(Debug)]
struct Inside {
    namespace: OwnedFd,
    route: Socket,
    generic: Socket,
}

impl Inside {
    fn open(namespace: OwnedFd) -> io::Result<Self> {
        let sockets = || io::Result::Ok((Socket::route()?, Socket::generic()?));
        let (route, generic) = sys::in_namespace(namespace.as_fd(), sockets)??;
        Ok(Self {
            namespace,
            route,
            generic,
        })
    }

    /// Returns the private key of the existing interface, if there is one.
    fn secret(&mut self, family: u16) -> Option<SecretKey> {
        let devices = [DEVICE, DEVICE_APART].into_iter();
        let mut found = devices.filter_map(|name| self.generic.wireguard(family, name).ok());
        found.find_map(|device| device.secret)
    }
}

impl EncryptedTunnel {
    /// Adopts the existing namespace and key, or generates a new key.
    pub(crate) fn open(config: &NetworkConfig) -> io::Result<Self> {
        let family = Socket::generic()?.wireguard_family();
        let family = family.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to check whether the kernel supports WireGuard");
            None
        });
        let pin = config.sealed_pin();
        let inside = sys::open_pinned(&pin).ok().flatten();
        let mut inside = inside.and_then(|namespace| Inside::open(namespace).ok());
        let secret = inside
            .as_mut()
            .zip(family)
            .and_then(|(inside, family)| inside.secret(family));
        Ok(Self {
            pin,
            secret: secret.unwrap_or_else(SecretKey::random),
            family,
            inside,
            done: None,
        })
    }

    pub(crate) fn public(&self) -> Option<TunnelKey> {
        self.family.map(|_| self.secret.public())
    }

    /// Returns the rtnetlink socket of the WireGuard namespace, which is used to create the VXLAN interfaces of encrypted
    /// networks.
    pub(crate) fn route(&mut self) -> Result<&mut Socket, KernelError> {
        let missing = || KernelError::new("WireGuard interface", &Errno::ENONET.into());
        self.inside
            .as_mut()
            .map(|inside| &mut inside.route)
            .ok_or_else(missing)
    }

    pub(crate) fn namespace(&self) -> Option<BorrowedFd<'_>> {
        self.inside.as_ref().map(|inside| inside.namespace.as_fd())
    }

    /// Discards the cached state, so that the next apply compares everything.
    pub(crate) fn forget(&mut self) {
        self.done = None;
    }

    /// Makes the kernel match `wanted`. `underlay` is a socket in the namespace that carries the encrypted packets.
    pub(crate) fn apply(
        &mut self,
        wanted: &Desired,
        underlay: &mut Socket,
    ) -> Result<(), KernelError> {
        if self.done.as_ref() == Some(wanted) {
            return Ok(());
        }
        self.done = None;
        let io = |error: io::Error| KernelError::new("network namespace", &error);
        if self.inside.is_none() {
            let namespace = sys::pinned_or_new(&self.pin).map_err(io)?;
            self.inside = Some(Inside::open(namespace).map_err(io)?);
        }
        self.plan(wanted, Some(underlay))?;
        self.done = Some(wanted.clone());
        Ok(())
    }

    /// Describes how the kernel differs from the last applied configuration.
    pub(crate) fn differences(&mut self) -> Result<Vec<String>, KernelError> {
        let Some(wanted) = self.done.clone() else {
            return Ok(Vec::new());
        };
        let found = self.plan(&wanted, None)?;
        if !found.is_empty() {
            self.done = None;
        }
        Ok(found)
    }

    /// Describes how the kernel differs from `wanted`. If `underlay` is given, also fixes the differences.
    fn plan(
        &mut self,
        wanted: &Desired,
        underlay: Option<&mut Socket>,
    ) -> Result<Vec<String>, KernelError> {
        let Some((inside, family)) = self.inside.as_mut().zip(self.family) else {
            return Ok(vec!["the WireGuard interface is missing".to_owned()]);
        };
        let is_told = underlay.is_some();
        let name = wanted.device();
        let mut found = Vec::new();
        let mut link = inside.route.link(name)?;
        if link.is_none() {
            found.push("the WireGuard interface is missing".to_owned());
            if let Some(underlay) = underlay {
                // If an interface with the other name exists, it uses a different underlay namespace. Delete it to free the UDP
                // port.
                delete_links(&mut inside.route)?;
                let mut batch = Batch::default();
                batch.add_wireguard(name, inside.namespace.as_fd());
                underlay.apply_ignoring(batch, ALREADY_DELETED)?;
                link = inside.route.link(name)?;
            }
        }
        let Some(link) = link else {
            return Ok(found);
        };
        let device = Device {
            secret: self.secret.clone(),
            port: wanted.port,
            peers: wanted.peers.clone(),
        };
        let changes = inside.generic.wireguard(family, name)?.changes(&device);
        found.extend(changes.sentences());
        let mut batch = Batch::default();
        if link.mtu != wanted.mtu {
            found.push(format!(
                "the WireGuard interface has MTU {} instead of {}",
                link.mtu, wanted.mtu
            ));
            batch.set_mtu(link.index, wanted.mtu);
        }
        let addresses = inside.route.addresses()?;
        let prefix = Net::host(wanted.local).prefix;
        for (index, addr, prefix) in &addresses {
            if *index == link.index && *addr != wanted.local {
                found.push(format!(
                    "the WireGuard interface has the unexpected address {addr}"
                ));
                batch.delete_address(*index, *addr, *prefix);
            }
        }
        if !addresses.contains(&(link.index, wanted.local, prefix)) {
            found.push(format!(
                "the WireGuard interface lacks the address {}",
                wanted.local
            ));
            batch.add_address(link.index, wanted.local, prefix);
        }
        if !link.up {
            found.push("the WireGuard interface is down".to_owned());
            batch.link_up(link.index, true);
        }
        let everywhere = Route::new(Net::everything(wanted.local), link.index);
        if !inside.route.routes()?.contains(&(everywhere, true)) {
            found.push("the WireGuard interface has no route".to_owned());
            batch.add_route(everywhere);
        }
        if is_told {
            inside.generic.change_wireguard(family, name, &changes)?;
            inside.route.apply_ignoring(batch, ALREADY_DELETED)?;
        }
        Ok(found)
    }

    /// Removes the interface and its namespace. The key is kept.
    pub(crate) fn remove(&mut self) -> Result<(), KernelError> {
        self.done = None;
        self.inside = None;
        remove(&self.pin)
    }
}

/// Removes the namespace pinned at `pin`. The interface is deleted first, so that its port is free on return.
pub(crate) fn remove(pin: &Path) -> Result<(), KernelError> {
    let io = |error: io::Error| KernelError::new("namespace of encrypted networks", &error);
    if !fs::exists(pin).map_err(io)? {
        return Ok(());
    }
    if let Some(namespace) = sys::open_pinned(pin).ok().flatten() {
        delete_links(&mut Socket::route_in(namespace.as_fd()).map_err(io)?)?;
    }
    sys::unpin(pin).map_err(io)
}

/// Deletes every interface except the loopback interface.
fn delete_links(route: &mut Socket) -> Result<(), KernelError> {
    for link in route.links()?.iter().filter(|link| link.name != "lo") {
        route.delete_link(link.index)?;
    }
    Ok(())
}
