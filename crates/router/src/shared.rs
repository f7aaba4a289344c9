//! The state that the handle and all threads share.

use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use shoal_measure::Recorder;
use tokio::sync::{Notify, watch};

use crate::access_log::AccessLog;
use crate::client::window::Budget;
use crate::limits::Limits;
use crate::routing::group::Group;
use crate::routing::rate::Limiter;
use crate::routing::snapshot::Snapshot;
use crate::routing::target::Target;
use crate::table::{Backend, Status, Table};

/// The requests that wait for a backend of one host and path.
#[derive(Default)]
struct Held {
    requests: usize,
    /// The IDs of the routes, if they have no backend.
    wanted: Vec<String>,
}

pub(crate) struct Shared {
    pub(crate) limits: Limits,
    pub(crate) access_log: Option<AccessLog>,
    pub(crate) snapshot: watch::Sender<Arc<Snapshot>>,
    pub(crate) status_changed: Arc<Notify>,
    pub(crate) rates: Limiter,
    pub(crate) windows: Budget,
    /// Each serving thread has its own, so that it never waits for another one.
    pub(crate) recorders: Mutex<Vec<Arc<Mutex<Recorder>>>>,
    /// The backends of the table, and removed backends that had open requests at the last swap.
    targets: Mutex<HashMap<Backend, Arc<Target>>>,
    held: Mutex<HashMap<(String, String), Held>>,
}

impl Shared {
    pub(crate) fn new(limits: Limits, access_log: Option<AccessLog>) -> Self {
        Self {
            limits,
            access_log,
            snapshot: watch::Sender::default(),
            status_changed: Arc::default(),
            rates: Limiter::default(),
            windows: Budget::new(limits.connections),
            recorders: Mutex::default(),
            targets: Mutex::default(),
            held: Mutex::default(),
        }
    }

    pub(crate) fn set_table(&self, table: Table) {
        let mut targets = self.targets.lock();
        let mut old = std::mem::take(&mut *targets);
        let previous = self.snapshot.borrow().clone();
        let snapshot = Snapshot::new(table, &previous, &mut |backend| {
            let target = targets.entry(backend).or_insert_with_key(|backend| {
                let create = || Arc::new(Target::new(backend.clone(), self.status_changed.clone()));
                old.remove(backend).unwrap_or_else(create)
            });
            target.set_removed(false);
            target.clone()
        });
        // The snapshot comes first, so a request that finds its backend removed finds a new table.
        self.snapshot.send_replace(Arc::new(snapshot));
        for (backend, target) in old {
            target.set_removed(true);
            if target.open_requests() > 0 {
                targets.insert(backend, target);
            }
        }
        self.status_changed.notify_one();
    }

    /// Advances the time of every backend's silence, and returns whether one is silent.
    pub(crate) fn end_round(&self) -> bool {
        let mut has_silent = false;
        for target in self.targets.lock().values() {
            target.silence.end_round();
            has_silent |= target.silence.is_silent();
        }
        has_silent
    }

    pub(crate) fn status(&self) -> Status {
        let mut status = Status::default();
        for target in self.targets.lock().values() {
            if target.is_removed() && target.open_requests() > 0 {
                status.busy.push(target.backend.id.clone());
            }
            if !target.is_removed() && target.silence.is_silent() {
                status.silent.push(target.backend.id.clone());
            }
        }
        for held in self.held.lock().values() {
            status.wanted.extend_from_slice(&held.wanted);
        }
        for list in [&mut status.busy, &mut status.wanted, &mut status.silent] {
            list.sort_unstable();
            list.dedup();
        }
        status
    }

    /// Counts a request that waits for a backend. Returns `None` if too many are waiting.
    pub(crate) fn hold(&self, group: &Group) -> Option<Hold<'_>> {
        let key = (group.host.clone(), group.path.clone());
        let empty = group.without_backends();
        let wanted: Vec<_> = empty.map(|member| member.route.id.clone()).collect();
        let mut all = self.held.lock();
        let held = all.entry(key.clone()).or_default();
        if held.requests >= self.limits.held {
            return None;
        }
        held.requests += 1;
        if held.wanted != wanted {
            held.wanted = wanted;
            self.status_changed.notify_one();
        }
        Some(Hold { shared: self, key })
    }
}

/// One request that waits for a backend.
pub(crate) struct Hold<'a> {
    shared: &'a Shared,
    key: (String, String),
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut all = self.shared.held.lock();
        if let Some(held) = all.get_mut(&self.key) {
            held.requests -= 1;
            if held.requests == 0 {
                all.remove(&self.key);
                self.shared.status_changed.notify_one();
            }
        }
    }
}
