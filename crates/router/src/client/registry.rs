//! The client connections of one thread, their activity, and eviction at the connection limit.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

/// How long a request must have waited for its client before the connection can be evicted.
const MIN_STALL: Duration = Duration::from_millis(500);
/// The load of an HTTP/2 receive window.
const UPLOAD_LOAD: usize = 3;

/// The state of one client connection.
pub(crate) struct Client {
    /// The peer's address, or the source address from its PROXY header.
    pub(crate) address: Cell<IpAddr>,
    /// The number of open requests.
    pub(crate) requests: Cell<usize>,
    /// The number of bodies that wait for the client to send or receive.
    stalled: Cell<usize>,
    /// When the connection was accepted, last ended a request, or last began to wait.
    pub(crate) active_at: Cell<Instant>,
    /// Whether the connection has had a request.
    pub(crate) used: Cell<bool>,
    /// The bytes that have arrived since the last HTTP/1 request ended.
    pub(crate) head: RefCell<Vec<u8>>,
    /// When the first byte of `head` arrived.
    pub(crate) head_started: Cell<Instant>,
    /// Set by a response body when it is polled: whether it returned a frame. If it did, and the
    /// task then yields, the response is waiting for the client to receive.
    pub(crate) returned_frame: Cell<Option<bool>>,
    pub(crate) evicted: Cell<bool>,
    /// Wakes the connection's task.
    pub(crate) waker: Waker,
    /// Whether the connection has had an HTTP/2 request with a body.
    uploads: Cell<bool>,
    /// The connection's share of `total_load`.
    load: Cell<usize>,
    total_load: Rc<Cell<usize>>,
}

impl Client {
    fn is_idle_or_stalled(&self, now: Instant) -> bool {
        let requests = self.requests.get();
        requests == 0 || (self.stalled.get() >= requests && self.active_at.get() + MIN_STALL <= now)
    }

    /// Recomputes the connection's load. One unit is about 128 KiB of buffers at worst.
    fn update_load(&self) {
        let uploads = if self.uploads.get() { UPLOAD_LOAD } else { 0 };
        let load = self.requests.get().max(1) + uploads;
        let load = if self.evicted.get() { 0 } else { load };
        self.total_load
            .update(|total| total + load - self.load.replace(load));
    }

    fn evict(&self) {
        self.evicted.set(true);
        self.update_load();
    }
}

/// One open request.
pub(crate) struct OpenRequest(pub(crate) Rc<Client>);

impl OpenRequest {
    pub(crate) fn new(client: &Rc<Client>, is_http2_upload: bool) -> Self {
        client.requests.update(|requests| requests + 1);
        client.uploads.update(|uploads| uploads || is_http2_upload);
        client.used.set(true);
        client.update_load();
        Self(client.clone())
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.requests.update(|requests| requests - 1);
        self.0.active_at.set(Instant::now());
        self.0.update_load();
    }
}

/// One body that waits for the client.
pub(crate) struct Stall {
    client: Rc<Client>,
    pub(crate) since: Instant,
}

impl Stall {
    pub(crate) fn new(client: &Rc<Client>) -> Self {
        let since = Instant::now();
        client.stalled.update(|stalled| stalled + 1);
        client.active_at.set(since);
        Self {
            client: client.clone(),
            since,
        }
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        self.client.stalled.update(|stalled| stalled - 1);
    }
}

pub(crate) struct Registry {
    clients: RefCell<HashMap<*const Client, Rc<Client>>>,
    load: Rc<Cell<usize>>,
    limit: usize,
    /// The earliest time for another search, after one has found nothing to evict.
    next_search: Cell<Instant>,
}

impl Registry {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            clients: RefCell::default(),
            load: Rc::default(),
            limit,
            next_search: Cell::new(Instant::now()),
        }
    }

    /// Adds a connection, unless the limit is reached and no other connection can be evicted.
    pub(crate) fn register(&self, address: IpAddr, waker: Waker) -> Option<Registration<'_>> {
        let now = Instant::now();
        let client = Rc::new(Client {
            address: Cell::new(address),
            requests: Cell::new(0),
            stalled: Cell::new(0),
            active_at: Cell::new(now),
            used: Cell::new(false),
            head: RefCell::default(),
            head_started: Cell::new(now),
            returned_frame: Cell::new(None),
            evicted: Cell::new(false),
            waker,
            uploads: Cell::new(false),
            load: Cell::new(0),
            total_load: self.load.clone(),
        });
        client.update_load();
        self.clients
            .borrow_mut()
            .insert(Rc::as_ptr(&client), client.clone());
        let registration = Registration {
            registry: self,
            client,
        };
        self.admit(&registration.client).then_some(registration)
    }

    /// Returns whether the load that `newcomer` has just added fits the limit, after evicting other
    /// connections if necessary. Those that have been idle or stalled the longest go first.
    pub(crate) fn admit(&self, newcomer: &Client) -> bool {
        if self.load.get() <= self.limit {
            return true;
        }
        let now = Instant::now();
        if now < self.next_search.get() {
            return false;
        }
        let clients = self.clients.borrow();
        let all = clients.values().map(|client| &**client);
        let others = all.filter(|&client| !client.evicted.get() && !std::ptr::eq(client, newcomer));
        let mut victims: Vec<_> = others
            .clone()
            .filter(|client| client.is_idle_or_stalled(now))
            .collect();
        if victims.is_empty() {
            let mut loads = HashMap::<_, usize>::default();
            for client in others.clone() {
                *loads.entry(network(client)).or_default() += client.load.get();
            }
            // Busy connections are evicted only from an address that crowds out the others.
            let own = loads.get(&network(newcomer)).copied().unwrap_or(0);
            let largest = loads.into_iter().max_by_key(|&(_, load)| load);
            if let Some((address, load)) = largest
                && load > (self.limit / 8).max(2 * own)
            {
                victims.extend(others.filter(|client| network(client) == address));
            }
        }
        if victims.is_empty() {
            self.next_search.set(now + Duration::from_millis(2));
            return false;
        }
        // Evicting a batch keeps the cost of the search constant for each new connection.
        let count = (victims.len() / 64)
            .max(self.load.get() - self.limit)
            .min(victims.len());
        victims.select_nth_unstable_by_key(count - 1, |client| client.active_at.get());
        for client in &victims[..count] {
            client.evict();
            client.waker.wake_by_ref();
        }
        true
    }

    pub(crate) fn wake_all(&self) {
        for client in self.clients.borrow().values() {
            client.waker.wake_by_ref();
        }
    }
}

/// Keeps a connection in the registry.
pub(crate) struct Registration<'a> {
    registry: &'a Registry,
    pub(crate) client: Rc<Client>,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let Self { registry, client } = self;
        registry.clients.borrow_mut().remove(&Rc::as_ptr(client));
        client.evict();
    }
}

/// Returns a client's IPv4 address or IPv6 /64, because one host can use a whole /64.
fn network(client: &Client) -> IpAddr {
    match client.address.get() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}
