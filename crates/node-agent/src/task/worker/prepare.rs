//! Pulls a task's image and creates its container.

use std::{net::Ipv4Addr, pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use shoal_backoff::Backoff;
use shoal_engine::{
    container::{StepError, make::RunContext},
    events::EventKind,
    image::{Image, Lease, ProgressSink},
    on_disk,
    runtime::{ContainerFile, Phase},
    volumes::HostPaths,
};
use shoal_types::{
    Desired, TaskState,
    object::Task,
    project_files::{CONFLICT_STATUS, MODES_LABEL},
    text::error_chain,
};
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tracing::{info, warn};

use super::{Assignment, Worker, tmpfs};
use crate::task::{
    blueprint, confined,
    files::{self, FilesError},
    pull_progress::{FIRST_REPORT, PullProgress, REPORT_INTERVAL_MAX},
    variables,
};
use crate::{images::FetchError, task::host_paths};

/// The delay before the holders of a cluster image are asked again doubles from the minimum to the maximum.
const MIN_RETRY: Duration = Duration::from_millis(500);
const MAX_RETRY: Duration = Duration::from_secs(8);
/// The OOM killer ends a surplus replica before any other task, but after forks and build steps.
const SURPLUS_OOM_SCORE: i32 = 900;

/// Returns whether the task must not have a container yet, because creating it would affect the
/// volumes of its predecessor.
pub(super) fn defers_container(task: &Task) -> bool {
    task.desired == Desired::Ready && (tmpfs::needs_reset(task) || task.spec.updates_files())
}

enum Creation {
    Done,
    /// The service has changed files that the task would replace. The text names them.
    Conflict(String),
}

impl Worker {
    /// Creates and attaches the container, then enters Ready. Cancelled if the task should no longer run.
    pub(super) async fn prepare(&mut self, task: &Task) -> Result<(), StepError> {
        let updates = self.updates.clone();
        let created = tokio::select! {
            created = self.create(task) => created,
            // A partly created container may not be visible to the next inspection.
            () = cancelled(updates) => return self.delete().await,
        };
        match created {
            Ok(Creation::Done) => {
                if !defers_container(task) {
                    self.attach(task).await?;
                    self.container.events.connected();
                }
                if self.state() < TaskState::Ready {
                    self.enter_now(TaskState::Ready, "prepared", String::new())
                        .await?;
                }
                Ok(())
            }
            Ok(Creation::Conflict(err)) => {
                self.delete().await?;
                self.enter_now(TaskState::Rejected, CONFLICT_STATUS, err)
                    .await
            }
            Err(StepError::Permanent(err)) => {
                self.delete().await?;
                self.enter_now(TaskState::Rejected, "preparing", err).await
            }
            Err(transient) => Err(transient),
        }
    }

    async fn create(&mut self, task: &Task) -> Result<Creation, StepError> {
        if self.container.create_fake() {
            // A fake container needs no image, mounts or secrets.
            return Ok(Creation::Done);
        }
        let (engine, saved) = (&self.context.engine, &self.context.saved);
        let private = self.context.newest().0.extensions.private_images.clone();
        let granted = confined::check_images(engine, saved, task, &private).await?;
        let image = self.image(task).await?;
        if let Some(conflicts) = Box::pin(self.find_conflicts(task, &image)).await? {
            return Ok(Creation::Conflict(conflicts));
        }
        if let Some(files) = self.files(task).await?
            && !defers_container(task)
        {
            Box::pin(self.create_from(task, &image, files)).await?;
        }
        confined::record_images(&self.context.engine, &self.context.saved, task, &granted);
        // The state change that follows wakes the watchers.
        self.local().image = Some(Arc::clone(&image));
        Ok(Creation::Done)
    }

    async fn create_from(
        &mut self,
        task: &Task,
        image: &Image,
        mut files: Vec<ContainerFile>,
    ) -> Result<(), StepError> {
        let node = self.context.description.borrow().clone();
        let (set, from_manager) = self.context.newest();
        self.container.events.subject =
            Arc::new(blueprint::subject(task, Some(image), &set, &node));
        let mut blueprint =
            blueprint::blueprint(task, Some(image), &node).map_err(StepError::permanent)?;
        if self.local().is_surplus && blueprint.spec.oom_score_adj == 0 {
            blueprint.spec.oom_score_adj = SURPLUS_OOM_SCORE;
        }
        // The secrets were there for the files, so they are missing only if the task is stopping.
        variables::expand(&mut blueprint.spec.env, task, &set).map_err(StepError::transient)?;
        // As the default runtime, NVIDIA's adds the reserved GPUs itself.
        if self.context.engine.defaults().runtimes.default != "nvidia" {
            let gpus = crate::gpus::devices(&task.generic, &node.extensions.cdi_devices);
            blueprint.host.cdi.extend(gpus);
        }
        let wants = |other: &Arc<Task>| other.id == task.id && other.desired.wants_run();
        let is_confirmed = from_manager && set.tasks.iter().any(wants);
        if !is_confirmed && crate::restart::needs_manager(task) {
            let reason = "waiting for a manager to confirm that the task should still run";
            return Err(StepError::Transient(reason.to_owned()));
        }
        if let Some(problem) = crate::network::per_node::problem(task, &set) {
            return Err(StepError::Permanent(problem));
        }
        confined::restrict(&self.context.engine, task, &mut blueprint).await?;
        self.with_host_paths(task, |paths| host_paths::check(paths, task, &set))
            .transpose()
            .map_err(StepError::Permanent)?;
        let volumes = self.context.engine.volumes();
        for volume in crate::volumes::claim(volumes, task, &blueprint, is_confirmed).await? {
            self.container
                .events
                .emit(EventKind::VolumeCreated { volume });
        }
        self.reset_tmpfs_volumes(task, &blueprint).await?;
        self.provide_anonymous(task, &blueprint).await?;
        self.provide_project_files(task, &blueprint, image).await?;
        if task.service_labels.contains_key(MODES_LABEL) {
            files::make_readable(task, &mut files, self.context.user(task, image)?);
        }

        let context = RunContext {
            addresses: crate::network::addresses(task, &set),
            gateway: self.host_address(task).await,
            joins: self.join_owner(task, &mut blueprint).await,
            variables: Vec::new(),
        };
        let endpoints = self.endpoints(task);
        let create = self
            .container
            .create(&blueprint, image, context, files, &endpoints);
        self.context.turns.take(Box::pin(create)).await?;

        self.remember_host_paths(task);
        Ok(())
    }

    pub(super) fn remember_host_paths(&self, task: &Task) {
        let (set, _) = self.context.newest();
        self.with_host_paths(task, |paths| host_paths::remember(paths, task, &set));
    }

    /// Runs the blocking `work` only if the task has host paths.
    fn with_host_paths<T>(&self, task: &Task, work: impl FnOnce(&HostPaths) -> T) -> Option<T> {
        host_paths::mounted_by(task).next()?;
        Some(on_disk(|| {
            work(&self.context.engine.volumes().host_paths())
        }))
    }

    /// Returns the task's image. The task's status reports the progress of a pull, and the reason for a delay.
    async fn image(&self, task: &Task) -> Result<Lease, StepError> {
        let (reason, mut reasons) = watch::channel(String::new());
        let summary = Arc::new(Mutex::new(PullProgress::default()));
        let recorded = Arc::clone(&summary);
        let mut intervals = Backoff::new(FIRST_REPORT, REPORT_INTERVAL_MAX);
        let mut report_at = Instant::now() + intervals.next_delay();
        let progress = ProgressSink::new(move |line| {
            recorded.lock().record(&line);
            let now = if line.is_delay {
                line.status
            } else {
                String::new()
            };
            reason.send_if_modified(|last| std::mem::replace(last, now) != *last);
        });
        let mut pull = pin!(self.lease_image(task, progress));
        loop {
            // Cancel-safe: the pull is polled again, and the reason stays in its channel.
            tokio::select! {
                image = &mut pull => return image,
                Ok(()) = reasons.changed() => {
                    let reason = reasons.borrow_and_update().clone();
                    self.set_start_error(reason);
                }
                () = time::sleep_until(report_at) => {
                    let message = summary.lock().message();
                    self.set_progress(message);
                    report_at = Instant::now() + intervals.next_delay();
                }
            }
        }
    }

    /// Leases the task's image, and gets it first if needed. A cluster image comes only from other nodes. A registry's
    /// image comes from the manager that pulls it for the cluster, or else from the registry.
    async fn lease_image(&self, task: &Task, progress: ProgressSink) -> Result<Lease, StepError> {
        let (images, spec) = (&self.context.images, &task.spec.container);
        let name = spec.image.as_str();
        let is_cluster_image = task.spec.cluster_image().is_some();
        let is_missing = self.context.engine.images().get(name).is_err();
        if is_missing && (is_cluster_image || images.can_pull(name)) {
            let began = Instant::now();
            let fetched = if is_cluster_image {
                self.fetch_cluster_image(name, &progress).await
            } else {
                images.fetch(name, progress.clone()).await
            };
            match fetched {
                Ok(image) => self.container.report_pull(name, &image, began),
                Err(error) if is_cluster_image => {
                    let error = error_chain(&error);
                    return Err(StepError::Transient(format!(
                        "failed to fetch image {name}: {error}"
                    )));
                }
                Err(FetchError::NoSource) => {}
                Err(error) => {
                    let error = error_chain(&error);
                    info!(
                        image = name,
                        error, "failed to pull the image through a manager; pulling it directly"
                    );
                }
            }
        }
        if is_cluster_image {
            let store = self.context.engine.images();
            let lease = store.lease(name, self.container.id().as_str()).await;
            return lease.map_err(StepError::transient);
        }
        let auth = spec.registry_auth.as_deref();
        self.container.image(name, auth, progress).await
    }

    /// Fetches a cluster image. While a node that has it does not answer, the task waits and its status names the node.
    async fn fetch_cluster_image(
        &self,
        name: &str,
        progress: &ProgressSink,
    ) -> Result<Arc<Image>, FetchError> {
        let mut backoff = Backoff::new(MIN_RETRY, MAX_RETRY);
        let mut logged = String::new();
        loop {
            let error = match self.context.images.fetch(name, progress.clone()).await {
                Ok(image) => return Ok(image),
                Err(error) => error,
            };
            let Some(nodes) = error.awaited_nodes() else {
                return Err(error);
            };
            progress.delay(format!("waiting for the image: no answer from {nodes}"));
            if nodes != logged {
                let error = error_chain(&error);
                warn!(
                    image = name,
                    error, "failed to fetch a cluster image; retrying"
                );
                logged = nodes;
            }
            let delay = backoff.next_jittered(&mut rand::rng());
            time::sleep(delay).await;
            // A user may have loaded the image.
            if let Ok(image) = self.context.engine.images().get(name) {
                return Ok(image);
            }
        }
    }

    /// Resolves `host-gateway` to the node's address in the first of the task's networks that has one.
    async fn host_address(&self, task: &Task) -> Option<Ipv4Addr> {
        let mut lines = task.spec.container.hosts.iter();
        if !lines.any(|line| line.starts_with("host-gateway ")) {
            return None;
        }
        for attachment in &task.attachments {
            let network = attachment.network.to_string();
            let found = self.context.engine.datapath().host_address(&network);
            if let Some(address) = found.await {
                return Some(address);
            }
        }
        None
    }

    /// Returns the task's secrets and configs as files, or `None` if the container already exists. Secrets are not saved, so after
    /// a restart of the agent this waits until a manager sends them.
    async fn files(&self, task: &Task) -> Result<Option<Vec<ContainerFile>>, StepError> {
        let mut assignments = self.context.assignments.clone();
        let message = self.local().status.message.clone();
        loop {
            assignments.mark_unchanged();
            let (set, from_manager) = self.context.newest();
            // Assignments omit the secrets of a task that should no longer run, which is no reason to reject it.
            let wants = |other: &Arc<Task>| other.id == task.id && other.desired.wants_run();
            let is_complete = from_manager && set.tasks.iter().any(wants);
            let node = self.context.description.borrow().clone();
            match files::files(task, &set, &node) {
                Ok(files) => {
                    if self.local().status.message != message {
                        self.update_local(|local| local.status.message = message);
                    }
                    return Ok(Some(files));
                }
                Err(FilesError::Missing { kind, name, .. }) if !is_complete => {
                    if let (Some(Phase::Created { .. }), _) = self.container.inspect().await? {
                        return Ok(None);
                    }
                    if self.local().status.message == message {
                        let reason = format!(
                            "waiting for a manager to send {kind} {name}: it is kept in memory \
                             only, and this node's daemon was restarted"
                        );
                        warn!(reason, "delaying the start of the task");
                        self.update_local(|local| local.status.message = reason.into());
                    }
                }
                Err(error) => return Err(StepError::Permanent(error_chain(&error))),
            }
            if assignments.changed().await.is_err() {
                let reason = "the agent is shutting down".to_owned();
                return Err(StepError::Transient(reason));
            }
        }
    }
}

/// Resolves when the task should no longer run, or the agent shuts down.
async fn cancelled(mut updates: watch::Receiver<Assignment>) {
    let _ = updates.wait_for(|assignment| !assignment.wants_run()).await;
}
