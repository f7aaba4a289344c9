//! Provides the [anonymous volumes](shoal_types::anonymous) that outlive a task.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use shoal_engine::{
    blueprint::{Blueprint, MountSource},
    container::StepError,
    events::EventKind,
    runtime::Phase,
};
use shoal_types::{TaskState, object::Task, spec::STACK_LABEL};
use tokio::time::timeout;

use super::Worker;
use crate::task::mounts;

/// The node's description has a limit, so it may never list the volume.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

impl Worker {
    /// Creates the directories of the task's anonymous volumes. They take over the data of a
    /// predecessor that had its own volumes, as the tasks of release 0.3.0 do.
    pub(super) async fn provide_anonymous(
        &self,
        task: &Task,
        blueprint: &Blueprint,
    ) -> Result<(), StepError> {
        let Some(name) = self.kept_volume(task) else {
            return Ok(());
        };

        let mut earlier = Vec::new();
        for other in self.others_in_slot(task) {
            // The status in an assignment may be outdated, and a reboot leaves no container.
            if other.status.state >= TaskState::Starting
                || matches!(
                    self.phase_of(&other).await?,
                    Some(Phase::Running(_) | Phase::Exited(_))
                )
            {
                earlier.push(other);
            }
        }
        earlier.sort_by_key(|other| Reverse(other.meta.created_at));

        for mount in &blueprint.mounts {
            let mut wanted = match &mount.source {
                MountSource::Volume(wanted) if wanted.name == name => wanted.clone(),
                _ => continue,
            };
            // A path of the project is further down in its part, and is filled from its image.
            let part_end = wanted.subpath.find('/');
            if let Some(end) = part_end {
                wanted.subpath.truncate(end);
                wanted.labels.retain(|key, _| key == STACK_LABEL);
            }
            let sources = earlier
                .iter()
                .filter(|_| part_end.is_none())
                .map(|other| mounts::anonymous_name(&other.id, &mount.target));
            let sources: Vec<_> = sources.collect();
            let provided = self.on_volumes(move |volumes| volumes.provide_part(&wanted, &sources));
            if provided.await?.is_new {
                let volume = name.clone();
                self.container
                    .events
                    .emit(EventKind::VolumeCreated { volume });
            }
        }

        // The managers must know of the volume before the task can end and get a successor.
        let mut description = self.context.description.clone();
        let reported = description.wait_for(|node| node.extensions.volumes.contains_key(&name));
        drop(timeout(REPORT_TIMEOUT, reported).await);
        Ok(())
    }

    /// Fails while another task runs on the same anonymous volumes. The managers order the tasks of
    /// a slot too, but they wait only for a limited time.
    pub(super) async fn check_sole_user(&self, task: &Task) -> Result<(), StepError> {
        if self.kept_volume(task).is_none() {
            return Ok(());
        }
        let engine = &self.context.engine;
        for other in self.others_in_slot(task) {
            let shares = match other.anonymous_volume() {
                None => self.container.events.subject.volumes.iter().any(|mounted| {
                    let own = mounts::anonymous_name(&other.id, &mounted.target);
                    engine.volumes().was_taken_over(&own)
                }),
                name => {
                    name == task.anonymous_volume()
                        && !mounts::keeps_only_project_files(engine, task)
                        && !mounts::keeps_only_project_files(engine, &other)
                }
            };
            if shares && matches!(self.phase_of(&other).await?, Some(Phase::Running(_))) {
                let reason = format!("its anonymous volumes are in use by task {}", other.id);
                return Err(StepError::Transient(reason));
            }
        }
        Ok(())
    }

    /// Returns the volume that has the task's anonymous volumes, if its container mounts any.
    fn kept_volume(&self, task: &Task) -> Option<String> {
        let mut mounted = self.container.events.subject.volumes.iter();
        task.anonymous_volume()
            .filter(|name| mounted.any(|volume| volume.name == *name))
    }

    pub(super) async fn phase_of(&self, task: &Task) -> Result<Option<Phase>, StepError> {
        let id = task.id.container();
        let state = self.context.engine.runtime().state(id.as_str()).await;
        Ok(state
            .map_err(StepError::transient)?
            .map(|state| state.phase))
    }

    pub(super) fn others_in_slot(&self, task: &Task) -> Vec<Arc<Task>> {
        let mut tasks = self.context.newest().0.tasks.clone();
        tasks.retain(|other| {
            other.service == task.service && other.slot == task.slot && other.id != task.id
        });
        tasks
    }
}
