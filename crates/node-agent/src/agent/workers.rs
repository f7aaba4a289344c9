//! Starts a worker for each task, and passes it the task's desired state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use shoal_engine::driver;
use shoal_types::{
    Slot, TaskId, TaskState, TaskStatus,
    object::{Task, TaskSlot},
};
use tokio::{sync::watch, task::JoinSet, time::Instant};
use tracing::{Instrument, info_span};

use super::{Entry, Inner, commands::TaskContainer};
use crate::{
    admission::FEW,
    pass::WorkerView,
    task::{
        requests::Requests,
        worker::{Assignment, LocalStatus, Worker},
    },
};

impl Entry {
    pub(super) fn view(&self) -> WorkerView {
        let desired = match &*self.wanted.borrow() {
            Assignment::Task(task) => Some(task.desired),
            Assignment::Nothing => None,
        };
        let local = self.local.lock();
        WorkerView {
            task: local.task.clone(),
            desired,
            state: local.status.state,
            reachable: local.reachable(),
        }
    }
}

impl Inner {
    /// Sends a worker its task, or `None` to retire it. If the worker has just exited, the next pass starts another.
    pub(super) fn assign(&self, id: &TaskId, task: Option<&Arc<Task>>) {
        if let Some(entry) = self.tasks.lock().get(id) {
            let assignment = task.cloned().map_or(Assignment::Nothing, Assignment::Task);
            entry.wanted.send_replace(assignment);
        }
    }

    pub(super) fn start_worker(
        self: &Arc<Self>,
        task: &Arc<Task>,
        status: &TaskStatus,
        workers: &mut JoinSet<()>,
    ) {
        // Locked before the spawn, so that a worker that exits at once finds its entry to remove.
        let mut tasks = self.tasks.lock();
        let local = LocalStatus {
            task: task.clone(),
            image: None,
            health: None,
            was_healthy: status.state == TaskState::Running || self.saved.is_healthy(&task.id),
            status: status.clone(),
            is_removed: false,
            updated: self.saved.updated_of(&task.id),
            running_since: None,
            is_surplus: !self.engine.is_in_memory() && is_surplus(task, &tasks),
        };
        let local = Arc::new(Mutex::new(local));
        let (sender, receiver) = watch::channel(Assignment::Task(task.clone()));
        let requests = Arc::new(Requests::default());
        let (context, changed) = (self.context.clone(), self.changed.clone());
        let mut worker = Worker::new(context, receiver, local.clone(), changed, requests.clone());
        let span = info_span!("task", task.id = %task.id, service.id = %task.service, service.name = %task.service_name);
        let guard = EntryGuard {
            inner: self.clone(),
            id: task.id,
        };
        workers.spawn(
            async move {
                // Dropped with the future, whether the worker returns, panics or is cancelled.
                let _guard = guard;
                driver::drive(&mut worker).await;
            }
            .instrument(span),
        );
        let entry = Entry {
            wanted: sender,
            since: Instant::now(),
            local: local.clone(),
            _registration: TaskContainer::register(self, task, local, requests),
        };
        tasks.insert(task.id, entry);
    }
}

/// Returns whether the service has [`FEW`] active tasks here in lower slots. A restart or an update
/// keeps the slot, so the same replicas stay protected.
fn is_surplus(task: &Task, workers: &BTreeMap<TaskId, Entry>) -> bool {
    if !matches!(task.slot, TaskSlot::Slot(Slot(number)) if number >= FEW) {
        return false;
    }

    let mut lower = BTreeSet::new();
    workers.values().any(|entry| {
        let local = entry.local.lock();
        let is_sibling = local.task.service == task.service && !local.status.state.is_terminal();
        if is_sibling && local.task.slot < task.slot {
            lower.insert(local.task.slot.clone());
        }
        lower.len() as u64 >= FEW
    })
}

/// Removes a task's entry when its worker ends. If the task is still assigned, the next pass starts another worker.
struct EntryGuard {
    inner: Arc<Inner>,
    id: TaskId,
}

impl Drop for EntryGuard {
    fn drop(&mut self) {
        self.inner.tasks.lock().remove(&self.id);
        self.inner.changed.send_modify(|count| *count += 1);
    }
}
