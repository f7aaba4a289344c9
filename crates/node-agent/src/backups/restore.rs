//! Restores backups: as the staged data of a volume, or to verify them.

use std::{collections::BTreeMap, path::Path, time::Duration};

use shoal_engine::volumes::Trial;
use shoal_storage::restic::Restic;
use shoal_types::{
    TaskId,
    project_files::MODES_LABEL,
    wire::backup::{Backup, Failure, FailureKind, Phase, Restore},
};
use tokio::time;

use super::{actions::Worker, blocking, delete, failed};
use crate::task::{blueprint::blueprint, files, variables};

const SPACE_CHECK: Duration = Duration::from_millis(100);

impl Worker {
    pub(super) async fn stage(
        &self,
        from: &Restore,
        epoch: u64,
        is_image: bool,
    ) -> Result<(), Failure> {
        let (volumes, name) = (self.context.engine.volumes().clone(), from.volume.clone());
        if volumes.is_staged(&name, epoch) {
            return Ok(());
        }

        let restic = self.open(&from.repository).await?;
        let backup = restic.find(&from.id).await?;
        let bytes = backup.bytes;
        let staging =
            blocking(move || volumes.begin_staging(&name, epoch, is_image, bytes)).await?;

        self.report(Phase::Restoring, &from.volume);
        let result = if is_image {
            restic.restore(&backup, staging.path()).await
        } else {
            self.restore_directory(&restic, &backup, staging.path())
                .await
        };
        if result.is_err() {
            delete(staging).await;
            return result;
        }
        blocking(move || staging.commit()).await
    }

    /// Returns whether a health check has passed on the restored data.
    pub(super) async fn verify(
        &self,
        volumes: &[Restore],
        start: Option<TaskId>,
    ) -> Result<bool, Failure> {
        let engine = &self.context.engine;
        let mut trial = match start {
            Some(task) => Some(self.trial(task, volumes).await?),
            None => None,
        };

        for from in volumes {
            let restic = self.open(&from.repository).await?;
            let backup = restic.find(&from.id).await?;
            let scratch = shoal_engine::on_disk(|| engine.volumes().scratch()).map_err(failed)?;

            self.report(Phase::Restoring, &from.volume);
            let result = self
                .restore_directory(&restic, &backup, scratch.path())
                .await;
            match &mut trial {
                Some(trial) if result.is_ok() => {
                    trial.restored.insert(from.volume.clone(), scratch);
                }
                _ => delete(scratch).await,
            }
            result?;
        }

        let Some(trial) = trial else {
            return Ok(false);
        };
        self.report(Phase::Starting, "");
        engine.run_trial(trial).await.map_err(failed)
    }

    /// Stops before the disk is full. The recorded size counts each hard link, so a check in
    /// advance could refuse a backup that fits.
    async fn restore_directory(
        &self,
        restic: &Restic,
        backup: &Backup,
        directory: &Path,
    ) -> Result<(), Failure> {
        let is_full = async {
            while self.context.engine.volumes().spare_bytes() != Some(0) {
                time::sleep(SPACE_CHECK).await;
            }
            let needed = backup.bytes.div_ceil(1 << 20);
            format!("the node's disk has no room for the backup's {needed} MiB; free some space")
        };

        tokio::select! {
            result = restic.restore(backup, directory) => result,
            message = is_full => Err(Failure::new(FailureKind::Full, message)),
        }
    }

    /// Describes a copy of the task's container, still without the restored data.
    async fn trial(&self, id: TaskId, volumes: &[Restore]) -> Result<Trial, Failure> {
        let (engine, set) = (&self.context.engine, self.context.newest().0);
        let task = set.tasks.iter().find(|task| task.id == id);
        let task =
            task.ok_or_else(|| Failure::other("the service's task has left the node; try again"))?;
        let node = self.context.description.borrow().clone();

        // The image of the task's own container has passed the checks for deploy tokens.
        let original = id.container();
        let container = engine.inspect(original.as_str()).await.map_err(failed)?;
        let image = engine
            .images()
            .lease(&container.desired.image_id, original.as_str());
        let image = image.await.map_err(failed)?;

        let mut blueprint = blueprint(task, Some(&image), &node).map_err(failed)?;
        variables::expand(&mut blueprint.spec.env, task, &set).map_err(failed)?;
        for from in volumes {
            engine
                .volumes()
                .mount_by_name(&from.volume, &mut blueprint.mounts);
        }
        if !blueprint
            .volumes()
            .any(|used| volumes.iter().any(|from| from.volume == used.name))
        {
            return Err(Failure::other(
                "the service's task does not mount the volume",
            ));
        }

        let mut files = files::files(task, &set, &node).map_err(failed)?;
        if task.service_labels.contains_key(MODES_LABEL) {
            let user = self.context.user(task, &image);
            let user = user.map_err(|error| Failure::other(error.into_text()))?;
            files::make_readable(task, &mut files, user);
        }
        Ok(Trial {
            blueprint,
            image,
            files,
            restored: BTreeMap::new(),
        })
    }
}
