//! Provides the [project files](shoal_types::project_files) that a task mounts.

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use shoal_engine::{
    ProjectMount,
    blueprint::{Blueprint, MountPoint, MountSource, VolumeUse},
    container::StepError,
    events::EventKind,
    image::{Image, Lease, ProgressSink},
    image_config,
    runtime::Phase,
    volumes::Volumes,
};
use shoal_types::{
    Desired, fork,
    object::Task,
    project_files::{self, PATH_LABEL, SINGLE_FILE, Update},
    spec::stack_of,
    text::error_chain,
};
use tokio::{
    task::spawn_blocking,
    time::{self, Instant},
};
use tracing::warn;

use super::{Worker, WorkerContext};
use crate::{
    images::FetchError,
    task::{blueprint::blueprint, confined, files, mounts::anonymous_name},
};

/// The manager that has received new files reports them only after a spec names them.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The number of conflicting files that an error names.
const NAMED_CONFLICTS: usize = 3;

impl Worker {
    /// Creates, fills and updates the volumes that replace the project's paths.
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
            let Some((request, _lease)) = self.request(task, blueprint, image, mount).await? else {
                continue;
            };
            let volume = request.volume.name.clone();
            let prepared = self.on_volumes(move |volumes| request.prepare(volumes));
            let (prepared, has_conflicts) = prepared.await?;
            self.has_conflicts
                .fetch_or(has_conflicts, Ordering::Relaxed);
            if prepared.is_new {
                self.container
                    .events
                    .emit(EventKind::VolumeCreated { volume });
            }
        }
        Ok(())
    }

    /// Describes the task's files that conflict with the service's writes. It does so only while an
    /// earlier version runs, so that a conflict never keeps a service down.
    pub(super) async fn find_conflicts(
        &self,
        task: &Task,
        image: &Image,
    ) -> Result<Option<String>, StepError> {
        let other = self.running_with_other_files(task).await?;
        if other.is_none_or(|other| other.meta.created_at > task.meta.created_at) {
            return Ok(None);
        }

        let blueprint = self.confined_blueprint(task, image).await?;
        for mount in &blueprint.mounts {
            let request = self.request(task, &blueprint, image, mount).await?;
            let Some((request, _lease)) = request else {
                continue;
            };
            let rule = Update::of(&request.volume.labels);
            let Some(rule) = rule.filter(|rule| !rule.accepts_conflicts()) else {
                continue;
            };

            let path = request.volume.labels[PATH_LABEL].clone();
            let conflicts = self.on_volumes(move |volumes| request.conflicts(volumes));
            let conflicts = conflicts.await?;
            if !conflicts.is_empty() {
                return Ok(Some(describe_conflicts(&path, &conflicts, rule)));
            }
        }
        Ok(None)
    }

    /// Gives the task that outlives this one its own version of the files, as after a failed update.
    pub(super) async fn return_project_files(&self) {
        let returned = Box::pin(async {
            let Some(other) = self.running_with_other_files(&self.task()).await? else {
                return Ok(());
            };
            let image = self
                .context
                .engine
                .images()
                .get(&other.spec.container.image);
            let image = image.map_err(StepError::transient)?;
            let blueprint = self.confined_blueprint(&other, &image).await?;
            self.provide_project_files(&other, &blueprint, &image).await
        });
        if let Err(StepError::Permanent(error) | StepError::Transient(error)) = returned.await {
            warn!(
                error,
                "failed to restore the project's files of the slot's other task"
            );
        }
    }

    /// Repairs the owners of the files of a task that an earlier release has started from a checkout.
    pub(super) async fn repair_project_files(&self, task: &Task) {
        if task.spec.file_images().next().is_none() {
            return;
        }

        let is_shipped = |volume: &VolumeUse| volume.labels.contains_key(PATH_LABEL);
        let repaired = Box::pin(self.for_each_mount(task, is_shipped, true, ProjectMount::repair));
        if let Err(StepError::Permanent(error) | StepError::Transient(error)) = repaired.await {
            warn!(error, "failed to repair the owners of the project's files");
        }
    }

    /// Passes on what this ended task wrote to single files that an update had already replaced.
    pub(super) async fn carry_project_writes(&self) {
        let task = self.task();
        if !task.spec.updates_files() {
            return;
        }

        let is_file = |volume: &VolumeUse| volume.subpath.ends_with(SINGLE_FILE);
        let carried =
            Box::pin(self.for_each_mount(&task, is_file, false, ProjectMount::carry_writes));
        if let Err(StepError::Permanent(error) | StepError::Transient(error)) = carried.await {
            warn!(error, "failed to keep the task's writes to a replaced file");
        }
    }

    /// Runs `work` on the selected volume mounts of `task`. Unless it `needs_user`, the user is root.
    async fn for_each_mount(
        &self,
        task: &Task,
        is_selected: fn(&VolumeUse) -> bool,
        needs_user: bool,
        work: fn(&ProjectMount, &Arc<Volumes>) -> io::Result<()>,
    ) -> Result<(), StepError> {
        let image = self.context.engine.images().get(&task.spec.container.image);
        let image = image.map_err(StepError::transient)?;
        for mount in self.confined_blueprint(task, &image).await?.mounts {
            let volume = match mount.source {
                MountSource::Volume(volume) if is_selected(&volume) => volume,
                _ => continue,
            };
            let user = needs_user.then(|| self.context.user(task, &image));
            let request = ProjectMount {
                volume,
                read_only: mount.read_only,
                container: self.container.id(),
                user: user.transpose()?.unwrap_or((0, 0)),
                archive: None,
                predecessor: None,
                times: None,
                inner: Vec::new(),
            };
            self.on_volumes(move |volumes| work(&request, volumes))
                .await?;
        }
        Ok(())
    }

    /// Runs `work` on a thread that may block. Its errors are transient.
    pub(super) async fn on_volumes<T: Send + 'static, E: Error + Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Volumes>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, StepError> {
        let volumes = self.context.engine.volumes().clone();
        let result = spawn_blocking(move || work(&volumes)).await;
        let result = result.map_err(StepError::transient)?;
        result.map_err(StepError::transient)
    }

    /// Returns the newest other task that should run in the slot, if it runs with other files.
    async fn running_with_other_files(&self, task: &Task) -> Result<Option<Arc<Task>>, StepError> {
        if !task.spec.updates_files() {
            return Ok(None);
        }
        let others = self.others_in_slot(task).into_iter();
        let newest = others
            .filter(|other| other.desired == Desired::Running)
            .max_by_key(|other| other.meta.created_at);
        let Some(other) =
            newest.filter(|other| other.spec.file_images().ne(task.spec.file_images()))
        else {
            return Ok(None);
        };

        let is_running = matches!(self.phase_of(&other).await?, Some(Phase::Running(_)));
        Ok(is_running.then_some(other))
    }

    async fn confined_blueprint(&self, task: &Task, image: &Image) -> Result<Blueprint, StepError> {
        let node = self.context.description.borrow().clone();
        let mut blueprint = blueprint(task, Some(image), &node).map_err(StepError::permanent)?;
        confined::restrict(&self.context.engine, task, &mut blueprint).await?;
        Ok(blueprint)
    }

    /// Describes `mount` if it replaces a path of the project, and fetches its archive if needed.
    async fn request(
        &self,
        task: &Task,
        blueprint: &Blueprint,
        image: &Image,
        mount: &MountPoint,
    ) -> Result<Option<(ProjectMount, Option<Lease>)>, StepError> {
        let MountSource::Volume(volume) = &mount.source else {
            return Ok(None);
        };
        // As on the host, a missing directory in a fork's copy of a host path is created.
        let copied = Some(&volume.subpath)
            .filter(|subpath| !subpath.is_empty() && volume.labels.contains_key(fork::LABEL));
        let Some(path) = volume.labels.get(PATH_LABEL).or(copied) else {
            return Ok(None);
        };
        let mut request = ProjectMount {
            volume: volume.clone(),
            read_only: mount.read_only,
            container: blueprint.id,
            user: self.context.user(task, image)?,
            archive: None,
            predecessor: None,
            times: None,
            inner: self.inner_mounts(task, blueprint, mount),
        };

        // A copy keeps its owner, so that the fork fails where its source would.
        let has_data = || {
            self.context
                .engine
                .volumes()
                .source_of(mount)
                .join(&volume.subpath)
                .exists()
        };
        if !volume.labels.contains_key(PATH_LABEL) && has_data() {
            request.user = (0, 0);
        }

        let (volumes, probe) = (self.context.engine.volumes().clone(), request.clone());
        let is_needed = spawn_blocking(move || probe.needs_archive(&volumes))
            .await
            .map_err(StepError::transient)?;
        let Some(id) = project_files::image_in(&volume.labels).filter(|_| is_needed) else {
            return Ok(Some((request, None)));
        };
        let (lease, archive) = self.archive(task, path, id).await?;
        request.archive = Some(archive);
        request.predecessor = self.predecessor(task, mount);
        request.times = self.context.engine.images().project_times(&lease);
        Ok(Some((request, Some(lease))))
    }

    /// Returns the value of [`ProjectMount::predecessor`].
    fn predecessor(&self, task: &Task, mount: &MountPoint) -> Option<PathBuf> {
        let mut others = self.others_in_slot(task);
        others.retain(|other| {
            let mut mounts = other.spec.container.mounts.iter();
            mounts.any(|own| own.read_only && Path::new(&own.target) == mount.target)
        });
        others.sort_by_key(|other| other.meta.created_at);

        let volumes = self.context.engine.volumes();
        let mut names = others
            .iter()
            .map(|other| anonymous_name(&other.id, &mount.target));
        let name = names.rfind(|name| {
            volumes
                .get(name)
                .is_ok_and(|own| own.labels.contains_key(PATH_LABEL))
        });
        Some(volumes.get(&name?).ok()?.mountpoint)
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

    /// Leases the files image `id`, and returns the parts of its archive.
    async fn archive(
        &self,
        task: &Task,
        path: &str,
        id: &str,
    ) -> Result<(Lease, Vec<PathBuf>), StepError> {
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
        let mut owners = std::iter::once(stack).chain(fork::source_of(&task.service_labels));
        let archive = owners.find_map(|owner| store.project_archive(&lease, owner));
        let archive = archive.ok_or_else(|| {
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

fn describe_conflicts(path: &str, conflicts: &[String], rule: Update) -> String {
    let named = conflicts
        .iter()
        .take(NAMED_CONFLICTS)
        .map(|name| match name.as_str() {
            SINGLE_FILE => path.to_owned(),
            name => format!("{path}/{name}"),
        });
    let more = (conflicts.len() > NAMED_CONFLICTS).then(|| "and more".to_owned());
    let for_yours = if rule == Update::Replace {
        "delete that version first: replace never overwrites a possible database, or empties a file"
            .to_owned()
    } else {
        format!("{{{path}: replace}} for yours")
    };

    format!(
        "both the service and this deployment have changed {}. Set the top-level key x-shoal-mounts: {{{path}: keep}} for the service's version, or {for_yours}",
        named.chain(more).collect::<Vec<_>>().join(", ")
    )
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
