//! The embedded DNS server, at 127.0.0.11 in every container.
//!
//! Each network has one UDP and one TCP socket at 127.0.0.11 in its namespace. A route in the container sends queries there
//! from the container's own address. The server can therefore identify the client without a socket or NAT rule per
//! container.
//!
//! Names in the client's networks are answered from a table that is replaced atomically. All other queries are forwarded
//! from the host's namespace.

mod answer;
mod forward;
mod server;
mod zone;

use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    os::fd::BorrowedFd,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::RwLock;
use tokio::{runtime::Handle, task::JoinHandle};

use crate::{
    endpoint::NAME_SERVER,
    model::{ContainerEndpoints, NetworkState},
    sys,
};
use forward::Forwarder;
use zone::{Client, Zone};

const PORT: u16 = 53;
/// How long a query waits for its container to be attached. Clients retry after 2.5 s at the earliest (musl).
const REATTACH_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time after startup within which the daemon has reattached all its containers.
const STARTUP_PERIOD: Duration = Duration::from_secs(30);

/// The name servers of all networks. They stop when this is dropped.
#[derive(Debug)]
pub(crate) struct Dns {
    runtime: Handle,
    shared: Arc<Shared>,
    servers: BTreeMap<String, Server>,
}

/// The state shared by all servers. Locks are held only to clone an `Arc`.
#[derive(Debug)]
struct Shared {
    started: Instant,
    zones: RwLock<HashMap<String, Arc<Zone>>>,
    /// The clients, by network and source address.
    clients: RwLock<HashMap<(String, Ipv4Addr), Arc<Client>>>,
    forwarder: Forwarder,
}

/// One network's server task. It stops shortly after this is dropped.
#[derive(Debug)]
pub(crate) struct Server(JoinHandle<()>);

impl Server {
    /// Stops the server and waits until its address is free.
    pub(crate) async fn end(mut self) {
        self.0.abort();
        // An abort is the expected end.
        let _ = (&mut self.0).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Dns {
    pub(crate) fn new(runtime: Handle, upstreams: Vec<SocketAddr>) -> Self {
        let shared = Shared {
            started: Instant::now(),
            zones: RwLock::default(),
            clients: RwLock::default(),
            forwarder: Forwarder::new(upstreams),
        };
        Self {
            runtime,
            shared: Arc::new(shared),
            servers: BTreeMap::new(),
        }
    }

    /// Sets the servers for names that no network defines.
    pub(crate) fn set_upstreams(&self, upstreams: Vec<SocketAddr>) {
        self.shared.forwarder.set_upstreams(upstreams);
    }

    pub(crate) fn upstreams(&self) -> Arc<[SocketAddr]> {
        self.shared.forwarder.upstreams()
    }

    /// Starts serving the network's current names.
    pub(crate) fn serve(
        &mut self,
        id: &str,
        state: &Arc<NetworkState>,
        namespace: BorrowedFd<'_>,
    ) -> io::Result<()> {
        let known = self.shared.zone(id);
        if known.is_none_or(|zone| !zone.is_of(state)) {
            let zone = Arc::new(Zone::new(state.clone()));
            let mut zones = self.shared.zones.write();
            zones.insert(id.to_owned(), zone);
        }
        if self
            .servers
            .get(id)
            .is_some_and(|server| !server.0.is_finished())
        {
            return Ok(());
        }
        let address = SocketAddr::from((NAME_SERVER, PORT));
        let (udp, tcp) = sys::in_namespace(namespace, || {
            let (udp, tcp) = (UdpSocket::bind(address)?, TcpListener::bind(address)?);
            udp.set_nonblocking(true)?;
            tcp.set_nonblocking(true)?;
            io::Result::Ok((udp, tcp))
        })??;
        let _context = self.runtime.enter();
        let udp = tokio::net::UdpSocket::from_std(udp)?;
        let tcp = tokio::net::TcpListener::from_std(tcp)?;
        let serve = server::serve(self.shared.clone(), id.to_owned(), udp, tcp);
        self.servers
            .insert(id.to_owned(), Server(self.runtime.spawn(serve)));
        Ok(())
    }

    /// Stops and removes a network's server.
    pub(crate) fn stop(&mut self, id: &str) {
        self.servers.remove(id);
        self.shared.zones.write().remove(id);
        let mut clients = self.shared.clients.write();
        clients.retain(|(network, _), _| network != id);
    }

    /// Removes and returns all servers, so that the caller can stop them.
    pub(crate) fn take_servers(&mut self) -> Vec<Server> {
        std::mem::take(&mut self.servers).into_values().collect()
    }

    /// Registers a container as a client. It can query from any of its addresses, and can resolve the names of all its
    /// networks.
    pub(crate) fn attach(&self, group: &ContainerEndpoints) {
        let client = Arc::new(Client::new(group));
        let mut clients = self.shared.clients.write();
        for endpoint in &group.endpoints {
            clients.insert((endpoint.network.clone(), endpoint.addr), client.clone());
        }
    }

    pub(crate) fn detach(&self, network: &str, addr: Ipv4Addr) {
        let mut clients = self.shared.clients.write();
        let Some(gone) = clients.remove(&(network.to_owned(), addr)) else {
            return;
        };
        // The container's other addresses no longer know this network's names.
        let rest = Arc::new(gone.without(network));
        for client in clients
            .values_mut()
            .filter(|client| Arc::ptr_eq(client, &gone))
        {
            *client = rest.clone();
        }
    }
}

impl Shared {
    fn zone(&self, id: &str) -> Option<Arc<Zone>> {
        self.zones.read().get(id).cloned()
    }

    /// Returns the client, or `None` if it has not been attached since the daemon started.
    fn client(&self, network: &str, addr: Ipv4Addr) -> Option<Arc<Client>> {
        let clients = self.clients.read();
        clients.get(&(network.to_owned(), addr)).cloned()
    }

    /// Returns the client. Shortly after a restart, this waits for the container to be reattached, because without its
    /// group a name could resolve to another group's service. After [`REATTACH_TIMEOUT`], it uses only the network on which
    /// the query arrived.
    async fn wait_for_client(&self, network: &str, addr: Ipv4Addr) -> Arc<Client> {
        let client = async {
            loop {
                if let Some(client) = self.client(network, addr) {
                    return client;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let patience = if self.started.elapsed() < STARTUP_PERIOD {
            REATTACH_TIMEOUT
        } else {
            Duration::ZERO
        };
        let known = tokio::time::timeout(patience, client).await;
        known.unwrap_or_else(|_| Arc::new(Client::of_network(network)))
    }

    fn zones_of(&self, client: &Client) -> Vec<Arc<Zone>> {
        let zones = self.zones.read();
        client
            .networks
            .iter()
            .filter_map(|id| zones.get(id).cloned())
            .collect()
    }
}
