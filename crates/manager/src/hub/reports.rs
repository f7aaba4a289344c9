//! The agents' reports that are not committed yet.

use std::{collections::BTreeMap, mem, sync::Arc};

use parking_lot::Mutex;
use shoal_types::{NodeId, TaskId, TaskStatus, object::NodeDescription};
use tokio::sync::Notify;

use super::session::Session;

/// The newest uncommitted status of each task and description of each node.
#[derive(Default)]
pub(crate) struct Reports {
    statuses: Mutex<BTreeMap<TaskId, Report>>,
    descriptions: Mutex<BTreeMap<NodeId, NodeDescription>>,
    /// Notified when a report is added.
    pub(crate) added: Notify,
}

/// A task's status, and the session that awaits its acknowledgement.
pub(crate) struct Report {
    pub(crate) session: Arc<Session>,
    pub(crate) status: TaskStatus,
}

impl Reports {
    pub(crate) fn add_statuses(&self, session: &Arc<Session>, new: Vec<(TaskId, TaskStatus)>) {
        let mut statuses = self.statuses.lock();
        // Check this while holding the lock, so that no report is added after this manager's leadership has ended.
        if session.ended.is_cancelled() {
            return;
        }
        for (task, status) in new {
            let session = session.clone();
            statuses.insert(task, Report { session, status });
        }
        drop(statuses);
        self.added.notify_one();
    }

    pub(crate) fn add_description(&self, node: NodeId, description: NodeDescription) {
        self.descriptions.lock().insert(node, description);
        self.added.notify_one();
    }

    /// Takes up to `limit` statuses.
    pub(crate) fn take_statuses(&self, limit: usize) -> BTreeMap<TaskId, Report> {
        let mut statuses = self.statuses.lock();
        let first_left = statuses.keys().nth(limit).copied();
        let left = first_left.map(|task| statuses.split_off(&task));
        mem::replace(&mut statuses, left.unwrap_or_default())
    }

    pub(crate) fn take_descriptions(&self) -> BTreeMap<NodeId, NodeDescription> {
        mem::take(&mut self.descriptions.lock())
    }

    /// Puts back statuses that could not be committed, unless newer ones have arrived.
    pub(crate) fn requeue_statuses(&self, reports: BTreeMap<TaskId, Report>) {
        let mut statuses = self.statuses.lock();
        for (task, report) in reports {
            if !report.session.ended.is_cancelled() {
                statuses.entry(task).or_insert(report);
            }
        }
    }

    /// Puts back descriptions that could not be committed, unless newer ones have arrived.
    pub(crate) fn requeue_descriptions(&self, taken: BTreeMap<NodeId, NodeDescription>) {
        let mut descriptions = self.descriptions.lock();
        for (node, description) in taken {
            descriptions.entry(node).or_insert(description);
        }
    }

    pub(super) fn clear(&self) {
        self.statuses.lock().clear();
        self.descriptions.lock().clear();
    }
}
