//! The embedded DNS server, at 127.0.0.11 in every container.
//!
//! ```text
//! datapath ──► link ══ table and sockets ══► resolver ──► opener
//! └─── the daemon ───┘                     unprivileged    root
//! ```
//!
//! Each container has its own [`sockets`] in its own namespace, so DNS does not depend on the network's driver, and a socket
//! identifies its client. The [`resolver`] process answers from a [`table`], and keeps answering while no daemon runs. It forwards
//! other queries from the container's namespace, with sockets from the [`opener`].
//!
//! The daemon and the resolver each have the complete table and all sockets, so either can restore the other ([`link`]).

mod answer;
mod direct;
mod forward;
mod link;
mod opener;
mod resolver;
mod server;
mod sockets;
mod table;
mod zone;

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    os::fd::BorrowedFd,
    sync::Arc,
};

use tokio::sync::{mpsc, oneshot};

use crate::{
    config::NetworkConfig,
    model::{ContainerEndpoints, NetworkState},
    netlink::KernelError,
};
pub(crate) use link::remove_all;
use link::{Command, Link};
pub use resolver::{RESOLVER, resolver_main};
use sockets::{ClientKey, Sockets};
use table::Update;
use zone::Client;

/// The datapath's side of DNS. No method waits for the resolver.
#[derive(Debug)]
pub(crate) struct Dns {
    link: mpsc::UnboundedSender<Command>,
    upstreams: Vec<SocketAddr>,
    /// The state from which each zone was last set, or `None` if a previous daemon set it.
    zones: BTreeMap<String, Option<Arc<NetworkState>>>,
    clients: BTreeMap<ClientKey, Client>,
    /// Whether an answer may have changed since the last [`Self::sync`].
    has_changed: bool,
}

impl Dns {
    /// Takes over the table of a running resolver, if there is one.
    pub(crate) async fn open(config: &NetworkConfig) -> Self {
        let link = Link::adopt(config.dns_process.then(|| config.dns_directory())).await;
        let (sender, commands) = mpsc::unbounded_channel();
        let zones = link.table.zones.keys().map(|id| (id.clone(), None));
        let clients = link.table.clients.iter();
        let clients = clients.map(|(key, (client, _))| (*key, Client::clone(client)));
        let mut dns = Self {
            link: sender,
            upstreams: Vec::new(),
            zones: zones.collect(),
            clients: clients.collect(),
            has_changed: false,
        };
        dns.set_upstreams(config.dns_upstreams.clone());
        tokio::spawn(link.run(commands));
        dns
    }

    /// Sets the servers for names that no network defines.
    pub(crate) fn set_upstreams(&mut self, upstreams: Vec<SocketAddr>) {
        self.upstreams.clone_from(&upstreams);
        let direct = direct::servers(&upstreams);
        self.change(Command::Update(Update::DirectUpstreams(direct), None));
        self.change(Command::Update(Update::Upstreams(upstreams), None));
    }

    pub(crate) fn upstreams(&self) -> &[SocketAddr] {
        &self.upstreams
    }

    /// Serves the network's current names.
    pub(crate) fn set_zone(&mut self, state: &Arc<NetworkState>) {
        let last = self.zones.insert(state.id.clone(), Some(state.clone()));
        if !last.flatten().is_some_and(|last| Arc::ptr_eq(&last, state)) {
            self.change(Command::Zone(state.clone()));
        }
    }

    /// Removes the other networks, also from their containers.
    pub(crate) fn retain_zones(&mut self, keep: impl Fn(&String) -> bool) {
        let removed = self.zones.keys().filter(|id| !keep(id));
        for id in removed.cloned().collect::<Vec<_>>() {
            self.zones.remove(&id);
            self.remove_endpoints(|_, _, (network, _)| *network == id);
            self.change(Command::Update(Update::RemoveZone(id), None));
        }
    }

    /// Serves a container, whose loopback interface must be up. Other containers lose the addresses that it has.
    pub(crate) fn attach(
        &mut self,
        namespace: BorrowedFd<'_>,
        container: &ContainerEndpoints,
    ) -> Result<(), KernelError> {
        let key = sockets::key(namespace)?;
        let client = Client::new(container);
        let known = self.clients.get(&key);
        if known == Some(&client) {
            return Ok(());
        }
        let is_new = known.is_none();
        self.remove_endpoints(|other, _, at| other != key && client.endpoints.contains(at));
        if container.without_dns || client.endpoints.is_empty() {
            return Ok(());
        }
        let sockets = is_new.then(|| Sockets::open(namespace)).transpose()?;
        self.clients.insert(key, client.clone());
        // The queries of a new client wait in its sockets, so its start need not wait for the resolver.
        self.has_changed |= !is_new;
        self.send(Command::Update(Update::Client(key, client), sockets));
        Ok(())
    }

    pub(crate) fn detach(&mut self, network: &str, addr: Ipv4Addr) {
        self.remove_endpoints(|_, _, at| at.0 == network && at.1 == addr);
    }

    /// Stops serving the container with this ID.
    pub(crate) fn forget(&mut self, owner: &str) {
        self.remove_endpoints(|_, other, _| other == owner);
    }

    /// If an answer has changed, returns a receiver that completes when the resolver has all changes.
    pub(crate) fn sync(&mut self) -> Option<oneshot::Receiver<()>> {
        std::mem::take(&mut self.has_changed).then(|| {
            let (sender, receiver) = oneshot::channel();
            self.send(Command::Sync(sender));
            receiver
        })
    }

    /// Removes the endpoints that match, given their client's key and owner. A client is removed with its last endpoint,
    /// because its sockets keep its namespace alive.
    fn remove_endpoints(&mut self, matches: impl Fn(ClientKey, &str, &(String, Ipv4Addr)) -> bool) {
        let mut updates = Vec::new();
        self.clients.retain(|key, client| {
            let before = client.endpoints.len();
            let owner = &client.owner;
            client.endpoints.retain(|at| !matches(*key, owner, at));
            if client.endpoints.is_empty() {
                updates.push(Update::RemoveClient(*key));
            } else if client.endpoints.len() < before {
                updates.push(Update::Client(*key, client.clone()));
            }
            !client.endpoints.is_empty()
        });
        for update in updates {
            self.has_changed |= matches!(update, Update::Client(..));
            self.send(Command::Update(update, None));
        }
    }

    fn change(&mut self, command: Command) {
        self.has_changed = true;
        self.send(command);
    }

    fn send(&self, command: Command) {
        // The link ends first only when the runtime shuts down.
        let _ = self.link.send(command);
    }
}
