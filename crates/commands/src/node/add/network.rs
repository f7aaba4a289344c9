//! Checks the ports of new servers, chooses their addresses, and tests the paths between all servers.

use std::net::{IpAddr, SocketAddr};

use futures_util::FutureExt;

use super::{
    addresses,
    firewall::{self, Peer},
    nat,
    plan::Role,
    server::{Server, all},
};
use crate::{
    error::{CliError, Result},
    output,
    probe::{Path, Port, Request},
};

pub(super) const CLUSTER_PORT: u16 = 2377;
pub(super) const VXLAN_PORT: u16 = 4789;
const ROUTER_PORTS: [Port; 2] = [Port::tcp(80), Port::tcp(443)];

/// A listed server and its place in the swarm.
pub(super) struct Host<'a> {
    pub(super) server: &'a Server,
    pub(super) role: Role,
    pub(super) is_member: bool,
    /// The address of a member. [`Network::choose_addresses`] sets that of a new server.
    pub(super) address: IpAddr,
}

/// The ports of the swarm.
pub(super) struct Network {
    /// The existing managers, whether they are listed or not.
    pub(super) managers: Vec<SocketAddr>,
    pub(super) vxlan: u16,
}

impl Network {
    /// Returns the addresses that `host` may use. Fails if it is new and another program has one of the swarm's ports.
    pub(super) async fn usable_addresses(
        &self,
        host: &Host<'_>,
        interface: Option<&str>,
        public: Option<IpAddr>,
    ) -> Result<Vec<IpAddr>> {
        if host.is_member {
            if public.is_some_and(|public| public != host.address) {
                return Err(host.server.error(&format!(
                    "--public-addr cannot change the address {} of a node. Remove the node first",
                    host.address
                )));
            }
            return Ok(vec![host.address]);
        }
        let mut ports = vec![Port::tcp(CLUSTER_PORT)];
        ports.extend(firewall::data_ports(self.vxlan));
        ports.extend(ROUTER_PORTS);
        let (server, request) = (
            host.server,
            Request {
                ports,
                ..Request::default()
            },
        );
        let response = server.probe(&request).await?;
        for port in response.ports_in_use {
            if !ROUTER_PORTS.contains(&port) {
                return Err(server.error(&format!(
                    "port {port} is in use. If the server is in a Docker swarm, run \"docker swarm leave\" there; \
                     otherwise find the program with: ss -tulpn"
                )));
            }
            server.warn(&format!(
                "port {port} is in use, so this node cannot serve routes"
            ));
        }
        if let Some(public) = public {
            return Ok(vec![public]);
        }

        let mut usable = addresses::usable(&response.addresses, interface);
        // A server that answers SSH at a public address, but has none, is behind NAT.
        let has_public = usable
            .iter()
            .any(|own| own.is_ipv4() && !addresses::is_private(*own));
        if interface.is_none() && !has_public {
            usable.extend(nat::public(server.name()));
        }
        if usable.is_empty() {
            let all = response.addresses.iter();
            let all: Vec<String> = all.map(|(name, ip)| format!("{ip} on {name}")).collect();
            return Err(server.error(&format!(
                "no address found. Name an interface with --interface; the server has: {}",
                all.join(", ")
            )));
        }
        Ok(usable)
    }

    /// Sets each host's address to one of its `usable` ones. Fails if a path from or to a new server is closed.
    pub(super) async fn choose_addresses(
        &self,
        hosts: &mut [Host<'_>],
        usable: &[Vec<IpAddr>],
    ) -> Result {
        let manager = self.managers.first().map(SocketAddr::ip);
        let mut first_advice = None;
        for candidate in addresses::candidates(usable, manager) {
            for (host, address) in hosts.iter_mut().zip(candidate) {
                host.address = address;
            }
            let (open, mut closed) = self.test(hosts).await?;
            let new = || hosts.iter().filter(|host| !host.is_member);
            let touches =
                |path: &Path, host: &Host<'_>| [path.from, path.to].contains(&host.address);
            closed.retain(|path| new().any(|host| touches(path, host)));
            if closed.is_empty() {
                if first_advice.is_some() {
                    output::note(
                        "WARNING: the servers cannot reach each other on the preferred network, so they use another one",
                    );
                }
                return Ok(());
            }
            // If each server has an open path, the network is right and only rules are missing.
            let advice = firewall::advice(&peers(hosts), &closed);
            if new().all(|host| open.iter().any(|path| touches(path, host))) {
                first_advice = Some(advice);
                break;
            }
            first_advice.get_or_insert(advice);
        }
        Err(CliError::message(match first_advice {
            Some(advice) => format!(
                "{advice}\nNo server has joined. Open the ports and run the command again, or choose another network with --interface. \
                 For a server behind NAT, pass --public-addr HOST=ADDRESS"
            ),
            None => "the servers have no distinct addresses of the same IP version. Choose a network with --interface, or pass --public-addr".to_owned(),
        }))
    }

    /// Tests the paths between members, and fails if one is closed.
    pub(super) async fn verify(&self, hosts: &[Host<'_>]) -> Result {
        let (_, closed) = self.test(hosts).await?;
        if closed.is_empty() {
            return Ok(());
        }
        output::note(firewall::advice(&peers(hosts), &closed));
        Err(CliError::message(
            "The nodes are in the swarm, but some cannot reach each other. Open the ports and run the command again",
        ))
    }

    /// Returns the open paths and the closed paths.
    async fn test(&self, hosts: &[Host<'_>]) -> Result<(Vec<Path>, Vec<Path>)> {
        let mut managers = self.managers.clone();
        for host in hosts.iter().filter(|host| host.role == Role::Manager) {
            if !managers.iter().any(|known| known.ip() == host.address) {
                managers.push(SocketAddr::new(host.address, CLUSTER_PORT));
            }
        }
        let paths = firewall::paths(&peers(hosts), &managers, self.vxlan);
        let (mut open, mut closed) = (Vec::new(), Vec::new());
        if paths.is_empty() {
            return Ok((open, closed));
        }
        let nonce = rand::random();
        let probes = hosts.iter().map(|host| {
            let request = Request {
                local: Some(host.address),
                paths: paths.clone(),
                nonce,
                ..Request::default()
            };
            async move { host.server.probe(&request).await }.boxed_local()
        });
        let responses = all(probes.collect()).await?;
        for (index, path) in paths.into_iter().enumerate() {
            if responses.iter().any(|own| own.open_paths.contains(&index)) {
                open.push(path);
            } else {
                closed.push(path);
            }
        }
        Ok((open, closed))
    }
}

fn peers<'a>(hosts: &[Host<'a>]) -> Vec<Peer<'a>> {
    let peer = |host: &Host<'a>| Peer {
        name: host.server.name(),
        address: host.address,
        is_member: host.is_member,
        firewall: &host.server.survey.firewall,
    };
    hosts.iter().map(peer).collect()
}
