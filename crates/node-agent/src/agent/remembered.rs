//! What a restarted agent, and a rebooted machine, know of the tasks.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
};

use shoal_engine::error_chain;
use shoal_types::{ContainerId, TaskId, wire::Assignments};
use tokio::sync::watch;
use tracing::{error, info, warn};

use super::Inner;
use crate::{
    restart,
    task::{container_id, mounts},
};

impl Inner {
    /// Waits after a reboot until it is known what the node is to run. Gives what it runs without having
    /// heard of a manager, if it comes to that.
    pub(super) async fn after_reboot(
        &self,
        loaded: Option<&Arc<Assignments>>,
        assignments: &mut watch::Receiver<Option<Arc<Assignments>>>,
    ) -> Option<Arc<Assignments>> {
        let Some(loaded) = loaded.filter(|_| !self.saved.is_of_this_boot()) else {
            // Nothing older is on the disk.
            self.note_boot();
            return None;
        };
        info!(
            "the machine was rebooted: its tasks wait until a manager has said which are still its own"
        );
        let stands_aside = || self.stands_aside.load(Ordering::Relaxed);
        if restart::is_answered(assignments, loaded, stands_aside).await {
            return None;
        }
        warn!("no manager has answered since the reboot: the node starts again what it ran");
        Some(Arc::new(restart::alone(loaded)))
    }

    /// Tells whether a restart would know of these; if not, the next pass tries again.
    pub(super) fn save(&self, set: &Assignments) -> bool {
        // What managers send says of a task what it was when its orders were given. A task that runs is
        // reachable before the next agent's worker has looked.
        let known = self.tasks();
        let own = |task: &TaskId| Some(known.get(task)?.shown.lock().status.clone());
        let set = restart::with_own_statuses(set, own);
        drop(known);
        let error = self.saved.store(&set).err();
        let why = error.map(|error| error_chain(&error));
        let is_saved = why.is_none();
        let before = std::mem::replace(&mut *self.unsaved.lock(), why.clone());
        if let (Some(error), None) = (why, before) {
            error!(
                error,
                "assignments not saved; a restart would go back to older ones"
            );
        }
        if is_saved {
            self.note_boot();
        }
        is_saved
    }

    /// Notes that what is saved is of this boot.
    pub(super) fn note_boot(&self) {
        if self.is_noted.swap(true, Ordering::Relaxed) {
            return;
        }
        if let Err(error) = self.saved.store_boot() {
            let error = error_chain(&error);
            warn!(
                error,
                "boot not noted; the next daemon waits for a manager before it goes on"
            );
        }
    }

    /// Reports what a manager does not know of the node's tasks: an earlier agent may have ended before it
    /// could.
    pub(super) fn tell_again(&self, set: &Assignments) {
        let known = self.tasks();
        for task in &set.tasks {
            let Some(entry) = known.get(&task.id) else {
                continue;
            };
            // Locked until it is reported, or a newer status might be overtaken by this one.
            let shown = entry.shown.lock();
            if shown.status.state > task.status.state {
                self.tools.outbox.put(task.id, shown.status.clone());
            }
        }
    }

    /// Takes away the containers of tasks that were forgotten while no agent ran.
    pub(super) async fn sweep(&self, set: &Assignments) -> bool {
        self.saved
            .prune(|id| set.tasks.iter().any(|task| task.id.as_str() == id));
        let assigned = set.tasks.iter().map(|task| container_id(&task.id));
        let assigned: BTreeSet<ContainerId> = assigned.collect();
        let is_forgotten = |owner: &ContainerId| {
            !assigned.contains(owner) && self.engine.find_standalone(owner.as_str()).is_err()
        };
        if let Err(error) = mounts::keep_borrowed(&self.engine, is_forgotten) {
            warn!(
                error = error_chain(&error),
                "failed to keep a borrowed volume"
            );
            return false;
        }
        self.engine.sweep(&assigned).await
    }
}
