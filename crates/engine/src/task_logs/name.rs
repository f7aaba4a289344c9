//! The file name of a kept log. It holds all that is known about the task, so one `link` keeps a
//! log, and no crash can separate the two.

use shoal_image::Digest;
use shoal_types::{
    ServiceId, TaskId, TaskState, Timestamp,
    object::{Task, TaskSlot},
    spec::{MAX_STACK_NAME, stack_of},
};
use strum::{Display, EnumString};

/// How a task ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString)]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Outcome {
    Stopped,
    Complete,
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogName {
    /// See [`stack_key`].
    pub(super) stack: String,
    pub(super) service: String,
    pub(super) service_id: ServiceId,
    pub(super) replica: u64,
    pub(super) task: TaskId,
    pub(super) spec_version: u64,
    pub(super) created_at: Timestamp,
    pub(super) outcome: Outcome,
}

/// Identifies a stack in a file name. A stack's name is a label, which may hold any text.
pub(super) fn stack_key(stack: &str) -> String {
    Digest::of(stack.as_bytes()).hex()[..32].to_owned()
}

impl LogName {
    pub(super) fn of(task: &Task) -> Self {
        // A file name has at most 255 bytes, so a long service name loses its stack's prefix.
        let (stack, full) = (stack_of(&task.service_labels), task.service_name.as_str());
        let short = stack.and_then(|stack| full.strip_prefix(stack)?.strip_prefix('_'));
        let service = short
            .filter(|_| full.len() > MAX_STACK_NAME)
            .unwrap_or(full);

        Self {
            stack: stack.map_or_else(|| "none".to_owned(), stack_key),
            service: service.replace(['/', ','], "-"),
            service_id: task.service,
            replica: match task.slot {
                TaskSlot::Slot(slot) => slot.0,
                TaskSlot::Node(_) => 0,
            },
            task: task.id,
            spec_version: task.spec_version.0,
            created_at: task.meta.created_at,
            outcome: match task.status.state {
                TaskState::Complete => Outcome::Complete,
                TaskState::Failed => Outcome::Failed,
                _ => Outcome::Stopped,
            },
        }
    }

    /// Returns the name of the newest file. Older files append `.1`, `.2` and so on.
    pub(super) fn file_name(&self) -> String {
        let outcome = self.outcome;
        format!(
            "{},{},{},{},{},{},{},{outcome}.log",
            self.service,
            self.replica,
            self.created_at.0,
            self.task,
            self.service_id,
            self.spec_version,
            self.stack,
        )
    }

    pub(super) fn parse(file_name: &str) -> Option<Self> {
        let mut fields = file_name.strip_suffix(".log")?.split(',');
        Some(Self {
            service: fields.next()?.to_owned(),
            replica: fields.next()?.parse().ok()?,
            created_at: Timestamp(fields.next()?.parse().ok()?),
            task: fields.next()?.parse().ok()?,
            service_id: fields.next()?.parse().ok()?,
            spec_version: fields.next()?.parse().ok()?,
            stack: fields.next()?.to_owned(),
            outcome: fields.next()?.parse().ok()?,
        })
    }
}
