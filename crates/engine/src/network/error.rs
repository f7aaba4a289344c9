//! The errors of local networks.

use std::net::IpAddr;

use shoal_network::{Net, ParentError};

use crate::json_file::RecordError;

#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// This message and the following ones are the same as Docker's.
    #[error("network with name {0} already exists")]
    Exists(String),
    #[error("network {0} not found")]
    NotFound(String),
    #[error(
        "invalid pool request: Pool overlaps with other one on this address space: {0} is already in use"
    )]
    Overlaps(Net),
    #[error("all predefined address pools have been fully subnetted: specify a subnet")]
    NoSubnet,
    #[error(
        "network {network} not found: it was removed; to start without it, run \"shoal network disconnect {network} {container}\""
    )]
    Removed { network: String, container: String },
    #[error("invalid network config: {0}")]
    Invalid(String),
    #[error("error while removing network: network {name} has active endpoints (name: {users})")]
    InUse { name: String, users: String },
    #[error("no available IPv4 addresses on network {0}")]
    Full(String),
    #[error("no available IPv6 addresses on network {0}")]
    Full6(String),
    #[error("Address already in use: {addr} of network {network}")]
    AddressTaken { network: String, addr: IpAddr },
    #[error(
        "Invalid address {addr}: It does not belong to any of the subnets of network {network}"
    )]
    AddressOutside { network: String, addr: IpAddr },
    #[error("{0} is a pre-defined network and cannot be removed")]
    Predefined(String),
    #[error("{0}")]
    Forbidden(String),
    #[error(transparent)]
    Parent(#[from] ParentError),
    /// The managers refused the attachment.
    #[error("could not attach to network: {0}")]
    Refused(String),
    #[error(
        "could not attach to network {0}: no swarm manager responded; if this node has left the swarm, run `docker network disconnect {0} CONTAINER`"
    )]
    NoManager(String),
    #[error(transparent)]
    Record(#[from] RecordError),
}

impl NetworkError {
    /// Names the network and the remedy if the managers no longer have the swarm network `id`.
    /// Their refusals are only text. `name` is empty if this node never resolved the network.
    pub(crate) fn explain_removal(self, id: &str, name: &str, container: &str) -> Self {
        let missing = format!("network {id} not found");
        if name.is_empty() || !matches!(&self, Self::Refused(text) if *text == missing) {
            return self;
        }

        Self::Removed {
            network: name.to_owned(),
            container: container.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::NetworkError;

    #[test]
    fn only_a_removed_swarm_network_gets_the_disconnect_hint() {
        for (refusal, name, has_hint) in [
            ("network 9adl not found", "front", true),
            ("network 9adl not found", "", false),
            ("no free address", "front", false),
        ] {
            let error = NetworkError::Refused(refusal.to_owned());
            let text = error.explain_removal("9adl", name, "app").to_string();
            assert_eq!(text.contains("network disconnect"), has_hint, "{text}");
        }
    }
}
