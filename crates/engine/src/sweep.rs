//! Removes the containers and anonymous volumes that nothing refers to any more.

use std::collections::BTreeSet;

use shoal_types::{ContainerId, text::error_chain};
use tracing::warn;

use crate::engine::Engine;

impl Engine {
    /// Removes every container and anonymous volume that has no record and is not in `assigned`. Returns `false` if anything
    /// failed.
    pub async fn sweep(&self, assigned: &BTreeSet<ContainerId>) -> bool {
        // The check must run just before each removal, because containers may be created concurrently.
        let is_wanted = {
            let (inner, assigned) = (self.inner.clone(), assigned.clone());
            move |id: &ContainerId| {
                assigned.contains(id)
                    || inner.damaged.contains(id)
                    || inner.creating.lock().contains(id)
                    || inner.containers().get(id).is_some()
                    || inner.plugins.owns(id)
            }
        };
        let tools = &self.inner.tools;
        // Also list leftover layers and logs, because they are all that remains of a container after a reboot.
        let found = async {
            let ids = tools.runtime.list().await?.into_iter().map(|c| c.id);
            let mut ids: Vec<String> = ids.collect();
            ids.extend(tools.runtime.remains().await?);
            Ok::<_, shoal_runtime::OperationError>(ids)
        };
        let ids = match found.await {
            Ok(ids) => ids,
            Err(error) => {
                warn!(error = error_chain(&error), "failed to list containers");
                return false;
            }
        };
        tools.forwarding.keep(&is_wanted);
        let mut clean = true;
        for id in ids {
            if id.parse().is_ok_and(|id| is_wanted(&id)) {
                continue;
            }
            tools.datapath.forget(&id).await;
            if let Err(error) = tools.runtime.delete(&id).await {
                let error = error_chain(&error);
                warn!(container.id = id, error, "failed to remove container");
                clean = false;
            }
        }
        let volumes = tools.volumes.clone();
        let is_forgotten = move |owner: &ContainerId| !is_wanted(owner);
        if let Err(error) = tools.mounted.release_owned(&is_forgotten).await {
            warn!(error = error_chain(&error), "failed to unmount volumes");
            return false;
        }
        let removed = tokio::task::spawn_blocking(move || volumes.remove_owned(is_forgotten)).await;
        for error in removed.unwrap_or_default().1 {
            warn!(error = error_chain(&error), "failed to remove volume");
            clean = false;
        }
        clean
    }
}
