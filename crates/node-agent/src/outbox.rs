//! The task statuses that no manager has accepted yet.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use shoal_types::{TaskId, TaskState, TaskStatus};
use tokio::sync::Notify;

/// Holds the newest status of each task until a manager accepts it.
#[derive(Debug, Default)]
pub struct Outbox {
    waiting: Mutex<BTreeMap<TaskId, Pending>>,
    pub(crate) changed: Notify,
}

#[derive(Debug)]
struct Pending {
    status: TaskStatus,
    sent: bool,
}

impl Outbox {
    pub fn put(&self, task: TaskId, status: TaskStatus) {
        let sent = false;
        self.waiting.lock().insert(task, Pending { status, sent });
        self.changed.notify_one();
    }

    /// Returns whether no manager has accepted the task's newest status yet.
    pub(crate) fn has(&self, task: &TaskId) -> bool {
        self.waiting.lock().contains_key(task)
    }

    /// Drops the status of a task that was removed.
    pub fn forget(&self, task: &TaskId) {
        self.waiting.lock().remove(task);
    }

    /// Returns the statuses that this session has not sent, and marks them as sent.
    pub fn take_unsent(&self) -> Vec<(TaskId, TaskStatus)> {
        self.waiting
            .lock()
            .iter_mut()
            .filter(|(_, pending)| !pending.sent)
            .map(|(task, pending)| {
                pending.sent = true;
                (*task, pending.status.clone())
            })
            .collect()
    }

    /// Drops the committed statuses, unless a newer one is queued for the same task.
    pub fn accepted(&self, tasks: &[(TaskId, TaskState)]) {
        let mut waiting = self.waiting.lock();
        for (task, state) in tasks {
            let is_this = |pending: &Pending| pending.sent && pending.status.state == *state;
            if waiting.get(task).is_some_and(is_this) {
                waiting.remove(task);
            }
        }
    }

    /// Marks all statuses as unsent, because they may not have arrived.
    pub fn session_lost(&self) {
        for pending in self.waiting.lock().values_mut() {
            pending.sent = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: TaskState) -> TaskStatus {
        TaskStatus {
            state,
            ..TaskStatus::default()
        }
    }

    #[test]
    fn an_acknowledgement_of_an_earlier_state_leaves_the_newer_one_waiting() {
        let outbox = Outbox::default();
        let task = TaskId::from_random([2; 17]);
        outbox.put(task, status(TaskState::Running));
        outbox.take_unsent();
        outbox.put(task, status(TaskState::Failed));
        outbox.take_unsent();
        outbox.accepted(&[(task, TaskState::Running)]);
        outbox.session_lost();
        assert_eq!(outbox.take_unsent(), [(task, status(TaskState::Failed))]);
        outbox.accepted(&[(task, TaskState::Failed)]);
        outbox.session_lost();
        assert_eq!(outbox.take_unsent(), []);
    }

    #[test]
    fn an_accepted_status_is_kept_when_a_newer_one_came_up() {
        let outbox = Outbox::default();
        let task = TaskId::from_random([2; 17]);
        outbox.put(task, status(TaskState::Starting));
        outbox.take_unsent();
        outbox.put(task, status(TaskState::Running));
        outbox.accepted(&[(task, TaskState::Starting)]);
        assert_eq!(outbox.take_unsent(), [(task, status(TaskState::Running))]);
    }
}
