//! The state of a backend that outlives tables: open requests and connection failures.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::silence::Silence;
use crate::backend::reuse::Reuse;
use crate::table::Backend;

/// A backend and its counters.
pub(crate) struct Target {
    pub(crate) backend: Backend,
    /// Unique within the process, unlike the address, which a later backend may reuse.
    pub(crate) serial: u64,
    pub(crate) reuse: Reuse,
    pub(crate) silence: Silence,
    open: AtomicUsize,
    removed: AtomicBool,
    failures: AtomicU32,
    /// The end of the backoff, in milliseconds since `created`.
    backoff_end: AtomicU64,
    created: Instant,
    status_changed: Arc<Notify>,
}

impl Target {
    pub(crate) fn new(backend: Backend, status_changed: Arc<Notify>) -> Self {
        static SERIAL: AtomicU64 = AtomicU64::new(0);
        Self {
            backend,
            serial: SERIAL.fetch_add(1, Relaxed),
            reuse: Reuse::default(),
            silence: Silence::default(),
            open: AtomicUsize::new(0),
            removed: AtomicBool::new(false),
            failures: AtomicU32::new(0),
            backoff_end: AtomicU64::new(0),
            created: Instant::now(),
            status_changed,
        }
    }

    pub(crate) fn open_requests(&self) -> usize {
        self.open.load(SeqCst)
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.removed.load(SeqCst)
    }

    pub(crate) fn set_removed(&self, removed: bool) {
        self.removed.store(removed, SeqCst);
    }

    /// Returns the end of the backoff, if the backend is left out at `now`.
    pub(crate) fn backoff(&self, now: Instant) -> Option<Instant> {
        if self.failures.load(Relaxed) == 0 {
            return None;
        }
        let end = self.created + Duration::from_millis(self.backoff_end.load(Relaxed));
        (end > now).then_some(end)
    }

    /// Leaves the backend out for 1 second, doubling up to 10. Concurrent failures count once.
    pub(crate) fn record_failure(&self, now: Instant) {
        if self.backoff(now).is_none() {
            let (first, cap) = (Duration::from_secs(1), Duration::from_secs(10));
            let earlier = self.failures.fetch_add(1, Relaxed);
            let end = now + shoal_backoff::delay(first, cap, earlier) - self.created;
            let end = u64::try_from(end.as_millis()).unwrap_or(0);
            self.backoff_end.store(end, Relaxed);
        }
    }

    pub(crate) fn record_success(&self) {
        if self.failures.load(Relaxed) != 0 {
            self.failures.store(0, Relaxed);
        }
    }
}

/// One open request on a backend.
pub(crate) struct Lease(Arc<Target>);

impl Lease {
    /// Returns `None` if the backend has left the table.
    ///
    /// A request counts itself and then checks the flag. A table swap sets the flag and then reads
    /// the count. So either the request backs off, or the status reports it.
    pub(crate) fn new(target: &Arc<Target>) -> Option<Self> {
        target.open.fetch_add(1, SeqCst);
        let lease = Self(target.clone());
        (!target.is_removed()).then_some(lease)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.0.open.fetch_sub(1, SeqCst) == 1 && self.0.is_removed() {
            self.0.status_changed.notify_one();
        }
    }
}
