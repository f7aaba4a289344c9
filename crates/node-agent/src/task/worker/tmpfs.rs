//! Empties a tmpfs volume between a Compose task and its successor, as Docker does.
//!
//! A successor is prepared while its predecessor runs, which would keep the volume mounted. So it
//! only gets its image then, and its container is created when it may start.

use shoal_engine::{blueprint::Blueprint, container::StepError};
use shoal_types::{object::Task, spec::MountKind};

use super::Worker;

fn is_tmpfs(kind: Option<&String>) -> bool {
    kind.is_some_and(|kind| kind == "tmpfs")
}

pub(super) fn needs_reset(task: &Task) -> bool {
    let mut mounts = task.spec.container.mounts.iter();
    task.extensions.compose
        && mounts.any(|mount| match &mount.kind {
            MountKind::Volume { driver_options, .. } => is_tmpfs(driver_options.get("type")),
            _other => false,
        })
}

impl Worker {
    /// Unmounts the task's tmpfs volumes that no other container uses.
    pub(super) async fn reset_tmpfs_volumes(
        &self,
        task: &Task,
        blueprint: &Blueprint,
    ) -> Result<(), StepError> {
        let mut volumes: Vec<_> = blueprint.volumes().collect();
        volumes.retain(|volume| task.extensions.compose && is_tmpfs(volume.options.get("type")));
        // A container that the previous agent created has mounted them already.
        if volumes.is_empty() || self.container.inspect().await?.0.is_some() {
            return Ok(());
        }

        let engine = &self.context.engine;
        for volume in volumes {
            let is_used = || engine.others_run_with_volume(&volume.name, Some(blueprint.id));
            let released = engine.mounted_volumes().release(&volume.name, is_used);
            released.await.map_err(StepError::transient)?;
        }
        Ok(())
    }
}
