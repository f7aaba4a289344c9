//! Stopping and deleting a task's container.

use shoal_engine::{
    container::{StepError, stop_signal},
    events::EventKind,
    runtime::{Keep, OperationError},
};

use super::Worker;
use crate::task::mounts;

impl Worker {
    pub(super) async fn stop(&mut self, paused: bool) -> Result<(), StepError> {
        let image = self.known_image();
        let (signal, grace) = {
            let shown = self.shown();
            let spec = &shown.task.spec.container;
            let signal = stop_signal(&spec.stop_signal, image.as_deref());
            (signal, spec.stop_grace)
        };
        if paused {
            // Frozen processes cannot handle the stop signal.
            let id = self.container.id();
            match self.tools.engine.runtime.unpause(id.as_str()).await {
                Ok(()) | Err(OperationError::State(_)) => {}
                Err(error) => return Err(StepError::transient(error)),
            }
        }
        let exit = self.container.stop(signal, Some(grace)).await?;
        drop(self.requests.signalling().await);
        self.detach().await;
        self.container.tell_end(&exit);
        self.container.emit(EventKind::Stopped);
        Ok(())
    }

    /// Deletes the container with its anonymous volumes, except those that a user still needs.
    pub(super) async fn delete(&mut self) -> Result<(), StepError> {
        let (id, volumes) = (self.container.id(), &self.tools.engine.volumes);
        if self.requests.removal().is_some_and(|rm| !rm.volumes) {
            for mounted in &self.container.subject.volumes {
                let found = volumes.get(&mounted.name);
                if found.is_ok_and(|volume| volume.owner == Some(id)) {
                    volumes
                        .disown(&mounted.name)
                        .map_err(StepError::transient)?;
                }
            }
        }
        self.detach().await;
        self.container.delete(Keep::default()).await?;
        let kept = mounts::keep_borrowed(&self.tools.containers, |owner| *owner == id);
        kept.map_err(StepError::transient)?;
        self.container.remove_volumes().await?;
        if self.status().state.is_terminal() {
            self.mark_removed();
        }
        Ok(())
    }

    pub(super) fn mark_removed(&self) {
        if !self.shown().is_removed {
            self.show(|shown| shown.is_removed = true);
        }
    }
}
