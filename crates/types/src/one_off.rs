//! The mark of a job that runs one command for `shoal project run`.

use serde::{Deserialize, Serialize};

use crate::{ServiceId, spec::ServiceSpec};

/// The task starts when a client attaches to it, and stops when that client disconnects.
///
/// Templates expand as in a task of the original service, so they name the same volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneOff {
    /// The service whose settings the job has.
    pub service: ServiceId,
    pub service_name: String,
    /// The value of `{{.Task.Slot}}`.
    pub slot: String,
    /// The initial rows and columns of the terminal.
    pub console_size: Option<[u16; 2]>,
}

impl ServiceSpec {
    /// Returns whether this is the job of a one-off command, which is no part of any deployment.
    pub fn is_one_off(&self) -> bool {
        self.task.extensions.one_off.is_some()
    }
}
