//! The stored record of a node's swarm membership, `swarm/membership.json`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use shoal_types::{NodeId, RaftId, wire::ManagerPeer};

use crate::{
    address::{self, AddressError, CLUSTER_PORT},
    advertise::{self, Addresses},
};

/// The node's identity and addresses in its swarm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MemberRecord {
    pub(crate) node: NodeId,
    /// The Raft id, if the node is a manager.
    pub(crate) raft: Option<u64>,
    /// The address of a manager's cluster port. `None` with `--local`.
    #[serde(default)]
    pub(crate) listen: Option<SocketAddr>,
    /// The advertised address or interface. If empty, it is chosen from the routing table.
    #[serde(default)]
    pub(crate) advertise: String,
    /// The address or interface for container traffic. If it is empty, `advertise` is used.
    #[serde(default)]
    pub(crate) data_path: String,
    /// The last known addresses of the managers.
    #[serde(default)]
    pub(crate) managers: Vec<ManagerPeer>,
}

impl MemberRecord {
    pub(crate) fn new(
        node: NodeId,
        raft: Option<u64>,
        addresses: Addresses,
        managers: Vec<ManagerPeer>,
    ) -> Self {
        Self {
            node,
            raft,
            listen: addresses.listen,
            advertise: addresses.advertise,
            data_path: addresses.data_path,
            managers,
        }
    }

    /// The address to bind the cluster port to. Clients send 0.0.0.0 by default, which becomes `[::]` if the node advertises
    /// an IPv6 address.
    pub(crate) fn listen_addr(&self) -> Option<SocketAddr> {
        let listen = self.listen?;
        let is_any = listen.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let is_v6 = is_any && self.advertised().is_ok_and(|addr| addr.is_ipv6());
        let any_v6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, listen.port()));
        Some(if is_v6 { any_v6 } else { listen })
    }

    /// The address at which other nodes reach this one.
    pub(crate) fn advertised(&self) -> Result<SocketAddr, AddressError> {
        let port = self.listen.map_or(CLUSTER_PORT, |addr| addr.port());
        address::resolve("--advertise-addr", &self.advertise, port, self.others())
    }

    /// The addresses of the other managers.
    fn others(&self) -> impl Iterator<Item = &str> + Clone {
        let others = self.managers.iter();
        let others = others.filter(|manager| manager.node != self.node);
        others.map(|manager| manager.addr.as_str())
    }

    /// The address at which this node receives overlay traffic.
    pub(crate) fn data_addr(&self) -> Result<IpAddr, AddressError> {
        if self.data_path.is_empty() {
            return Ok(advertise::data_addr(self.advertised()?.ip(), self.others()));
        }
        Ok(address::resolve("--data-path-addr", &self.data_path, CLUSTER_PORT, [])?.ip())
    }

    /// Returns the fixed advertised address, if the machine no longer has it and it cannot be behind
    /// NAT. An interface or a default address is resolved again instead.
    pub(crate) fn lost_addr(&self) -> Option<IpAddr> {
        self.listen?;
        let with_port = self.advertise.parse::<SocketAddr>().map(|addr| addr.ip());
        let ip = with_port
            .or_else(|_| self.advertise.parse::<IpAddr>())
            .ok()?;
        (advertise::is_lost(ip)
            && !advertise::is_translated(ip, &self.data_path)
            && (self.data_path.is_empty() || self.data_addr() == Ok(ip)))
        .then_some(ip)
    }

    pub(crate) fn raft(&self) -> Option<RaftId> {
        self.raft.map(RaftId)
    }
}
