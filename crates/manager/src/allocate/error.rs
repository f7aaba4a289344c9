//! The reasons why an allocation fails.

use std::net::Ipv4Addr;

use shoal_types::{
    TaskStatus,
    spec::{Ipv4Net, Protocol},
};

/// The range for published ports that the spec leaves unspecified (SwarmKit `portallocator.go`).
pub(super) const DYNAMIC_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AllocateError {
    #[error("network {0} not found")]
    NetworkNotFound(String),
    #[error("no ingress network: create one with `network create --ingress`")]
    NoIngress,
    #[error("network {0} is for services only: create it with --attachable")]
    NotAttachable(String),
    #[error("invalid address {addr}: the subnet of network {network} is {subnet}")]
    OutsideSubnet {
        addr: Ipv4Addr,
        network: String,
        subnet: Ipv4Net,
    },
    #[error("address {addr} of network {network} is in use")]
    AddressInUse { addr: Ipv4Addr, network: String },
    #[error(
        "no available IPv4 addresses on network {network} ({range} is used up): remove services from it, or move them \
         to a network with a larger --subnet"
    )]
    NoAddress { network: String, range: Ipv4Net },
    #[error(
        "{} in network {network}, which keeps the last addresses of {range} for its other services: \
         reduce the replicas, or use a network with a larger --subnet",
        TaskStatus::NO_ROOM
    )]
    NoSpareAddress { network: String, range: Ipv4Net },
    #[error(
        "no free {protocol} port between {} and {}: choose a published port for port {target}",
        DYNAMIC_PORTS.start(),
        DYNAMIC_PORTS.end()
    )]
    NoPort { protocol: Protocol, target: u16 },
    #[error(
        "could not find an available, non-overlapping IPv4 address pool among {pools} (in subnets of /{prefix}): \
         set --subnet, or remove unused networks"
    )]
    NoSubnet { pools: String, prefix: u8 },
}

impl AllocateError {
    /// Returns the error of a task that waits. A full network counts as a lack of room, which is
    /// reported at once.
    pub(crate) fn for_task(&self) -> String {
        match self {
            Self::NoAddress { .. } => format!("{}: {self}", TaskStatus::NO_ROOM),
            _ => self.to_string(),
        }
    }
}
