//! Plans the restores and conversions of volumes.

use shoal_raft_store::Change;
use shoal_types::{TaskState, TaskStatus, object::Task};

use super::Planner;
use crate::{
    draft::Draft,
    volumes::{
        operations,
        protection::{self, Conversion},
    },
};

impl Planner {
    /// Advances the volume's operation, and records its protection.
    pub(super) fn plan_operation(&mut self, draft: &mut Draft, name: &str) {
        if let Some(volume) = draft.state.volume(name).cloned() {
            let tasks = operations::obstructing_tasks(&draft.state, &volume);
            let wanted = tasks.filter(|task| task.desired.wants_run());
            self.services.extend(wanted.map(|task| task.service));

            if let Some(change) = operations::advance(&draft.state, &volume, draft.now) {
                self.push(draft, change);
            }
        }

        let volume = draft.state.volume(name);
        if let Some(change) = volume.and_then(|volume| protection::record(&draft.state, volume)) {
            self.push(draft, change);
        }
    }

    /// Converts the directories that the task needs as images. Returns why it must wait, if so.
    pub(super) fn convert_volumes(&mut self, draft: &mut Draft, task: &Task) -> Result<(), String> {
        let mut result = Ok(());
        for (step, reason) in protection::conversions(&draft.state, task, draft.now) {
            match step {
                Conversion::Start(change) => {
                    self.push(draft, *change);
                }
                Conversion::Wait => {}
                Conversion::RetryAt(at) => self.volumes.wake(Some(at)),
                Conversion::Reject => {
                    let status = TaskStatus {
                        state: TaskState::Rejected,
                        at: draft.now,
                        err: reason.clone(),
                        ..TaskStatus::default()
                    };
                    let (id, reporter) = (task.id, None);
                    self.push(
                        draft,
                        Change::SetTaskStatus {
                            id,
                            reporter,
                            status,
                        },
                    );
                    return Err(reason);
                }
            }
            result = Err(reason);
        }
        result
    }
}
