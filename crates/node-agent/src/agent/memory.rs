//! Reports the tasks that have lost a process because the node ran out of memory.
//!
//! The usage report counts such processes, but its frozen layout has no room for the cause.

use std::sync::Arc;

use shoal_types::TaskState;

use super::Inner;

impl Inner {
    pub(super) async fn report_starved_tasks(self: Arc<Self>) {
        loop {
            self.engine.next_samples().await;

            let set = self.assignments.borrow().clone().unwrap_or_default();
            let starved = set.tasks.iter().filter(|task| {
                task.status.state <= TaskState::Running
                    && self.engine.is_starved(task.id.container())
            });
            self.describe(
                |node| &mut node.extensions.starved_tasks,
                starved.map(|task| task.id).collect(),
            );
        }
    }
}
