//! Gives new servers their roles and addresses, and finds those that are behind NAT.
//!
//! A manager reports NAT through [`Links::outside`]. Without one, the servers test each other, but
//! only if no network connects them directly.

use std::net::{IpAddr, Ipv4Addr};

use shoal_api_types::wire::{DeploymentCheck, Node, NodeRole};
use shoal_types::{
    NodeCause,
    nat::{Site, VPN_REMEDY, is_private},
};

use super::{
    addresses::common_prefix,
    network::{Host, Links, Network},
    plan::{self, Role},
    swarm::Swarm,
};
use crate::{
    error::{CliError, Result},
    probe::Path,
};

pub(super) const UNKNOWN: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

pub(super) struct Layout<'a> {
    pub(super) network: &'a Network,
    pub(super) existing: Option<&'a Swarm>,
    /// One for each host.
    pub(super) links: &'a [Links],
    /// The value of `--role`.
    pub(super) role: Option<Role>,
}

pub(super) fn site(node: &Node) -> Site<'_> {
    let seen = node.status.addr.parse().unwrap_or(UNKNOWN);
    let lan: Option<IpAddr> = node.status.lan_addr.parse().ok();
    Site {
        name: node.name(),
        data_addr: lan.unwrap_or(seen),
        outside: lan.map(|_| seen.to_canonical()),
        is_manager: node.spec.role == NodeRole::Manager,
    }
}

impl Layout<'_> {
    /// Completes the new `hosts`, or fails if they cannot work together. Changes no server.
    pub(super) async fn settle(&self, hosts: &mut [Host<'_>]) -> Result {
        for (host, links) in hosts.iter_mut().zip(self.links) {
            if let Some((source, outside)) = links.source.zip(links.outside) {
                (host.address, host.outside) = (source, Some(outside));
            }
        }
        self.assign_roles(hosts)?;

        let usable: Vec<_> = self.links.iter().map(|own| own.usable.clone()).collect();
        if let Err(error) = self.network.choose_addresses(hosts, &usable).await {
            let is_known = hosts.len() == 1 || hosts.iter().any(|host| host.outside.is_some());
            if is_known || !self.find_nat(hosts).await? {
                return Err(error);
            }
            self.assign_roles(hosts)?;
            let chosen: Vec<_> = hosts.iter().map(|host| vec![host.address]).collect();
            self.network.choose_addresses(hosts, &chosen).await?;
        }

        self.check(hosts)?;
        self.check_encryption(hosts).await
    }

    /// A server behind NAT is a worker, unless the user asks otherwise, which is an error.
    fn assign_roles(&self, hosts: &mut [Host<'_>]) -> Result {
        let new = hosts.iter_mut().filter(|host| !host.is_member);
        let (inside, public): (Vec<_>, Vec<_>) = new.partition(|host| host.outside.is_some());
        let managers = self.existing.map_or(0, Swarm::managers);
        let roles = plan::roles(managers, public.len(), self.role);
        for (host, role) in public.into_iter().zip(roles) {
            host.role = role;
        }
        for host in inside {
            host.role = self.role.unwrap_or(Role::Worker);
        }
        self.check(hosts)
    }

    /// Applies the rule by which the leader will admit each server.
    fn check(&self, hosts: &[Host<'_>]) -> Result {
        let nodes = self.existing.iter().flat_map(|swarm| &swarm.nodes);
        let nodes = nodes.filter(|node| node.status.message != NodeCause::Left.message());
        let new = hosts
            .iter()
            .filter(|host| !host.is_member)
            .map(|host| Site {
                name: host.server.name(),
                data_addr: host.address,
                outside: host.outside,
                is_manager: host.role == Role::Manager,
            });

        let all: Vec<Site<'_>> = nodes.map(site).chain(new.clone()).collect();
        for site in new {
            site.check(&all)
                .map_err(|error| CliError::message(format!("{error}\nNo server has joined.")))?;
        }
        Ok(())
    }

    /// Fails if a new server is behind NAT, and this command cannot turn on encryption for it.
    async fn check_encryption(&self, hosts: &[Host<'_>]) -> Result {
        let Some(inside) = hosts
            .iter()
            .find(|host| !host.is_member && host.outside.is_some())
        else {
            return Ok(());
        };
        let refuse = |fix: &str| {
            let text = format!("it is behind NAT, which only encrypted traffic passes. {fix}");
            Err(inside.server.error(&text))
        };
        let lacks = |name: &str| {
            refuse(&format!(
                "The kernel of {name} has no WireGuard, so it cannot encrypt. {VPN_REMEDY}"
            ))
        };

        if let Some(at) = self.links.iter().position(|own| own.lacks_wireguard) {
            return lacks(hosts[at].server.name());
        }
        let Some(swarm) = self.existing.filter(|swarm| !swarm.is_encrypted()) else {
            return Ok(());
        };
        // The change interrupts the traffic between nodes, and for good if the port is closed.
        let [only] = &swarm.nodes[..] else {
            return refuse(&format!(
                "Open {}/udp on all nodes, run \"shoal swarm update --encrypt\", and run this command again",
                self.network.vxlan.saturating_add(1)
            ));
        };
        let verdict = swarm
            .api
            .check_deployment(&DeploymentCheck::default())
            .await?;
        if verdict.can_encrypt {
            Ok(())
        } else {
            lacks(only.name())
        }
    }

    /// Sets each host to the address that suits NAT. Returns whether a server's is translated.
    async fn find_nat(&self, hosts: &mut [Host<'_>]) -> Result<bool> {
        let Some(addresses) = outermost(self.links) else {
            return Ok(false);
        };
        for (host, address) in hosts.iter_mut().zip(&addresses) {
            host.address = *address;
        }
        let arrivals = self.network.test(hosts).await?.arrivals;
        let found = translations(self.links, &addresses, &arrivals);
        // Without a public server, there is no manager.
        if found.iter().all(Option::is_none) || found.iter().all(Option::is_some) {
            return Ok(false);
        }

        // With 1:1 NAT, a server can be reached at the address that the others have seen.
        for (host, outside) in hosts.iter_mut().zip(&found) {
            let is_own = found.iter().filter(|other| *other == outside).count() == 1;
            let public = outside.filter(|ip| is_own && *ip != UNKNOWN && !is_private(*ip));
            host.address = public.unwrap_or(host.address);
        }
        let mut reached = Vec::new();
        if hosts.iter().map(|host| host.address).ne(addresses) {
            reached = self.network.test(hosts).await?.arrivals;
        }

        for ((host, links), outside) in hosts.iter_mut().zip(self.links).zip(found) {
            if let Some((source, outside)) = links.source.zip(outside)
                && !reached.iter().any(|(path, _)| path.to == outside)
            {
                (host.address, host.outside) = (source, Some(outside));
            }
        }
        Ok(true)
    }
}

/// Returns each server's own public IPv4 address, or else the IPv4 address from which it sends.
fn outermost(links: &[Links]) -> Option<Vec<IpAddr>> {
    let is_public = |ip: &IpAddr| {
        !is_private(*ip) && links.iter().filter(|own| own.usable.contains(ip)).count() == 1
    };
    let choose = |own: &Links| {
        let mut all = own
            .source
            .iter()
            .chain(&own.usable)
            .copied()
            .filter(IpAddr::is_ipv4);
        all.clone().find(is_public).or_else(|| all.next())
    };
    links.iter().map(choose).collect()
}

/// Returns the outside address of each server whose packets were translated and got no answer.
fn translations(
    links: &[Links],
    addresses: &[IpAddr],
    arrivals: &[(Path, IpAddr)],
) -> Vec<Option<IpAddr>> {
    let passes = |from, to| {
        arrivals
            .iter()
            .any(|(path, _)| (path.from, path.to) == (from, to))
    };
    let servers = || links.iter().zip(addresses.iter().copied());
    let translated = servers().map(|(own, address)| {
        let source = own.source?;
        let arrival = arrivals.iter().find(|(path, sender)| {
            path.from == address && *sender != source && !passes(path.to, address)
        });
        arrival
            .map(|(_, sender)| *sender)
            .filter(|sender| *sender != address || is_private(source))
    });
    let translated: Vec<_> = translated.collect();
    if translated.iter().any(Option::is_some) {
        return translated;
    }

    // If the public servers' firewalls admit nothing, only the addresses suggest NAT.
    let public: Vec<_> = servers().filter(|(_, ip)| !is_private(*ip)).collect();
    let is_apart = |address: IpAddr| {
        public.iter().all(|(other, ip)| {
            let is_near = |own: &IpAddr| common_prefix(*own, address) >= 16;
            !passes(*ip, address) && !passes(address, *ip) && !other.usable.iter().any(is_near)
        })
    };
    let suspected = servers().map(|(own, address)| {
        (own.source.is_some() && !public.is_empty() && is_apart(address)).then_some(UNKNOWN)
    });
    suspected.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::Port;

    /// Each server lists its source address first. An arrival is a sender, a receiver and the
    /// address that the receiver saw.
    fn outside(servers: [&str; 2], arrivals: &[(usize, usize, &str)]) -> Vec<String> {
        let links = servers.map(|list| {
            let usable: Vec<IpAddr> = list.split(' ').map(|ip| ip.parse().unwrap()).collect();
            Links {
                source: Some(usable[0]),
                usable,
                ..Links::default()
            }
        });
        let addresses = outermost(&links).unwrap();
        let arrivals = arrivals.iter().map(|(from, to, sender)| {
            let (from, to, port) = (addresses[*from], addresses[*to], Port::udp(4790));
            (Path { from, to, port }, sender.parse().unwrap())
        });

        let found = translations(&links, &addresses, &arrivals.collect::<Vec<_>>());
        found
            .iter()
            .map(|ip| ip.map(|ip| ip.to_string()).unwrap_or_default())
            .collect()
    }

    #[test]
    fn a_server_is_behind_nat_if_its_translated_packets_get_no_answer() {
        let out = (1, 0, "198.51.100.1");
        for vps in ["203.0.113.1 10.10.0.5", "172.31.0.5 203.0.113.1"] {
            for home in ["192.168.1.10", "192.168.1.10 198.51.100.1"] {
                assert_eq!(outside([vps, home], &[out]), ["", "198.51.100.1"]);
                assert_eq!(
                    outside([vps, home], &[out, (0, 1, "203.0.113.1")]),
                    ["", ""]
                );
            }
        }
    }

    #[test]
    fn a_closed_firewall_suggests_nat_only_between_unrelated_networks() {
        assert_eq!(
            outside(["203.0.113.1", "192.168.1.10"], &[]),
            ["", "0.0.0.0"]
        );
        assert_eq!(outside(["203.0.113.1 10.0.0.1", "10.0.0.2"], &[]), ["", ""]);
        assert_eq!(
            outside(["10.0.0.1", "10.0.0.2"], &[(1, 0, "10.0.0.2")]),
            ["", ""]
        );
    }
}
