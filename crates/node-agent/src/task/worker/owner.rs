//! Joins and watches the owner of a [shared network](crate::task::shared_network).

use std::{fs, time::Duration};

use shoal_engine::{
    blueprint::{Blueprint, NetworkMode},
    container::{StepError, make::Joins},
    runtime::Phase,
};
use shoal_types::object::Task;
use tokio::time;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::Worker;
use crate::task::shared_network;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits for the exit of the container that owns the task's network namespace.
pub(super) struct OwnerWatch {
    exited: CancellationToken,
    /// Whether [`Self::changed`] has reported the exit.
    pub(super) has_exited: bool,
    _task: AbortOnDropHandle<()>,
}

impl OwnerWatch {
    /// Resolves once, when the owner has exited. It is cancel-safe.
    pub(super) async fn changed(watch: Option<&mut Self>) {
        let Some(watch) = watch.filter(|watch| !watch.has_exited) else {
            return std::future::pending().await;
        };
        watch.exited.cancelled().await;
        watch.has_exited = true;
    }
}

impl Worker {
    /// Waits for the owner's container, and puts the blueprint into its network namespace.
    pub(super) async fn join_owner(&self, task: &Task, blueprint: &mut Blueprint) -> Joins {
        let Some(service) = task.spec.extensions.options.network_owner() else {
            return Joins::default();
        };
        loop {
            let (set, _) = self.context.newest();
            let owner = shared_network::next_owner(task, &set).map(|owner| owner.id.container());
            if let Some(id) = owner
                && let Ok((joins, hostname)) = self.context.engine.network_of(id).await
            {
                (blueprint.network, blueprint.spec.hostname) = (NetworkMode::Of(id), hostname);
                return joins;
            }

            self.set_start_error(format!(
                "waiting for service {service}, whose network the task shares, to run on this node"
            ));
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts to watch the owner. It is found by its namespace, so a restarted daemon finds it too.
    pub(super) async fn watch_owner(
        &mut self,
        task: &Task,
        phase: Option<&Phase>,
    ) -> Result<(), StepError> {
        let runtime = self.context.engine.runtime().clone();
        let is_shared = task.spec.extensions.options.network_owner().is_some();
        if !is_shared || self.owner.is_some() || runtime.is_fake() {
            return Ok(());
        }
        let Some(own) = phase.and_then(namespace) else {
            return Ok(());
        };

        let (set, _) = self.context.newest();
        let candidates: Vec<_> = shared_network::owners(task, &set)
            .map(|other| other.id.container())
            .collect();
        let mut owner = None;
        for id in candidates {
            let state = runtime
                .state(id.as_str())
                .await
                .map_err(StepError::transient)?;
            if state.and_then(|state| namespace(&state.phase)).as_ref() == Some(&own) {
                owner = Some(id);
            }
        }

        let exited = CancellationToken::new();
        let notify = exited.clone();
        let wait = async move {
            // Waiting fails while the supervisor restarts, and for a container that was removed.
            while let Some(id) = owner
                && runtime.wait(id.as_str()).await.is_err()
                && !matches!(runtime.state(id.as_str()).await, Ok(None))
            {
                time::sleep(POLL_INTERVAL).await;
            }
            notify.cancel();
        };
        self.owner = Some(OwnerWatch {
            exited,
            has_exited: false,
            _task: AbortOnDropHandle::new(tokio::spawn(wait)),
        });
        Ok(())
    }
}

/// Identifies the network namespace of a container that has a process.
fn namespace(phase: &Phase) -> Option<std::path::PathBuf> {
    let pid = match phase {
        Phase::Created { pid } => *pid,
        Phase::Running(started) => started.pid,
        Phase::Exited(_) => return None,
    };
    fs::read_link(format!("/proc/{pid}/ns/net")).ok()
}
