//! The client connections of one thread, their activity, and eviction at the connection limit.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

/// How long a request must have waited for its client before the connection can be evicted.
const MIN_STALL: Duration = Duration::from_millis(500);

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
    /// The thread's connections, plus the requests beyond the first on each.
    load: Rc<Cell<usize>>,
}

impl Client {
    fn is_evictable(&self, now: Instant) -> bool {
        let requests = self.requests.get();
        let stalled = self.stalled.get() >= requests && self.active_at.get() + MIN_STALL <= now;
        !self.evicted.get() && (requests == 0 || stalled)
    }
}

/// One open request.
pub(crate) struct OpenRequest(pub(crate) Rc<Client>);

impl OpenRequest {
    pub(crate) fn new(client: &Rc<Client>) -> Self {
        if client.requests.replace(client.requests.get() + 1) > 0 {
            client.load.update(|load| load + 1);
        }
        client.used.set(true);
        Self(client.clone())
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let client = &self.0;
        if client.requests.replace(client.requests.get() - 1) > 1 {
            client.load.update(|load| load - 1);
        }
        client.active_at.set(Instant::now());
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
    /// The number of evicted connections that have not closed yet.
    evicted: Cell<usize>,
    /// The earliest time for another search, after one has found nothing to evict.
    next_search: Cell<Instant>,
}

impl Registry {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            clients: RefCell::default(),
            load: Rc::default(),
            limit,
            evicted: Cell::new(0),
            next_search: Cell::new(Instant::now()),
        }
    }

    /// Adds a connection, unless the limit is reached and no other connection can be evicted.
    pub(crate) fn register(&self, address: IpAddr, waker: Waker) -> Option<Registration<'_>> {
        if !self.reserve() {
            return None;
        }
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
            load: self.load.clone(),
        });
        self.load.update(|load| load + 1);
        let mut clients = self.clients.borrow_mut();
        clients.insert(Rc::as_ptr(&client), client.clone());
        Some(Registration {
            registry: self,
            client,
        })
    }

    /// Returns whether there is room for another connection or stream. At the limit, it evicts
    /// the connections that have been idle or stalled the longest.
    pub(crate) fn reserve(&self) -> bool {
        if self.load.get() < self.limit + self.evicted.get() {
            return true;
        }
        let now = Instant::now();
        if now < self.next_search.get() {
            return false;
        }
        let clients = self.clients.borrow();
        let evictable = clients.values().filter(|client| client.is_evictable(now));
        let mut oldest: Vec<_> = evictable.collect();
        if oldest.is_empty() {
            self.next_search.set(now + Duration::from_millis(10));
            return false;
        }
        // Evicting a batch keeps the cost of the search constant for each new connection.
        let last = oldest.len() / 64;
        oldest.select_nth_unstable_by_key(last, |client| client.active_at.get());
        for client in &oldest[..=last] {
            client.evicted.set(true);
            client.waker.wake_by_ref();
        }
        self.evicted.update(|evicted| evicted + last + 1);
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
        registry.load.update(|load| load - 1);
        if client.evicted.get() {
            registry.evicted.update(|evicted| evicted - 1);
        }
    }
}
