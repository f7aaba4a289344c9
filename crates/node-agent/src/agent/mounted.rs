//! Volumes that are mounted for tasks, and let go after the last.

use std::sync::Arc;

use shoal_engine::error_chain;
use tracing::warn;

use super::Inner;

impl Inner {
    /// Learns which volumes are mounted; whether that could be done.
    pub(super) async fn look_at_mounts(&self) -> bool {
        let looked = self.engine.mounted_volumes().look().await;
        if let Err(error) = &looked {
            warn!(
                error = error_chain(error),
                "not known which volumes are mounted"
            );
        }
        looked.is_ok()
    }

    /// Unmounts volumes that no task uses any more, beside the pass: no server that does not answer may hold it up.
    pub(super) fn release_volumes(self: &Arc<Self>) {
        let mounted = self.engine.mounted_volumes();
        for name in mounted.names() {
            if mounted.is_changing(&name) || self.uses_volume(&name) {
                continue;
            }
            let inner = self.clone();
            tokio::spawn(async move {
                let is_used = || inner.uses_volume(&name);
                if let Err(error) = inner.engine.mounted_volumes().release(&name, is_used).await {
                    let error = error_chain(&error);
                    warn!(volume.name = name, error, "volume not unmounted");
                }
            });
        }
    }

    /// Whether a container uses a volume that has not ended. An agent that goes down has forgotten its tasks, not ended them.
    pub(super) fn uses_volume(&self, name: &str) -> bool {
        self.engine.runs_with_volume(name) || self.stopping.is_cancelled()
    }
}
