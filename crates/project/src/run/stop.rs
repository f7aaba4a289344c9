//! The request to cancel a deployment. It comes from Ctrl-C, a time limit, or the leader.

use std::{future::pending, time::Duration};

use tokio::{
    sync::{Mutex, MutexGuard, SetOnce},
    time::timeout,
};

use crate::text::human;

#[derive(Default)]
pub(crate) struct Stop {
    /// Completes the sentence "The deployment".
    reason: SetOnce<String>,
    writes: Mutex<()>,
}

impl Stop {
    /// Only the first request counts.
    pub(crate) fn request(&self, reason: String) {
        let _ = self.reason.set(reason);
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.reason.get().map(String::as_str)
    }

    pub(crate) async fn requested(&self) -> &str {
        self.reason.wait().await
    }

    /// Delays [`Self::due`] while the guard lives. A dropped request may still take effect, even
    /// after the undo has looked for it.
    pub(crate) async fn writing(&self) -> MutexGuard<'_, ()> {
        self.writes.lock().await
    }

    /// Returns the reason, once the rollout must end and may be dropped.
    pub(crate) async fn due(&self) -> &str {
        let reason = self.requested().await;
        drop(self.writing().await);
        reason
    }

    /// Requests the stop after `limit`, and never returns. `place` names the step, or is empty.
    pub(crate) async fn after<T>(&self, limit: Option<Duration>, place: &str) -> T {
        if let Some(limit) = limit {
            let _ = timeout(limit, pending::<()>()).await;
            let time = human::duration(limit.as_secs().cast_signed()).to_lowercase();
            self.request(format!("timed out after {time}{place}"));
        }
        pending().await
    }
}
