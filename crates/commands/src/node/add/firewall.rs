//! Lists the paths that a swarm needs, and the firewall rules that open them. This module is pure.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use crate::probe::{Path, Port};

/// One of the listed servers.
pub(super) struct Peer<'a> {
    pub(super) name: &'a str,
    pub(super) address: IpAddr,
    pub(super) is_member: bool,
    pub(super) is_behind_nat: bool,
    /// As in [`Survey::firewall`](super::survey::Survey::firewall).
    pub(super) firewall: &'a str,
}

/// Returns the VXLAN port and the WireGuard port.
pub(super) fn data_ports(vxlan: u16) -> [Port; 2] {
    [Port::udp(vxlan), Port::udp(vxlan.saturating_add(1))]
}

/// Returns the paths from each peer to the managers and to the other peers.
pub(super) fn paths(peers: &[Peer<'_>], managers: &[SocketAddr], vxlan: u16) -> Vec<Path> {
    let mut paths = Vec::new();
    for peer in peers {
        let mut add = |to, port| {
            let from = peer.address;
            paths.extend((to != from).then_some(Path { from, to, port }));
        };
        for manager in managers {
            add(manager.ip(), Port::tcp(manager.port()));
        }
        for other in peers {
            // Only WireGuard passes NAT, and only from the inside.
            let crosses_nat = peer.is_behind_nat != other.is_behind_nat;
            if crosses_nat && other.is_behind_nat {
                continue;
            }
            // A member may drop VXLAN from other addresses, so this path can be tested only after the join.
            let is_filtered = other.is_member && !peer.is_member;
            for port in data_ports(vxlan)
                .into_iter()
                .skip((is_filtered || crosses_nat).into())
            {
                add(other.address, port);
            }
        }
    }
    paths
}

/// Describes the `closed` paths by destination, with the commands that open them.
pub(super) fn advice(peers: &[Peer<'_>], closed: &[Path]) -> String {
    let mut by_destination: BTreeMap<IpAddr, BTreeMap<Port, Vec<IpAddr>>> = BTreeMap::new();
    for path in closed {
        let ports = by_destination.entry(path.to).or_default();
        ports.entry(path.port).or_default().push(path.from);
    }
    let find = |address: IpAddr| peers.iter().find(|peer| peer.address == address);
    let label = |address: &IpAddr| match find(*address) {
        Some(peer) if peer.is_behind_nat => format!("{} ({address}, behind NAT)", peer.name),
        Some(peer) => format!("{} ({address})", peer.name),
        None => format!("the manager at {address}"),
    };
    let is_behind_nat = |address| find(address).is_some_and(|peer| peer.is_behind_nat);
    let mut lines = Vec::new();
    for (to, ports) in by_destination {
        let firewall = find(to).map_or("", |peer| peer.firewall);
        let mut commands = Vec::new();
        for (port, sources) in ports {
            let names: Vec<String> = sources.iter().map(label).collect();
            let (name, names) = (label(&to), names.join(", "));
            lines.push(format!("{name} does not receive {port} from {names}"));
            // The public address of a home changes.
            if !is_behind_nat(to) && sources.iter().any(|from| is_behind_nat(*from)) {
                lines.push(format!("  Open {port} to all addresses."));
                commands.extend(rule(firewall, None, port));
                continue;
            }
            let rules = sources.iter().map(|from| rule(firewall, Some(*from), port));
            commands.extend(rules.flatten());
        }
        if commands.is_empty() {
            lines.push("  Allow this traffic in the server's or the provider's firewall.".into());
            continue;
        }
        if firewall == "firewalld" {
            commands.push("firewall-cmd --reload".to_owned());
        }
        let is_temporary = matches!(firewall, "nftables" | "iptables");
        let save = if is_temporary {
            " and save the rules"
        } else {
            ""
        };
        lines.push(format!(
            "  Allow this traffic in the provider's firewall, or run this on the server{save}:"
        ));
        lines.extend(commands.iter().map(|command| format!("    {command}")));
    }
    lines.join("\n")
}

/// Without `from`, the rule admits every IPv4 address.
fn rule(firewall: &str, from: Option<IpAddr>, port: Port) -> Option<String> {
    let (protocol, number) = (port.protocol(), port.number);
    let (ip, family) = match from {
        Some(IpAddr::V4(_)) | None => ("ip", "ipv4"),
        Some(IpAddr::V6(_)) => ("ip6", "ipv6"),
    };
    let from = from.map_or_else(|| "0.0.0.0/0".to_owned(), |from| from.to_string());
    Some(match firewall {
        "ufw" => format!("ufw allow from {from} to any port {number} proto {protocol}"),
        "firewalld" => format!(
            "firewall-cmd --permanent --add-rich-rule='rule family={family} source address={from} port port={number} protocol={protocol} accept'"
        ),
        "nftables" => format!(
            "nft insert rule inet filter input {ip} saddr {from} {protocol} dport {number} accept"
        ),
        "iptables" => {
            format!("{ip}tables -I INPUT -s {from} -p {protocol} --dport {number} -j ACCEPT")
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers() -> [Peer<'static>; 2] {
        [("a", 1, true, "ufw"), ("b", 2, false, "")].map(|(name, last, is_member, firewall)| Peer {
            name,
            address: [10, 0, 0, last].into(),
            is_member,
            is_behind_nat: false,
            firewall,
        })
    }

    fn all_paths() -> Vec<Path> {
        let managers = ["10.0.0.1:2377", "10.0.0.9:3000"].map(|text| text.parse().unwrap());
        paths(&peers(), &managers, 4789)
    }

    #[test]
    fn vxlan_to_a_member_is_not_tested_before_the_join() {
        let line = |path: &Path| format!("{} {} {}", path.from, path.to, path.port);
        assert_eq!(
            all_paths().iter().map(line).collect::<Vec<_>>(),
            [
                "10.0.0.1 10.0.0.9 3000/tcp",
                "10.0.0.1 10.0.0.2 4789/udp",
                "10.0.0.1 10.0.0.2 4790/udp",
                "10.0.0.2 10.0.0.1 2377/tcp",
                "10.0.0.2 10.0.0.9 3000/tcp",
                "10.0.0.2 10.0.0.1 4790/udp",
            ]
        );
    }

    #[test]
    fn the_advice_uses_the_firewall_of_the_destination() {
        assert_eq!(
            advice(&peers(), &all_paths()[3..5]),
            "a (10.0.0.1) does not receive 2377/tcp from b (10.0.0.2)\n  \
             Allow this traffic in the provider's firewall, or run this on the server:\n    \
             ufw allow from 10.0.0.2 to any port 2377 proto tcp\n\
             the manager at 10.0.0.9 does not receive 3000/tcp from b (10.0.0.2)\n  \
             Allow this traffic in the server's or the provider's firewall."
        );
    }
}
