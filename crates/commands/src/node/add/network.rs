//! Checks the ports of new servers, chooses their addresses, and tests the paths between all servers.

use std::net::{IpAddr, SocketAddr};

use futures_util::FutureExt;
use shoal_types::nat::{Reach, VPN_REMEDY, is_private};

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
    /// The public address of a server behind NAT. It is unspecified if no packet has shown it.
    pub(super) outside: Option<IpAddr>,
}

/// What a server has reported about its network. A member has only its address.
#[derive(Default)]
pub(super) struct Links {
    /// The addresses that it may use.
    pub(super) usable: Vec<IpAddr>,
    /// The usable address from which it sends, unless the user has given its public address.
    pub(super) source: Option<IpAddr>,
    /// Its public address, if a manager has found it to be behind NAT.
    pub(super) outside: Option<IpAddr>,
    pub(super) lacks_wireguard: bool,
}

/// The result of a test of all paths.
#[derive(Default)]
pub(super) struct Tested {
    open: Vec<Path>,
    closed: Vec<Path>,
    /// The open UDP paths, each with the source address that its receiver saw.
    pub(super) arrivals: Vec<(Path, IpAddr)>,
}

/// The ports of the swarm.
pub(super) struct Network {
    /// The existing managers, whether they are listed or not.
    pub(super) managers: Vec<SocketAddr>,
    pub(super) vxlan: u16,
    /// The join token for workers, if there are managers.
    pub(super) token: String,
}

impl Network {
    /// Fails if `host` is new and another program has one of the swarm's ports.
    pub(super) async fn links(
        &self,
        host: &Host<'_>,
        interface: Option<&str>,
        public: Option<IpAddr>,
    ) -> Result<Links> {
        if host.is_member {
            if public.is_some_and(|public| public != host.address) {
                return Err(host.server.error(&format!(
                    "--public-addr cannot change the address {} of a node. Remove the node first",
                    host.address
                )));
            }
            return Ok(Links {
                usable: vec![host.address],
                ..Links::default()
            });
        }
        let mut ports = vec![Port::tcp(CLUSTER_PORT)];
        ports.extend(firewall::data_ports(self.vxlan));
        ports.extend(ROUTER_PORTS);
        let manager = self.managers.first().filter(|_| public.is_none());
        let (server, request) = (
            host.server,
            Request {
                ports,
                manager: manager.map(|addr| (addr.to_string(), self.token.clone())),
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

        let mut links = Links {
            lacks_wireguard: !response.has_wireguard,
            ..Links::default()
        };
        if let Some(public) = public {
            links.usable.push(public);
            return Ok(links);
        }

        let mut usable = addresses::usable(&response.addresses, interface);
        links.source = response.source.filter(|source| usable.contains(source));
        match links.source.zip(response.reach) {
            Some((source, Reach::BehindNat(outside))) => {
                (links.usable, links.outside) = (vec![source], Some(outside));
                return Ok(links);
            }
            Some((_, Reach::Forwarded(outside))) if interface.is_none() && !is_private(outside) => {
                usable.push(outside);
            }
            _ => {}
        }

        // A server that answers SSH at a public address, but has none, is behind NAT.
        let has_public = usable.iter().any(|own| own.is_ipv4() && !is_private(*own));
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
        Ok(Links { usable, ..links })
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
            let Tested {
                open, mut closed, ..
            } = self.test(hosts).await?;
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

        let message = match first_advice {
            Some(advice) => format!(
                "{advice}\nNo server has joined. Open the ports and run the command again, or choose another network with --interface. \
                 For a server behind 1:1 NAT, pass --public-addr HOST=ADDRESS"
            ),
            None => "the servers have no distinct addresses of the same IP version. Choose a network with --interface, or pass --public-addr".to_owned(),
        };
        Err(CliError::message(format!(
            "{message}\nIs a manager behind a home router, or are the servers behind different ones? {VPN_REMEDY}"
        )))
    }

    /// Tests the paths between members, and fails if one is closed.
    pub(super) async fn verify(&self, hosts: &[Host<'_>]) -> Result {
        let closed = self.test(hosts).await?.closed;
        if closed.is_empty() {
            return Ok(());
        }
        output::note(firewall::advice(&peers(hosts), &closed));
        Err(CliError::message(
            "The nodes are in the swarm, but some cannot reach each other. Open the ports and run the command again",
        ))
    }

    pub(super) async fn test(&self, hosts: &[Host<'_>]) -> Result<Tested> {
        let mut managers = self.managers.clone();
        for host in hosts.iter().filter(|host| host.role == Role::Manager) {
            if !managers.iter().any(|known| known.ip() == host.address) {
                managers.push(SocketAddr::new(host.address, CLUSTER_PORT));
            }
        }
        let paths = firewall::paths(&peers(hosts), &managers, self.vxlan);
        let mut tested = Tested::default();
        if paths.is_empty() {
            return Ok(tested);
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
                tested.open.push(path);
            } else {
                tested.closed.push(path);
            }
            let sender = responses.iter().find_map(|own| own.senders.get(&index));
            tested.arrivals.extend(sender.map(|sender| (path, *sender)));
        }
        Ok(tested)
    }
}

fn peers<'a>(hosts: &[Host<'a>]) -> Vec<Peer<'a>> {
    let peer = |host: &Host<'a>| Peer {
        name: host.server.name(),
        address: host.address,
        is_member: host.is_member,
        is_behind_nat: host.outside.is_some(),
        firewall: &host.server.survey.firewall,
    };
    hosts.iter().map(peer).collect()
}
