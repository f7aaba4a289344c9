//! The volumes that need planning.

use std::collections::BTreeSet;

use shoal_raft_store::ObjectChange;
use shoal_types::{
    Desired, TaskState, Timestamp,
    object::{NamedKind, Volume, kind},
};

use crate::coverage::rules::written_paths;
use crate::volumes::{has_named_volumes, requests_protection};

#[derive(Debug, Default)]
pub(super) struct VolumeQueue {
    /// A change may affect any volume.
    pub(super) rescan: bool,
    /// A change may affect the home of a service group.
    pub(super) regroup: bool,
    /// Volumes that have changed, are moving, or should move.
    pub(super) unsettled: BTreeSet<String>,
    /// The names of the services whose tasks a change of a volume may affect.
    pub(super) users: BTreeSet<String>,
    /// The earliest retry of a failed move.
    pub(super) wake_at: Option<Timestamp>,
}

impl VolumeQueue {
    pub(super) fn wake(&mut self, at: Option<Timestamp>) {
        self.wake_at = self.wake_at.into_iter().chain(at).min();
    }

    /// Queues the volumes and services that `change` affects. Returns whether waiting tasks should be retried.
    pub(super) fn note(&mut self, change: &ObjectChange) -> bool {
        match change {
            ObjectChange::Node { .. } | ObjectChange::Cluster { .. } => {
                self.rescan = true;
                false
            }
            ObjectChange::Service { before, after } => {
                let [old, new] = [before, after].map(|s| s.as_ref().map(|s| s.spec_version));
                let mut services = before.iter().chain(after);
                let matters = old != new
                    && services.any(|s| {
                        s.spec.extensions.compose
                            || has_named_volumes(&s.spec.task)
                            || written_paths(&s.spec.task).next().is_some()
                    });
                self.rescan |= matters;
                matters
            }
            ObjectChange::Named { before, after } => {
                // Backups claim anonymous volumes.
                self.rescan |= after
                    .as_ref()
                    .and_then(kind::BackupConfig::downcast)
                    .is_some();

                let [old, new] =
                    [before, after].map(|o| o.as_ref().and_then(kind::Volume::downcast));
                let key = |volume: &Volume| {
                    (
                        volume.body.epoch,
                        volume.body.moving,
                        volume.extensions.selected_at,
                        volume
                            .extensions
                            .operation
                            .as_ref()
                            .map(|o| (o.epoch, o.phase)),
                        volume.extensions.awaits_restore,
                        volume
                            .extensions
                            .replication
                            .as_ref()
                            .map(|r| (r.epoch, r.promotion)),
                    )
                };
                if old.map(|volume| key(volume)) == new.map(|volume| key(volume)) {
                    return false;
                }
                self.regroup = true;
                for volume in old.into_iter().chain(new) {
                    self.rescan |= volume.extensions.host_path.is_some();
                    self.unsettled.insert(volume.name.clone());
                    self.users.extend(volume.body.users.keys().cloned());
                }
                true
            }
            ObjectChange::Task { before, after } => {
                // The end of a volume's last task may make its record obsolete.
                if let Some(task) = before
                    && !task.status.state.is_terminal()
                    && after.as_ref().is_none_or(|t| t.status.state.is_terminal())
                {
                    // No successor takes over the anonymous volumes of a removed slot.
                    self.rescan |=
                        task.extensions.keeps_anonymous && task.desired == Desired::Remove;
                    let claims = task.extensions.volumes.iter();
                    self.unsettled
                        .extend(claims.map(|claim| claim.name.clone()));
                }

                // A volume's protection comes from its users, which an assignment records.
                let protecting = after.as_ref().filter(|task| {
                    task.status.state == TaskState::Assigned && requests_protection(&task.spec)
                });
                let claims = protecting.iter().flat_map(|task| &task.extensions.volumes);
                self.unsettled
                    .extend(claims.map(|claim| claim.name.clone()));

                // A host path belongs to the node that a constraint names once a task runs there.
                let may_pin = after.as_ref().is_some_and(|task| {
                    task.extensions.compose
                        && matches!(task.status.state, TaskState::Running | TaskState::Complete)
                        && !task.spec.container.mounts.is_empty()
                        && !task.spec.placement.constraints.is_empty()
                });
                self.regroup |= may_pin;

                // A saved directory gets its record once a task has run on it.
                self.rescan |= after.as_ref().is_some_and(|task| {
                    matches!(task.status.state, TaskState::Running | TaskState::Complete)
                        && written_paths(&task.spec).next().is_some()
                });
                may_pin || protecting.is_some() || self.rescan
            }
            ObjectChange::Network { .. } => false,
        }
    }
}
