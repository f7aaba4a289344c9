//! The JSON messages between `shoal node add` and `shoal node-probe`, which it runs on each server.
//!
//! The client uploads the program that answers, so both sides belong to the same release.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};
use shoal_types::{
    nat::Reach,
    wire::backup::{Backup, Failure, Repository},
};

/// The hidden command. It reads a [`Request`] from standard input and writes a [`Response`] to standard output.
pub const COMMAND: &str = "node-probe";

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Request {
    /// The ports to report if they are in use.
    pub ports: Vec<Port>,
    /// This server's address in `paths`. If it is `None`, no path is tested.
    pub local: Option<IpAddr>,
    /// The paths to test. All servers receive the same list at the same time.
    pub paths: Vec<Path>,
    /// A random number that identifies the datagrams of this test.
    pub nonce: u64,
    /// A repository whose backups are listed.
    pub repository: Option<Repository>,
    /// A manager's address and a join token, to find [`Response::reach`].
    pub manager: Option<(String, String)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Response {
    /// Interface names and their addresses, except loopback, link-local and Shoal's own.
    pub addresses: Vec<(String, IpAddr)>,
    pub ports_in_use: Vec<Port>,
    /// Indexes into [`Request::paths`]. The sender confirms a TCP path, and the receiver confirms a UDP path.
    pub open_paths: Vec<usize>,
    pub backups: Result<Vec<Backup>, Failure>,
    /// The source address with which each open inbound UDP path arrived, by its index.
    #[serde(default)]
    pub senders: BTreeMap<usize, IpAddr>,
    /// The server's source address toward the manager, or else on its default route.
    pub source: Option<IpAddr>,
    pub reach: Option<Reach>,
    #[serde(default)]
    pub has_wireguard: bool,
}

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[display("{number}/{}", self.protocol())]
pub struct Port {
    pub number: u16,
    pub is_tcp: bool,
}

impl Port {
    pub(crate) const fn tcp(number: u16) -> Self {
        let is_tcp = true;
        Self { number, is_tcp }
    }

    pub(crate) const fn udp(number: u16) -> Self {
        let is_tcp = false;
        Self { number, is_tcp }
    }

    pub(crate) fn protocol(self) -> &'static str {
        if self.is_tcp { "tcp" } else { "udp" }
    }
}

/// Traffic in one direction that the swarm needs.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Path {
    pub from: IpAddr,
    pub to: IpAddr,
    pub port: Port,
}

impl Path {
    pub fn destination(&self) -> SocketAddr {
        SocketAddr::new(self.to, self.port.number)
    }
}
