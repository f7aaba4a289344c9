//! The state of one thread and of one connection. Requests use it without locks.

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_measure::Recorder;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::encoder::Encoders;
use crate::backend::connection::Connection;
use crate::backend::http2;
use crate::backend::pool::Pool;
use crate::client::registry::{Client, Registry};
use crate::limits::Limits;
use crate::routing::activity::InUse;
use crate::routing::snapshot::Snapshot;
use crate::shared::Shared;

pub(super) struct Local {
    pub(super) shared: Arc<Shared>,
    pub(super) tls: TlsAcceptor,
    pub(super) clients: Registry,
    pub(super) http1: Rc<Pool>,
    pub(super) http2: http2::Pool,
    pub(super) encoders: Rc<Encoders>,
    pub(super) recorder: Arc<Mutex<Recorder>>,
    pub(super) shutting_down: Cell<bool>,
    updates: RefCell<watch::Receiver<Arc<Snapshot>>>,
    snapshot: RefCell<Arc<Snapshot>>,
}

impl Local {
    pub(super) fn new(shared: Arc<Shared>, tls: TlsAcceptor, connections: usize) -> Self {
        let mut updates = shared.snapshot.subscribe();
        let snapshot = updates.borrow_and_update().clone();
        let recorder = Arc::default();
        shared.recorders.lock().push(Arc::clone(&recorder));
        Self {
            shared,
            recorder,
            tls,
            clients: Registry::new(connections),
            http1: Rc::new(Pool::new(connections.div_ceil(4))),
            http2: http2::Pool::default(),
            encoders: Rc::new(Encoders::new(connections)),
            shutting_down: Cell::new(false),
            updates: RefCell::new(updates),
            snapshot: RefCell::new(snapshot),
        }
    }

    /// Returns the current table. The result must be dropped before the next call.
    pub(super) fn snapshot(&self) -> Ref<'_, Snapshot> {
        let mut updates = self.updates.borrow_mut();
        if updates.has_changed().unwrap_or(false) {
            self.snapshot.replace(updates.borrow_and_update().clone());
        }
        Ref::map(self.snapshot.borrow(), |snapshot| &**snapshot)
    }

    /// Returns the limits, with the timeouts of the table that this thread used last.
    pub(super) fn limits(&self) -> Limits {
        let snapshot = self.snapshot.borrow();
        let (set, defaults) = (&snapshot.listener, self.shared.limits);
        Limits {
            idle: set.idle.unwrap_or(defaults.idle),
            head: set.head.unwrap_or(defaults.head),
            stall: set.stall.unwrap_or(defaults.stall),
            hold: set.hold.unwrap_or(defaults.hold),
            ..defaults
        }
    }

    /// Waits for a table that is newer than `generation`.
    pub(super) async fn table_after(&self, generation: u64) {
        let mut updates = self.shared.snapshot.subscribe();
        let _ = updates
            .wait_for(|table| table.generation > generation)
            .await;
    }
}

/// An established client connection.
pub(super) struct Session {
    pub(super) local: Rc<Local>,
    pub(super) client: Rc<Client>,
    /// The client's address, formatted once for all its requests.
    pub(super) peer: String,
    pub(super) tls: bool,
    /// The backend connection after a 101 response.
    pub(super) tunnel: Cell<Option<(Box<Connection>, InUse)>>,
}

impl Session {
    /// Returns how long the client may stop reading a response.
    pub(super) fn pause(&self) -> Duration {
        self.local.limits().stall.max(self.client.pause.get())
    }
}
