//! The cluster's time on the leader, which its loops share.

use parking_lot::Mutex;
use shoal_raft_store::Store;
use shoal_transport::clock;
use shoal_types::Timestamp;
use tokio::sync::watch;

use crate::{clock::Clock, pace::Pace};

#[derive(Default)]
pub(crate) struct ClusterTime {
    pace: Mutex<Option<Pace>>,
    /// Held while a plan is computed and committed. A plan from before a reset of the clock would
    /// undo that reset.
    pub(crate) planning: tokio::sync::Mutex<()>,
    /// Changes with each reset. Its receivers must discard the times that they have in memory.
    pub(crate) resets: watch::Sender<()>,
}

impl ClusterTime {
    pub(crate) fn now(&self, steady: Clock, store: &Store) -> Timestamp {
        let mut pace = self.pace.lock();
        let at_least = clock::now().max(store.state().clock());
        let steady = steady.steady();
        let pace = pace.get_or_insert_with(|| Pace::new(at_least, steady));
        pace.advance(steady, at_least)
    }

    /// Returns whether a clock was set forward since the last call.
    pub(crate) fn take_jump(&self) -> bool {
        self.pace.lock().as_mut().is_some_and(Pace::take_jump)
    }

    /// Starts again from the wall clock and the state.
    pub(crate) fn restart(&self) {
        *self.pace.lock() = None;
    }
}
