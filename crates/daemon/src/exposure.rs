//! Decides whether a new swarm encrypts its traffic, and warns about unprotected traffic.

use std::net::IpAddr;

use shoal_api_types::wire::TRAFFIC_EXPOSED;
use shoal_types::{nat::NEEDS_ENCRYPTION, object::NodeDescription};

use crate::advertise::is_external;

/// Returns whether a new swarm encrypts all traffic, or the reason why it cannot do so as
/// `requested`. `node` is its first node.
pub(crate) fn encrypts(
    node: &NodeDescription,
    requested: Option<bool>,
) -> Result<bool, &'static str> {
    match (requested, node.extensions.tunnel_key.is_some()) {
        (Some(true), false) => Err(
            "traffic cannot be encrypted, because this kernel has no WireGuard: run \
             \"modprobe wireguard\", and restart the daemon",
        ),
        (requested, has_wireguard) => Ok(requested.unwrap_or(has_wireguard)),
    }
}

/// Returns the warnings of `node` in a swarm that does not encrypt all traffic.
///
/// `peers` are the data addresses of the other nodes. At the `unfiltered` addresses, this node
/// accepts VXLAN from any sender.
pub(crate) fn warnings(
    node: &NodeDescription,
    peers: &[IpAddr],
    unfiltered: &[IpAddr],
) -> Vec<String> {
    let Some(local) = node.data_addr else {
        return Vec::new();
    };
    let mut warnings = Vec::new();

    if is_external(local) || peers.iter().copied().any(is_external) {
        let fix = if node.extensions.tunnel_key.is_some() {
            "To encrypt it, run"
        } else {
            "This node's kernel has no WireGuard. Run \"modprobe wireguard\", restart the daemon, and run"
        };
        warnings.push(format!(
            "{TRAFFIC_EXPOSED} uses public addresses and is not encrypted, except in networks with the \
             option \"encrypted\". {fix} \"shoal swarm update --encrypt\" on a manager"
        ));
    }

    // Behind NAT, the data address is not one of the machine's.
    let is_open = |ip: &IpAddr| ip.is_ipv4() == local.is_ipv4() && is_external(*ip);
    let open = unfiltered.iter().copied().chain([local]).find(is_open);
    if let Some(open) = open.filter(|_| !unfiltered.is_empty()) {
        warnings.push(format!(
            "{TRAFFIC_EXPOSED} can be forged by anyone who reaches the VXLAN port at {open}. Unless a firewall \
             prevents that, set \"vxlan-nodes-only\": true in /etc/shoal/daemon.json and restart the daemon"
        ));
    }
    warnings
}

/// Returns the warning about the node at `addr` behind NAT, in such a swarm.
pub(crate) fn nat_warning(addr: IpAddr) -> String {
    format!("{TRAFFIC_EXPOSED} does not reach {addr}. That node {NEEDS_ENCRYPTION}")
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use shoal_types::TunnelKey;

    use super::*;

    const PRIVATE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 1, 0, 1));
    const PUBLIC: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));

    fn node(address: IpAddr, has_wireguard: bool) -> NodeDescription {
        let mut node = NodeDescription {
            data_addr: Some(address),
            ..NodeDescription::default()
        };
        node.extensions.tunnel_key = has_wireguard.then_some(TunnelKey([1; 32]));
        node
    }

    #[test]
    fn a_new_swarm_encrypts_at_any_address_if_its_first_node_can() {
        for address in [PUBLIC, PRIVATE] {
            let (with, without) = (node(address, true), node(address, false));
            assert_eq!(encrypts(&with, None), Ok(true));
            assert_eq!(encrypts(&with, Some(false)), Ok(false));
            assert_eq!(encrypts(&without, None), Ok(false));
            assert!(encrypts(&without, Some(true)).is_err());
        }
    }

    #[test]
    fn each_exposure_has_a_warning_with_its_fix() {
        for (node, peer, unfiltered, fixes) in [
            (node(PRIVATE, true), PRIVATE, vec![PRIVATE], vec![]),
            (node(PRIVATE, true), PUBLIC, vec![], vec!["--encrypt"]),
            (
                node(PRIVATE, true),
                PRIVATE,
                vec![PUBLIC],
                vec!["nodes-only"],
            ),
            (
                node(PUBLIC, false),
                PUBLIC,
                vec![PRIVATE],
                vec!["modprobe", "nodes-only"],
            ),
        ] {
            let found = warnings(&node, &[peer], &unfiltered);
            assert_eq!(found.len(), fixes.len(), "{found:?}");
            for (warning, fix) in found.iter().zip(fixes) {
                assert!(warning.contains(fix), "{warning}");
            }
        }
    }
}
