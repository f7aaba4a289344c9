//! Fetches the cluster images that this node is asked to keep a copy of.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use shoal_backoff::Backoff;
use shoal_engine::image::ProgressSink;
use shoal_types::{image::ImageRole, text::error_chain, wire::Assignments};
use tokio::time::timeout;
use tracing::{info, warn};

use super::Inner;

/// The delay before a failed fetch is retried doubles from the minimum to the maximum.
const MIN_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_mins(5);

impl Inner {
    /// Fetches the missing copies one at a time, which leaves bandwidth for the images of tasks.
    pub(super) async fn fetch_copies(self: Arc<Self>) {
        let mut backoff = Backoff::new(MIN_RETRY, MAX_RETRY);
        loop {
            let mut failed = BTreeSet::new();
            for reference in self.missing_copies() {
                if !self.fetch_copy(&reference).await {
                    failed.insert(reference);
                }
            }
            self.failed_copies.send_replace(failed.clone());
            let changed = self.wait_for_missing(|missing| *missing != failed);
            let delay = shoal_backoff::jitter(backoff.peek(), &mut rand::rng());
            if failed.is_empty() {
                backoff.reset();
                changed.await;
            } else if timeout(delay, changed).await.is_err() {
                backoff.advance();
            }
        }
    }

    /// Returns false if the fetch failed. It is cancelled if the copy is no longer needed.
    async fn fetch_copy(&self, reference: &str) -> bool {
        let fetched = tokio::select! {
            biased;
            fetched = self.context.images.fetch(reference, ProgressSink::default()) => fetched,
            () = self.wait_for_missing(|missing| !missing.contains(reference)) => return true,
        };
        if let Err(error) = &fetched {
            let error = error_chain(error);
            warn!(image = reference, error, "failed to copy a cluster image");
            return false;
        }
        info!(image = reference, "copied a cluster image");
        true
    }

    /// Returns the references of the images that this node should have a copy of, and has no intact copy of.
    fn missing_copies(&self) -> BTreeSet<String> {
        let (set, _) = self.context.newest();
        let store = self.engine.images();
        let is_intact = |name: &str| store.is_intact(name) == Some(true);
        let missing = set.extensions.images.iter().filter(|(reference, role)| {
            **role == ImageRole::Copy && !is_intact(reference.as_str())
        });
        missing.map(|(reference, _)| reference.clone()).collect()
    }

    /// Waits until [`Self::missing_copies`] meets `condition`.
    async fn wait_for_missing(&self, condition: impl Fn(&BTreeSet<String>) -> bool) {
        let mut assignments = self.assignments.subscribe();
        let mut stored = self.engine.images().watch();
        loop {
            let (checked, _) = self.context.newest();
            if condition(&self.missing_copies()) {
                return;
            }

            // Each image costs a lookup, and most sets change none of them.
            let has_other_images = |set: &Option<Arc<Assignments>>| {
                set.as_ref()
                    .is_some_and(|set| set.extensions.images != checked.extensions.images)
            };
            // Cancel-safe. The senders live as long as `self`.
            tokio::select! {
                _ = async { assignments.wait_for(has_other_images).await.is_ok() } => {}
                _ = stored.changed() => {}
            }
        }
    }
}
