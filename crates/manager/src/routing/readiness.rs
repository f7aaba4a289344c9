//! The running tasks of a service that are no longer ready.

use shoal_raft_store::State;
use shoal_types::{
    ServiceId, TaskId, TaskState,
    object::{Node, NodeState, Task},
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

    /// Returns the tasks that get requests, sorted by ID.
    pub(crate) fn into_serving(mut self) -> Vec<&'a Task> {
        if keeps_unready(self.ready.len(), self.unready.len()) {
            self.ready.append(&mut self.unready);
            self.ready.sort_unstable_by_key(|task| task.id);
        }
        self.ready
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

/// Returns whether the tasks that are not ready keep their traffic. If most fail, they probably
/// share the cause and may still answer some requests, while the rest would be overloaded.
pub(crate) fn keeps_unready(ready: usize, unready: usize) -> bool {
    ready * 4 < ready + unready
}

/// Returns each task that does not answer a router, with that router's node.
pub(crate) fn silent_tasks(state: &State) -> impl Iterator<Item = (TaskId, &Node)> {
    let connected = state
        .nodes()
        .filter(|node| node.status.state == NodeState::Ready);
    connected.flat_map(|node| {
        let tasks = node.description.extensions.silent_tasks.iter();
        tasks.map(move |task| (*task, &**node))
    })
}

pub(crate) fn is_running(state: &State, task: &Task) -> bool {
    let is_up = || {
        let node = task.node.and_then(|id| state.node(&id));
        node.is_some_and(|node| node.status.state != NodeState::Down)
    };
    task.status.state == TaskState::Running && task.desired.wants_run() && is_up()
}
