//! Whether a route is in use, so that its owner can stop an idle service.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// The activity of all routes with one ID.
#[derive(Clone, Default)]
pub(crate) struct Activity(Arc<AtomicBool>);

/// Keeps a route active. The weak references count its open requests and tunnels.
pub(crate) type InUse = Weak<AtomicBool>;

impl Activity {
    pub(crate) fn begin(&self) -> InUse {
        if !self.0.load(Relaxed) {
            self.0.store(true, Relaxed);
        }
        Arc::downgrade(&self.0)
    }

    /// Returns whether a request is open or has begun since the previous call.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Relaxed) || Arc::weak_count(&self.0) > 0
    }
}
