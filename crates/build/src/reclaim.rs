//! Frees the space of the build cache for a step that has run out of it.

use crate::{
    builder::{ActiveStep, Build},
    error::BuildError,
    prune::{CacheFilter, prune},
};

impl Build {
    /// Removes the cache that this build has not used, if `error` is a lack of space. Returns whether
    /// the step deserves another attempt. The daemon's own cleanup runs too rarely for a large step.
    pub(crate) async fn reclaim(&self, error: &BuildError, active: &ActiveStep) -> bool {
        if !lacks_space(error) {
            return false;
        }

        let unused = CacheFilter {
            // The times of files are a little behind the clock.
            before: self
                .started_at
                .checked_sub(jiff::SignedDuration::from_millis(20))
                .ok(),
            ..CacheFilter::default()
        };
        let bytes = prune(&self.engine, unused)
            .await
            .map_or(0, |pruned| pruned.bytes);
        if bytes > 0 {
            let megabytes = bytes.div_ceil(1_000_000);
            let text =
                format!("The disk is full. Removed {megabytes} MB of unused build cache; retrying");
            self.warn(active, &text);
        }
        bytes > 0
    }
}

/// The kernel's error and the image store's reserve share these words. A step's error has only text,
/// because it comes from a client, a registry, the runtime or the store.
fn lacks_space(error: &BuildError) -> bool {
    matches!(error, BuildError::Step { problem, .. } if problem.to_lowercase().contains("no space left"))
}
