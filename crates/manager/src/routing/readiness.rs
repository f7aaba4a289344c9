//! The running tasks of a service that are no longer ready.

use shoal_raft_store::State;
use shoal_types::{
    ServiceId, TaskState,
    object::{NodeState, Task},
};

/// The tasks of a service that run, should keep running, and whose node is not down.
#[derive(Debug)]
pub struct RunningTasks<'a> {
    pub ready: Vec<&'a Task>,
    pub unready: Vec<&'a Task>,
}

impl<'a> RunningTasks<'a> {
    pub fn of(state: &'a State, service: ServiceId) -> Self {
        let tasks = state.tasks_of(service).map(|task| &**task);
        let running = tasks.filter(|task| is_running(state, task));
        let (ready, unready) = running.partition(|task| task.status.unready().is_none());
        Self { ready, unready }
    }

    /// Returns the tasks that get requests. If none is ready, they probably share the cause, and
    /// may still answer some requests.
    pub(crate) fn serving(&self) -> &[&'a Task] {
        if self.ready.is_empty() {
            &self.unready
        } else {
            &self.ready
        }
    }

    /// Counts the tasks that are not ready, and quotes the error of one.
    pub fn describe_unready(&self) -> Option<String> {
        let first = self.unready.first()?;
        let (ready, all) = (self.ready.len(), self.ready.len() + self.unready.len());
        let (name, error) = (first.name(), &first.status.err);
        Some(format!(
            "{ready} of {all} running tasks are ready; {name}: {error}"
        ))
    }
}

pub(crate) fn is_running(state: &State, task: &Task) -> bool {
    let is_up = || {
        let node = task.node.and_then(|id| state.node(&id));
        node.is_some_and(|node| node.status.state != NodeState::Down)
    };
    task.status.state == TaskState::Running && task.desired.wants_run() && is_up()
}
