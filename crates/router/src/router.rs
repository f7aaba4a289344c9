//! The handle that starts and controls the serving threads.

use std::io::{self, Write};
use std::net::TcpListener;
use std::sync::Arc;

use shoal_measure::Sum as _;
use shoal_measure::requests::Services;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, LocalSet};

use crate::access_log::AccessLog;
use crate::client::tls;
use crate::limits::Limits;
use crate::serve::accept::{Inbox, Listener};
use crate::serve::thread;
use crate::shared::Shared;
use crate::table::{Status, Table};
use crate::traffic::{Counts, RouteKey};
use crate::watchdog;

/// The settings that do not change while a router runs.
pub struct Config {
    /// The listeners for plain HTTP.
    pub http: Vec<TcpListener>,
    /// The listeners for HTTPS.
    pub https: Vec<TcpListener>,
    /// The number of serving threads.
    pub threads: usize,
    pub limits: Limits,
    /// Receives one write for each line of the access log, while the table enables the log.
    pub access_log: Option<Box<dyn Write + Send>>,
}

/// A running reverse proxy. Dropping it closes all its connections.
pub struct Router {
    shared: Arc<Shared>,
    listeners: Vec<AbortHandle>,
    /// Each thread holds a receiver until it ends, and ends when this sender is dropped.
    running: watch::Sender<()>,
}

impl Router {
    /// Starts serving `table`. Each thread has its own runtime, so the caller needs none.
    pub fn start(config: Config, table: Table) -> io::Result<Self> {
        let access_log = config.access_log.map(AccessLog::start).transpose()?;
        let mut router = Self {
            shared: Arc::new(Shared::new(config.limits, access_log)),
            listeners: Vec::new(),
            running: watch::Sender::new(()),
        };
        router.set_table(table);
        let tls = tls::acceptor(router.shared.snapshot.subscribe()).map_err(io::Error::other)?;
        let threads = config.threads.max(1);
        let connections = config.limits.connections.div_ceil(threads);
        let (mut inboxes, mut runtimes) = (Vec::new(), Vec::new());
        for _ in 0..threads {
            let (sender, inbox) = mpsc::unbounded_channel();
            let (shared, tls) = (router.shared.clone(), tls.clone());
            let mut running = router.running.subscribe();
            let (started, handle) = std::sync::mpsc::channel();
            std::thread::Builder::new()
                .name("router".into())
                .spawn(move || {
                    // A runtime must not be dropped in the caller's async context, so it is built here.
                    let runtime = match tokio::runtime::Builder::new_current_thread()
                        .enable_all()
                        .build()
                    {
                        Ok(runtime) => runtime,
                        Err(error) => return drop(started.send(Err(error))),
                    };
                    let _ = started.send(Ok(runtime.handle().clone()));
                    let tasks = LocalSet::new();
                    let serving = tasks.spawn_local(thread::run(shared, tls, connections, inbox));
                    let dropped = tasks.spawn_local(async move { drop(running.changed().await) });
                    tasks.block_on(&runtime, futures_util::future::select(serving, dropped));
                    let _context = runtime.enter();
                    drop(tasks);
                })?;
            runtimes.push(handle.recv().map_err(io::Error::other)??);
            inboxes.push(Inbox {
                sender,
                connections: Arc::default(),
            });
        }
        runtimes[0].spawn(watchdog::run(router.shared.clone()));

        // One thread accepts, so that a new connection does not wake all of them.
        let _context = runtimes[0].enter();
        for (sockets, tls) in [(config.http, false), (config.https, true)] {
            for socket in sockets {
                let task = runtimes[0].spawn(Listener::new(socket, tls)?.run(inboxes.clone()));
                router.listeners.push(task.abort_handle());
            }
        }
        Ok(router)
    }

    /// Replaces the table. After this call, no new request goes to a removed backend, and
    /// [`status`](Self::status) lists each removed backend that still has a request.
    pub fn set_table(&self, table: Table) {
        self.shared.set_table(table);
    }

    pub fn status(&self) -> Status {
        self.shared.status()
    }

    /// Returns the sorted IDs of the routes that have had a request or kept one open,
    /// including a WebSocket, since the previous call.
    pub fn take_active(&self) -> Vec<String> {
        let snapshot = self.shared.snapshot.borrow().clone();
        let active = snapshot
            .activity
            .iter()
            .filter(|(_, activity)| activity.take());
        let mut ids: Vec<_> = active.map(|(id, _)| id.clone()).collect();
        ids.sort_unstable();
        ids
    }

    /// Returns the counters of the routes that have had a request, sorted by route.
    pub fn traffic(&self) -> Vec<(RouteKey, Counts)> {
        let snapshot = self.shared.snapshot.borrow().clone();
        let mut routes = Vec::new();
        for (key, counters) in &snapshot.counters {
            let counts = counters.read();
            if counts != Counts::default() {
                routes.push((key.clone(), counts));
            }
        }
        routes.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        routes
    }

    /// Returns the requests for backends that have ended since the previous call, by route ID.
    pub fn take_requests(&self) -> Services {
        let snapshot = self.shared.snapshot.borrow().clone();
        let mut requests = Services::new();
        for recorder in &*self.shared.recorders.lock() {
            let taken = recorder
                .lock()
                .take(|id| snapshot.activity.contains_key(id));
            requests.absorb(taken);
        }
        requests
    }

    /// Waits until the status may have changed since the previous call. Only one task may wait.
    pub async fn changed(&self) {
        self.shared.status_changed.notified().await;
    }

    /// Closes the listeners and asks clients to reconnect. Open requests and tunnels continue.
    pub fn shutdown(&self) {
        self.listeners.iter().for_each(AbortHandle::abort);
    }

    /// Waits until the last connection has ended after a [`shutdown`](Self::shutdown).
    pub async fn stopped(&self) {
        self.running.closed().await;
    }
}
