//! Reports a task's status to the manager.

use shoal_engine::{clock, container::StepError, runtime::Phase};
use shoal_types::{ContainerStatus, TaskState, TaskStatus, text::error_chain};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::Worker;
use crate::task::{machine::Transition, readiness::Readiness};

impl Worker {
    /// Advances the task's state. `phase` is the current phase of its container.
    pub(super) async fn enter(&mut self, mut transition: Transition, phase: Option<&Phase>) {
        match self.readiness() {
            Readiness::TimedOut(error) if transition.unhealthy => transition.err = error,
            _ if transition.unhealthy => transition.err += &self.local().check_output(),
            // The task's history shows why it was replaced.
            Readiness::Lapsed(..) if transition.state == TaskState::Shutdown => {
                transition.err.clone_from(&self.local().status.err);
            }
            _ => {}
        }
        self.probe = None;
        let has_ended = transition.state.is_terminal();
        if has_ended {
            if let Some(first_start) = self.first_start.take() {
                first_start.end(transition.state == TaskState::Complete);
            }
            self.detach().await;
        }
        self.report(transition, phase);
        let is_scheduled = self.local().task.extensions.run != 0;
        if has_ended && is_scheduled {
            self.flush_end().await;
        }
        if has_ended {
            self.return_project_files().await;
            self.carry_project_writes().await;
        }
    }

    /// Keeps the task from running again if an outdated assignment set names it after a power failure.
    async fn flush_end(&self) {
        let (saved, id) = (self.context.saved.clone(), self.id);
        if let Ok(Err(error)) = spawn_blocking(move || saved.flush_end(&id)).await {
            let error = error_chain(&error);
            warn!(error, "failed to flush the final status of the task");
        }
    }

    /// Like [`Self::enter`], after an action that changed the container.
    pub(super) async fn enter_now(
        &mut self,
        state: TaskState,
        message: &'static str,
        err: String,
    ) -> Result<(), StepError> {
        let (phase, _) = self.container.inspect().await?;
        let transition = Transition::new(state, message, err);
        self.enter(transition, phase.as_ref()).await;
        Ok(())
    }

    /// Ends a task that cannot run on this node. The manager decides whether to replace it.
    pub(super) fn give_up(&self, error: String) {
        let state = match self.state() {
            state if state.is_terminal() => return,
            state if state >= TaskState::Starting => TaskState::Failed,
            _ => TaskState::Rejected,
        };
        self.report(Transition::new(state, "preparing", error), None);
    }

    /// Reports why the task is not running yet. An empty string clears the error.
    pub(super) fn set_start_error(&self, error: String) {
        if self.state() < TaskState::Running {
            self.set_error(error);
        }
    }

    /// Reports how far the preparation of the task has got.
    pub(super) fn set_progress(&self, message: String) {
        let mut status = self.local().status.clone();
        if status.state == TaskState::Preparing && status.message != message {
            status.message = message.into();
            self.set_status(status);
        }
    }

    pub(super) fn set_error(&self, error: String) {
        let mut status = self.local().status.clone();
        if !status.state.is_terminal() && status.err != error {
            status.err = error;
            self.set_status(status);
        }
    }

    pub(super) fn container_status(&self, phase: &Phase) -> ContainerStatus {
        let (pid, exit_code) = match phase {
            Phase::Created { pid } => (*pid, 0),
            Phase::Running(started) => (started.pid, 0),
            Phase::Exited(exit) => (0, exit.code),
        };
        let id = self.container.id();
        ContainerStatus { id, pid, exit_code }
    }

    fn report(&self, transition: Transition, phase: Option<&Phase>) {
        let (from, state, err) = (self.state(), transition.state, transition.err);
        if matches!(state, TaskState::Failed | TaskState::Rejected) {
            warn!(state.from = %from, state.to = %state, err, "task failed");
        } else {
            info!(state.from = %from, state.to = %state, err, "task state changed");
        }
        let mut status = TaskStatus {
            state,
            at: clock::now(),
            message: transition.message.into(),
            err,
            container: phase.map(|phase| self.container_status(phase)),
            ports: Vec::new(),
        };
        if !state.is_terminal() {
            status.ports.clone_from(&self.local().status.ports);
        } else if let Err(error) = self.context.saved.store_end(&self.id, &status) {
            // The final status is saved before it is reported, so that a restarted agent does not run a task that was already
            // replaced.
            let error = error_chain(&error);
            warn!(error, "failed to save that the task has ended");
        }
        self.set_status(status);
    }

    pub(super) fn set_status(&self, status: TaskStatus) {
        self.update_local(|local| local.status = status.clone());
        self.context
            .outbox
            .put(self.id, self.restarts.reported(status));
    }
}
