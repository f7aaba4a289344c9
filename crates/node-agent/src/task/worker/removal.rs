//! Cleans up after a task's container has exited.

use shoal_engine::{
    container::StepError,
    events::EventKind,
    runtime::{ExitStatus, Keep, Phase},
};

use super::Worker;
use crate::task::mounts;

impl Worker {
    pub(super) async fn report_exit(&mut self, exit: &ExitStatus, was_stopped: bool) {
        // Waits for the `kill` event of a signal that a user is sending.
        drop(self.requests.signalling().await);
        self.detach().await;
        self.container.events.exited(exit);
        self.context.measurements.note_exit(&self.task(), exit);
        if was_stopped {
            self.container.events.emit(EventKind::Stopped);
        }
        self.remove_project_files().await;
    }

    pub(super) async fn forget(&mut self, phase: Option<&Phase>) -> Result<(), StepError> {
        if let Some(phase) = phase {
            // Clients may be waiting for the exit code.
            self.local().status.container = Some(self.container_status(phase));
        }
        self.delete().await?;
        self.context.saved.forget_task(&self.id);
        self.context.outbox.forget(&self.id);
        Ok(())
    }

    /// Deletes the container with its anonymous volumes, except those that a user still needs.
    pub(super) async fn delete(&mut self) -> Result<(), StepError> {
        let (id, volumes) = (self.container.id(), self.context.engine.volumes());
        if self.requests.removal().is_some_and(|rm| !rm.volumes) {
            for mounted in &self.container.events.subject.volumes {
                let found = volumes.get(&mounted.name);
                if found.is_ok_and(|volume| volume.owner == Some(id)) {
                    volumes
                        .disown(&mounted.name)
                        .map_err(StepError::transient)?;
                }
            }
        }
        self.detach().await;
        shoal_engine::on_disk(|| self.context.engine.task_logs().keep(&self.id));
        self.container.delete(Keep::default()).await?;
        let kept = mounts::keep_shared_volumes(&self.context.engine, |owner| *owner == id);
        kept.map_err(StepError::transient)?;
        self.container.remove_volumes().await?;
        self.return_project_files().await;
        self.carry_project_writes().await;
        self.mark_removed();
        Ok(())
    }

    /// Publishes that the container is gone, if the task has ended.
    pub(super) fn mark_removed(&self) {
        if self.state().is_terminal() && !self.local().is_removed {
            self.update_local(|local| local.is_removed = true);
        }
    }
}
