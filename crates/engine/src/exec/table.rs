//! The exec instances of all containers.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use shoal_runtime::{ExecStart, RunningExec};
use shoal_types::ContainerId;

use crate::events::Subject;

/// The state of an exec instance.
#[derive(Debug, Clone)]
pub struct ExecState {
    pub id: String,
    pub container: ContainerId,
    pub start: ExecStart,
    /// The key sequence that detaches a client. Empty selects the default.
    pub detach_keys: String,
    pub pid: u32,
    pub is_running: bool,
    /// Set once the process has exited.
    pub code: Option<i32>,
}

pub(super) struct Exec {
    pub(super) state: ExecState,
    pub(super) subject: Arc<Subject>,
    pub(super) running: Option<Arc<RunningExec>>,
    /// Whether a client has read the exit code.
    pub(super) is_reported: bool,
    /// Whether the container has been removed. The exec instance is then kept only so that its client can read the exit code.
    pub(super) is_orphan: bool,
}

#[derive(Default)]
pub(crate) struct Execs(Mutex<BTreeMap<String, Exec>>);

impl Execs {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Exec>> {
        self.0.lock()
    }

    /// Drops the finished execs of a container that a user is about to remove.
    pub(crate) fn forget_ended(&self, container: ContainerId) {
        self.lock()
            .retain(|_, Exec { state, .. }| state.container != container || state.code.is_none());
    }

    /// Drops the execs of a removed container, except those whose clients still need the exit code.
    pub(crate) fn forget(&self, container: ContainerId) {
        self.lock().retain(|_, exec| {
            if exec.state.container != container {
                return true;
            }
            exec.is_orphan = true;
            exec.state.is_running || exec.state.code.is_some() && !exec.is_reported
        });
    }
}
