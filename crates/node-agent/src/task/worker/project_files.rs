//! Provides the [project files](shoal_types::project_files) that a task mounts.

use std::{path::PathBuf, time::Duration};

use shoal_engine::{
    ProjectMount,
    blueprint::{Blueprint, MountPoint, MountSource},
    container::StepError,
    events::EventKind,
    image::{Image, Lease, ProgressSink},
    image_config,
};
use shoal_types::{
    object::Task,
    project_files::{self, PATH_LABEL},
    spec::stack_of,
    text::error_chain,
};
use tokio::{
    task::spawn_blocking,
    time::{self, Instant},
};
use tracing::warn;

use super::{Worker, WorkerContext};
use crate::{images::FetchError, task::files};

/// The manager that has received new files reports them only after a spec names them.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(250);

impl Worker {
    /// Creates and fills the volumes that replace the project's paths.
    pub(super) async fn provide_project_files(
        &self,
        task: &Task,
        blueprint: &Blueprint,
        image: &Image,
    ) -> Result<(), StepError> {
        let store = self.context.engine.images();
        let has_files = |name: &str| {
            store
                .get(name)
                .is_ok_and(|found| found.files_stack().is_some())
        };
        let mounts_files = blueprint.mounts.iter().any(
            |mount| matches!(&mount.source, MountSource::Image(used) if has_files(&used.image)),
        );
        if image.files_stack().is_some() || mounts_files {
            let reason = "access denied: a task cannot run or mount the image of a project's files";
            return Err(StepError::Permanent(reason.to_owned()));
        }

        // Inner mounts come first, because their type decides the type of their mount points.
        for mount in blueprint.mounts.iter().rev() {
            let MountSource::Volume(volume) = &mount.source else {
                continue;
            };
            let Some(path) = volume.labels.get(PATH_LABEL) else {
                continue;
            };
            let volumes = self.context.engine.volumes().clone();
            let (_lease, archive) = match project_files::image_in(&volume.labels) {
                Some(id) if volumes.needs_seed(&volume.name) => {
                    Some(self.archive(task, path, id).await?).unzip()
                }
                _ => (None, None),
            };

            let request = ProjectMount {
                volume: volume.clone(),
                read_only: mount.read_only,
                container: blueprint.id,
                user: self.context.user(task, image)?,
                archive,
                inner: self.inner_mounts(task, blueprint, mount),
            };
            let prepared = spawn_blocking(move || request.prepare(&volumes)).await;
            let prepared = prepared.map_err(StepError::transient)?;
            if prepared.map_err(StepError::transient)?.is_new {
                let volume = volume.name.clone();
                self.container
                    .events
                    .emit(EventKind::VolumeCreated { volume });
            }
        }
        Ok(())
    }

    /// Removes the task's copies of shipped files, which the task history would otherwise keep.
    pub(super) async fn remove_project_files(&self) {
        if self.task().spec.file_images().next().is_none() {
            return;
        }
        for mounted in &self.container.events.subject.volumes {
            let (volumes, name) = (self.context.engine.volumes().clone(), mounted.name.clone());
            let is_copy = volumes.get(&name).is_ok_and(|volume| {
                volume.owner == Some(self.container.id()) && volume.labels.contains_key(PATH_LABEL)
            });
            if is_copy
                && let Ok(Err(error)) =
                    spawn_blocking(move || volumes.remove(&name, Vec::new)).await
            {
                let error = error_chain(&error);
                warn!(error, "failed to remove a copy of the project's files");
            }
        }
    }

    /// Leases the files image `id`, and returns the path of its archive.
    async fn archive(
        &self,
        task: &Task,
        path: &str,
        id: &str,
    ) -> Result<(Lease, PathBuf), StepError> {
        let (store, reference) = (self.context.engine.images(), project_files::reference(id));
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let lease = loop {
            if let Ok(lease) = store.lease(&reference, self.container.id().as_str()).await {
                break lease;
            }
            match self
                .context
                .images
                .fetch(&reference, ProgressSink::none())
                .await
            {
                Ok(_) => continue,
                Err(FetchError::NoSource) if Instant::now() < deadline => {}
                Err(FetchError::NoSource) => {
                    let reason = format!("no node has the files of {path}: run shoal deploy again");
                    return Err(StepError::Permanent(reason));
                }
                Err(error) => {
                    let nodes = error.awaited_nodes();
                    let nodes = nodes.ok_or_else(|| StepError::transient(error))?;
                    self.set_start_error(format!("waiting for {path}: no answer from {nodes}"));
                    time::sleep(8 * RETRY_DELAY).await;
                }
            }
            time::sleep(RETRY_DELAY).await;
        };

        // Specs show the ID, so knowing it must not give access.
        let stack = stack_of(&task.service_labels).unwrap_or_default();
        let archive = store.project_archive(&lease, stack).ok_or_else(|| {
            StepError::Permanent(format!(
                "access denied: the files of {path} do not belong to the service's stack"
            ))
        })?;
        Ok((lease, archive))
    }

    /// Returns the value of [`ProjectMount::inner`] for `outer`.
    fn inner_mounts(
        &self,
        task: &Task,
        blueprint: &Blueprint,
        outer: &MountPoint,
    ) -> Vec<(PathBuf, bool)> {
        let volumes = self.context.engine.volumes();
        let mounts = blueprint.mounts.iter().map(|mount| {
            let is_file = match &mount.source {
                MountSource::Bind(bind) => bind.source.exists() && !bind.source.is_dir(),
                MountSource::Volume(used) => volumes.source_of(mount).join(&used.subpath).is_file(),
                MountSource::Tmpfs(_) | MountSource::Image(_) => false,
            };
            (mount.target.clone(), is_file)
        });
        let all = mounts.chain(files::targets(task).map(|target| (PathBuf::from(target), true)));
        all.filter(|(target, _)| *target != outer.target)
            .filter_map(|(target, is_file)| {
                Some((target.strip_prefix(&outer.target).ok()?.to_owned(), is_file))
            })
            .collect()
    }
}

impl WorkerContext {
    /// Returns the IDs of the container's user and group. The runtime reports an invalid user.
    pub(crate) fn user(&self, task: &Task, image: &Image) -> Result<(u32, u32), StepError> {
        let of_image = image_config(Some(image)).user().as_deref();
        let mut names = [task.spec.container.user.as_str()]
            .into_iter()
            .chain(of_image);
        let Some(name) = names.find(|name| !name.is_empty()) else {
            return Ok((0, 0));
        };

        let tree = self.engine.tree(&image.lower);
        let ids = tree.map_err(StepError::transient)?.owner(name);
        Ok(ids
            .filter(|ids| ids.0.max(ids.1) < u32::MAX)
            .unwrap_or_default())
    }
}
