//! Stops all containers when the machine shuts down, each with its own stop signal and grace period.

use std::time::Duration;

use futures_util::future::join_all;
use shoal_runtime::Signal;
use shoal_types::{ContainerId, text::error_chain};
use tokio::time;
use tracing::{info, warn};

use crate::{container::stop_signal, engine::Engine};

/// The stop settings of a container.
#[derive(Debug, Clone)]
pub struct Ending {
    pub id: ContainerId,
    pub signal: Signal,
    pub grace: Duration,
}

impl Engine {
    /// Returns the stop settings of all running standalone containers.
    pub fn endings(&self) -> Vec<Ending> {
        let containers = self.inner.containers();
        let running = containers
            .values()
            .filter(|entry| entry.observed().pid != 0);
        let ending = |desired: std::sync::Arc<crate::standalone::Desired>| {
            let image = self.images().get(&desired.image_id).ok();
            let spec = &desired.blueprint.spec;
            Ending {
                id: desired.blueprint.id,
                signal: stop_signal(&spec.stop_signal, image.as_deref()),
                grace: spec.stop_grace,
            }
        };
        running.map(|entry| ending(entry.desired())).collect()
    }

    /// Stops containers concurrently. Shut down their workers first, because a worker would restart its container.
    pub async fn end(&self, endings: Vec<Ending>) {
        if endings.is_empty() {
            return;
        }
        info!(
            containers = endings.len(),
            "stopping all containers because the machine is shutting down"
        );
        let runtime = self.runtime();
        let ended = endings.into_iter().map(async |ending| {
            let id = ending.id.as_str();
            // Ignore a failure to send the signal, because the container is killed after the grace period anyway.
            let _ = runtime.signal(id, ending.signal).await;
            if time::timeout(ending.grace, runtime.wait(id)).await.is_err()
                && let Err(error) = runtime.kill(id).await
            {
                let error = error_chain(&error);
                warn!(container.id = id, error, "failed to kill the container");
            }
        });
        join_all(ended).await;
    }
}
