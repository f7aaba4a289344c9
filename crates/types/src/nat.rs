//! Nodes behind NAT: the check that finds them, and the layouts that work.
//!
//! A node behind NAT is a worker, and opens all its connections to public nodes. All such nodes of
//! a cluster must be behind the same router.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::object::Node;

/// The fix for every layout that needs a connection into a NAT.
pub const VPN_REMEDY: &str = "Connect all servers with a VPN such as Tailscale, and use its \
    addresses: shoal node add --interface tailscale0";

/// The state of a node behind NAT in a swarm that does not encrypt all traffic.
pub const NEEDS_ENCRYPTION: &str = "is behind NAT, which only encrypted traffic passes. Run \
    \"shoal swarm update --encrypt\" on a manager";

/// Asks a manager how it sees a server. The answer is an `Option<Translation>`.
#[derive(Clone, Serialize, Deserialize, derive_more::Debug)]
#[debug("NatCheck({local:?}, ..)")]
pub struct NatCheck {
    /// The secret of a join token.
    pub secret: [u8; 16],
    /// The source address of the connection on the server.
    pub local: IpAddr,
    pub nonce: u64,
}

impl NatCheck {
    /// Returns the datagram that the manager sends to the address `to`.
    pub fn datagram(&self, to: IpAddr) -> Vec<u8> {
        format!("shoal {:016x} {to}", self.nonce).into_bytes()
    }
}

/// The connection came from `outside`. The manager now sends datagrams to `ports` at both addresses.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Translation {
    pub outside: IpAddr,
    pub ports: [u16; 2],
}

/// How a manager reaches the data path ports of a server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reach {
    /// Nothing shows that the server's own address is unreachable.
    #[default]
    Direct,
    /// Only at this outside address, as with 1:1 NAT.
    Forwarded(IpAddr),
    /// Only in reply to the server, whose packets come from this address.
    BehindNat(IpAddr),
}

pub fn is_private(address: IpAddr) -> bool {
    match address {
        // 100.64.0.0/10 is the range of carrier NAT and of VPNs such as Tailscale.
        IpAddr::V4(v4) => v4.is_private() || v4.to_bits() >> 22 == 0x6440_0000 >> 22,
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

impl Node {
    /// Returns the current public address of a node behind NAT.
    pub fn outside_addr(&self) -> Option<IpAddr> {
        if !self.extensions.joined_behind_nat {
            return None;
        }
        let seen = self.status.addr.parse::<IpAddr>().ok()?.to_canonical();
        (Some(seen) != self.description.data_addr).then_some(seen)
    }

    pub fn is_behind_nat(&self) -> bool {
        self.outside_addr().is_some()
    }

    /// Whether the node connects from a public address, but has a private one for containers. It may
    /// be behind a NAT that forwards ports, or that it joined through with an older release.
    pub fn has_private_data_path(&self) -> bool {
        let seen = self.status.addr.parse::<IpAddr>();
        seen.is_ok_and(|seen| !is_private(seen.to_canonical()))
            && self.description.data_addr.is_some_and(is_private)
    }

    /// Returns the data path address of a node behind NAT.
    pub fn lan_addr(&self) -> Option<IpAddr> {
        self.description.data_addr.filter(|_| self.is_behind_nat())
    }
}

/// The place of a node, or of a server that is about to join.
#[derive(Debug, Clone, Copy)]
pub struct Site<'a> {
    pub name: &'a str,
    /// Unspecified while it is not chosen yet.
    pub data_addr: IpAddr,
    /// The public address, if it is behind NAT.
    pub outside: Option<IpAddr>,
    pub is_manager: bool,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    #[error(
        "{0} is behind NAT, so it can be a worker but not a manager, to which all nodes must connect. {VPN_REMEDY}"
    )]
    Manager(String),
    #[error(
        "{0} and {1} are behind different NAT routers, so they cannot reach each other. {VPN_REMEDY}"
    )]
    TwoRouters(String, String),
    #[error(
        "{0} is behind NAT, and cannot reach {1}, which has joined or would join with a private address. {VPN_REMEDY}"
    )]
    Private(String, String),
}

impl<'a> Site<'a> {
    pub fn of(node: &'a Node) -> Option<Self> {
        Some(Self {
            name: &node.description.hostname,
            data_addr: node.description.data_addr?,
            outside: node.outside_addr(),
            is_manager: node.is_manager(),
        })
    }

    /// Fails if NAT keeps this site from working with one of `others`.
    pub fn check(&self, others: &[Self]) -> Result<(), LayoutError> {
        if self.is_manager && self.outside.is_some() {
            return Err(LayoutError::Manager(self.name.to_owned()));
        }

        // If all managers are private, the NAT leads into their network.
        let is_public = others.iter().chain([self]).any(|site| {
            site.is_manager && !is_private(site.data_addr) && !site.data_addr.is_unspecified()
        });
        for (a, b) in others.iter().flat_map(|it| [(self, it), (it, self)]) {
            match (a.outside, b.outside) {
                (Some(own), Some(other)) if own != other => {
                    return Err(LayoutError::TwoRouters(a.at(own), b.at(other)));
                }
                (Some(own), None) if is_public && is_private(b.data_addr) => {
                    return Err(LayoutError::Private(a.at(own), b.at(b.data_addr)));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn at(&self, address: IpAddr) -> String {
        format!("{} ({address})", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(data_addr: &str, outside: &str, is_manager: bool) -> Site<'static> {
        Site {
            name: "node",
            data_addr: data_addr.parse().unwrap(),
            outside: outside.parse().ok(),
            is_manager,
        }
    }

    #[test]
    fn public_nodes_work_with_the_workers_behind_one_router() {
        let vps = site("203.0.113.1", "", true);
        let home = site("192.168.1.10", "198.51.100.1", false);
        let add = |addr, outside, is_manager| site(addr, outside, is_manager).check(&[vps, home]);
        assert_eq!(add("203.0.113.2", "", true), Ok(()));
        assert_eq!(add("192.168.1.11", "198.51.100.1", false), Ok(()));

        let manager = add("192.168.1.11", "198.51.100.1", true);
        assert!(matches!(manager, Err(LayoutError::Manager(_))));
        let second = add("192.168.1.10", "198.51.100.2", false);
        assert!(matches!(second, Err(LayoutError::TwoRouters(..))));

        let private = site("10.0.0.2", "", false);
        assert_eq!(private.check(&[vps]), Ok(()));
        assert_eq!(home.check(&[site("10.0.0.1", "", true), private]), Ok(()));
        for result in [
            private.check(&[vps, home]),
            home.check(&[vps, private]),
            add("10.0.0.2", "", true),
        ] {
            assert!(matches!(result, Err(LayoutError::Private(..))));
        }
    }
}
