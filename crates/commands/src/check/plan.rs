//! Lists the probes that each container makes, and stores their answers. This module is pure.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

/// The result of a probe or check. The text has the reason and, in a report, the fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed(String),
    Skipped(String),
    /// The test itself has failed, so the result is unknown.
    Unfinished(String),
}

/// The ID of a running container, or the reason why there is none.
pub(super) type Container = Result<String, Outcome>;

/// A node and its containers.
pub(super) struct Site {
    pub(super) id: String,
    pub(super) name: String,
    /// `None` behind NAT.
    pub(super) address: Option<IpAddr>,
    /// The cluster port, if the node is a manager.
    pub(super) manager: Option<SocketAddr>,
    pub(super) task: Container,
    /// The container in the host's network.
    pub(super) host: Container,
    /// The task's server in each network, by the UDP port that carries that network.
    pub(super) servers: BTreeMap<u32, SocketAddr>,
}

pub(super) struct Layout {
    pub(super) service: String,
    /// The published port. It is `None` without an ingress network.
    pub(super) port: Option<u16>,
    /// The WireGuard port, if only the test's own network uses it.
    pub(super) unused_port: Option<u32>,
    /// The WireGuard port, if the swarm uses it but the test cannot.
    pub(super) untested_port: Option<u32>,
    pub(super) sites: Vec<Site>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(super) enum Probe {
    #[display("dns={_0}")]
    Resolve(String),
    #[display("tcp={_0}")]
    Connect(SocketAddr),
    /// A request whose response fits into one small packet.
    #[display("small={_0}")]
    Small(SocketAddr),
    /// A request whose response fills several packets.
    #[display("large={_0}")]
    Large(SocketAddr),
}

#[derive(Clone, Copy)]
pub(super) enum Round {
    /// Names, overlay networks, and each node's own published port.
    Inside,
    /// Finds the ports of other servers that each host reaches. Firewalls may close all of them.
    BetweenHosts,
    /// Each container connects to a port that its host has reached.
    Outbound,
}

impl Round {
    /// Returns for how long a failing probe is repeated.
    pub(super) fn seconds(self) -> u32 {
        match self {
            Self::Inside | Self::Outbound => 15,
            Self::BetweenHosts => 3,
        }
    }
}

/// The probes that one container makes at the same time.
pub(super) struct Batch {
    pub(super) container: String,
    pub(super) probes: Vec<Probe>,
}

#[derive(Default)]
pub(super) struct Answers(BTreeMap<(String, Probe), Outcome>);

impl Answers {
    /// `output` is what the container printed, or an error message.
    pub(super) fn record(&mut self, batch: &Batch, output: &str) {
        for probe in &batch.probes {
            let prefix = format!("{probe} ");
            let outcome = match output.lines().find_map(|line| line.strip_prefix(&prefix)) {
                Some("ok") => Outcome::Passed,
                Some(error) => Outcome::Failed(error.to_owned()),
                None => {
                    let last = output.lines().last().unwrap_or("no output");
                    Outcome::Unfinished(format!("the test did not finish: {last}"))
                }
            };
            self.0
                .insert((batch.container.clone(), probe.clone()), outcome);
        }
    }

    pub(super) fn get(&self, container: &Container, probe: Probe) -> Outcome {
        let found = match container {
            Ok(id) => self.0.get(&(id.clone(), probe)).cloned(),
            Err(Outcome::Failed(why) | Outcome::Skipped(why) | Outcome::Unfinished(why)) => {
                Some(Outcome::Skipped(why.clone()))
            }
            Err(Outcome::Passed) => None,
        };
        found.unwrap_or_else(|| Outcome::Skipped("the test did not run".to_owned()))
    }
}

impl Layout {
    /// Returns the other sites that run a task, starting after the one at `index`.
    pub(super) fn peers(&self, index: usize) -> impl DoubleEndedIterator<Item = &Site> {
        let others = self.sites[index + 1..].iter().chain(&self.sites[..index]);
        others.filter(|site| site.task.is_ok())
    }

    pub(super) fn local_port(&self) -> Option<SocketAddr> {
        Some((Ipv4Addr::LOCALHOST, self.port?).into())
    }

    pub(super) fn public_port(&self, site: &Site) -> Option<SocketAddr> {
        Some((site.address?, self.port?).into())
    }

    /// Returns the ports of other servers to which a container might connect.
    fn exits(&self, index: usize) -> impl Iterator<Item = SocketAddr> {
        let manager = self.peers(index).find_map(|peer| peer.manager);
        let published = self
            .peers(index)
            .next()
            .and_then(|peer| self.public_port(peer));
        let all = manager.into_iter().chain(published);
        all.filter(|address| address.is_ipv4() && !address.ip().is_loopback())
    }

    /// Returns a port of another server that the host at `index` has reached.
    pub(super) fn open_exit(&self, index: usize, answers: &Answers) -> Option<SocketAddr> {
        let host = &self.sites[index].host;
        self.exits(index)
            .find(|exit| answers.get(host, Probe::Connect(*exit)) == Outcome::Passed)
    }

    /// `answers` are those of the earlier rounds.
    pub(super) fn batches(&self, round: Round, answers: &Answers) -> Vec<Batch> {
        let mut batches = Vec::new();
        for (index, site) in self.sites.iter().enumerate() {
            let (mut of_task, mut of_host) = (Vec::new(), Vec::new());
            match round {
                Round::Inside => {
                    of_task.push(Probe::Resolve(self.service.clone()));
                    for server in self.peers(index).flat_map(|peer| peer.servers.values()) {
                        of_task.extend([Probe::Small(*server), Probe::Large(*server)]);
                    }
                    of_host.extend(self.local_port().map(Probe::Small));
                }
                Round::BetweenHosts => {
                    let next = self.peers(index).next();
                    of_host.extend(
                        next.and_then(|peer| self.public_port(peer))
                            .map(Probe::Small),
                    );
                    of_host.extend(self.exits(index).map(Probe::Connect));
                }
                Round::Outbound => {
                    of_task.extend(self.open_exit(index, answers).map(Probe::Connect));
                }
            }

            for (container, probes) in [(&site.task, of_task), (&site.host, of_host)] {
                if let Ok(id) = container
                    && site.task.is_ok()
                    && !probes.is_empty()
                {
                    batches.push(Batch {
                        container: id.clone(),
                        probes,
                    });
                }
            }
        }
        batches
    }
}
