//! The client connections of one thread, their activity, and eviction at the connection limit.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use bytes::{Buf, Bytes};
use foldhash::HashMap;
use tokio::time::Instant;

/// How long a connection must have waited for its client to count as idle or stalled.
const MIN_STALL: Duration = Duration::from_millis(500);
/// The number of buffered response bytes that count as one connection.
const UNSENT_PER_LOAD: usize = 64 * 1024;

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
    /// When response bytes were last written, on any stream.
    pub(crate) written_at: Cell<Instant>,
    /// Whether the connection has had a request.
    pub(crate) used: Cell<bool>,
    /// The bytes that have arrived since the last HTTP/1 request ended.
    pub(crate) head: RefCell<Vec<u8>>,
    /// When the first byte of `head` arrived.
    pub(crate) head_started: Cell<Instant>,
    /// Set by a response body when it is polled: whether it returned a frame. If it did, and the
    /// task then yields, the response is waiting for the client to receive.
    pub(crate) returned_frame: Cell<Option<bool>>,
    /// The longest `timeout` among the routes that the connection has used. The client may stop
    /// sending or reading a body for that long.
    pub(crate) pause: Cell<Duration>,
    /// The HTTP/2 request bytes that were forwarded since the connection's task last ran.
    pub(crate) uploaded: Cell<usize>,
    pub(crate) evicted: Cell<bool>,
    /// Wakes the connection's task.
    pub(crate) waker: Waker,
    /// The load of the connection's receive buffers, which never shrink.
    buffer_load: Cell<usize>,
    /// The response bytes that hyper holds. With HTTP/2, they can outlive their request.
    pub(crate) unsent: Cell<usize>,
    /// The connection's share of `total_load`.
    load: Cell<usize>,
    total_load: Rc<Cell<usize>>,
}

impl Client {
    /// Returns whether the connection is idle, or all its requests wait for the client.
    fn is_waiting(&self) -> bool {
        self.stalled.get() >= self.requests.get()
    }

    /// Counts the connection as `load` more connections from now on, because its buffers can grow.
    pub(crate) fn reserve_buffers(&self, load: usize) {
        self.buffer_load.update(|old| old.max(load));
        self.update_load();
    }

    /// Recomputes the connection's load. One unit stands for at most 128 KiB of buffers.
    fn update_load(&self) {
        let buffers = self.buffer_load.get() + self.unsent.get() / UNSENT_PER_LOAD;
        let load = self.requests.get().max(1) + buffers;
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
    pub(crate) fn new(client: &Rc<Client>) -> Self {
        client.requests.update(|requests| requests + 1);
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

/// Response bytes that count toward the load until they are written.
pub(crate) struct Unsent {
    client: Rc<Client>,
    length: usize,
    bytes: Bytes,
}

impl Unsent {
    pub(crate) fn new(client: &Rc<Client>, bytes: Bytes) -> Self {
        let length = bytes.len();
        client.unsent.update(|unsent| unsent + length);
        client.update_load();
        Self {
            client: client.clone(),
            length,
            bytes,
        }
    }
}

impl Buf for Unsent {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.client.written_at.set(Instant::now());
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.client.unsent.update(|unsent| unsent - self.length);
        self.client.update_load();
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

    /// Returns when the client last read a response. The streams of a slow link take turns, so
    /// progress on one counts for all.
    pub(crate) fn last_read(&self) -> Instant {
        self.since.max(self.client.written_at.get())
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
            written_at: Cell::new(now),
            used: Cell::new(false),
            head: RefCell::default(),
            head_started: Cell::new(now),
            returned_frame: Cell::new(None),
            pause: Cell::default(),
            uploaded: Cell::new(0),
            evicted: Cell::new(false),
            waker,
            buffer_load: Cell::new(0),
            unsent: Cell::new(0),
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
        self.make_room(Some(&registration.client))
            .then_some(registration)
    }

    /// Returns whether the load fits the limit, after evicting connections if necessary.
    /// `newcomer` is the connection that has just added load.
    pub(crate) fn make_room(&self, newcomer: Option<&Client>) -> bool {
        if self.load.get() <= self.limit {
            return true;
        }
        let now = Instant::now();
        if now < self.next_search.get() {
            return false;
        }
        let clients = self.clients.borrow();
        let mut others: Vec<&Client> = clients.values().map(|client| &**client).collect();
        let is_newcomer = |client: &Client| newcomer.is_some_and(|new| std::ptr::eq(client, new));
        others.retain(|client| !client.evicted.get() && !is_newcomer(client));
        let mut victims = self.candidates(others, newcomer, now);
        if victims.is_empty() {
            self.next_search.set(now + Duration::from_millis(2));
            return false;
        }
        // Evicting a batch keeps the cost of the search constant for each new connection.
        let count = (victims.len() / 64)
            .max(self.load.get() - self.limit)
            .min(victims.len());
        victims.select_nth_unstable_by_key(count - 1, |client| {
            (!client.is_waiting(), client.active_at.get())
        });
        for client in &victims[..count] {
            client.evict();
            client.waker.wake_by_ref();
        }
        true
    }

    /// Returns the connections that may be evicted: those that have been idle or stalled for a while.
    /// If there are none, an address with a large share of the load loses connections first.
    fn candidates<'a>(
        &self,
        mut clients: Vec<&'a Client>,
        newcomer: Option<&Client>,
        now: Instant,
    ) -> Vec<&'a Client> {
        let is_stale =
            |client: &&Client| client.is_waiting() && client.active_at.get() + MIN_STALL <= now;
        if clients.iter().any(is_stale) {
            clients.retain(is_stale);
            return clients;
        }
        let mut loads = HashMap::<_, usize>::default();
        for client in &clients {
            *loads.entry(network(client)).or_default() += client.load.get();
        }
        let own = newcomer.and_then(|client| loads.get(&network(client)).copied());
        let largest = loads.into_iter().max_by_key(|&(_, load)| load);
        if let Some((address, load)) = largest.filter(|&(_, load)| load > self.limit / 8) {
            clients.retain(|client| network(client) == address);
            // Open requests are interrupted only for a client that has a much smaller share.
            if load > 2 * own.unwrap_or(0) {
                return clients;
            }
        }
        clients.retain(|client| client.requests.get() == 0);
        clients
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

fn network(client: &Client) -> IpAddr {
    crate::limits::network(client.address.get())
}
