//! The [`Workload`] of a standalone container: performs the steps that [`decide`] chooses and publishes the result.

mod connections;
mod exit;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use shoal_image::Image;
use shoal_runtime::{Phase, StartError};
use shoal_types::text::error_chain;
use tokio::{sync::watch, time};
use tracing::warn;

use super::{
    Desired, GoalState, Observed, Run, Status,
    decide::{self, Action, Presence, View},
    entry::Entry,
};
use crate::{
    blueprint::{NetworkMode, Share},
    clock,
    container::{
        Container, StepError,
        health::{Check, Health, HealthStatus},
        make::{self, context::Joins},
        reporter::unknown_exit,
    },
    driver::{Flow, Observation, Plan, Recovery, Step, Workload},
    engine::{Engine, Inner},
    events::{EventKind, Subject, VolumeMounted},
    files::access::Priority,
    image_config::image_labels,
};

/// The interval at which a record or run that could not be saved is written again.
const SAVE_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct Worker {
    engine: Arc<Inner>,
    entry: Arc<Entry>,
    updates: watch::Receiver<Arc<Desired>>,
    /// The record that the current pass works on.
    desired: Arc<Desired>,
    container: Container,
    image: Option<Arc<Image>>,
    run: Run,
    /// The run to return to if the creation in progress fails and is retried.
    previous_run: Option<Run>,
    /// Whether the copy on disk is older than `run`.
    is_run_unsaved: bool,
}

impl Workload for Worker {
    type Action = Action;

    fn container(&mut self) -> &mut Container {
        &mut self.container
    }

    fn refresh(&mut self) -> bool {
        let desired = self.updates.borrow_and_update().clone();
        if Arc::ptr_eq(&desired, &self.desired) {
            return false;
        }
        let subject = subject(&self.engine, &desired, self.image.as_deref());
        self.container.events.subject = Arc::new(subject);
        let is_new_goal = desired.goal != self.desired.goal;
        self.desired = desired;
        is_new_goal
    }

    fn decide(&self, observed: &Observation) -> Plan<Action> {
        let presence = match observed.phase {
            None => Presence::Absent,
            Some(Phase::Created { .. }) => Presence::Created,
            Some(Phase::Running(_)) => Presence::Running,
            Some(Phase::Exited(_)) => Presence::Exited,
        };
        let (goal, now) = (&self.desired.goal, clock::now());
        let view = View {
            goal,
            auto_remove: self.desired.auto_remove && !self.entry.restarting.load(Ordering::Acquire),
            presence,
            run: &self.run,
            is_active: self.entry.observed().status.is_active(),
            now,
        };
        let step = match decide::decide(&view) {
            decide::Step::Act(action) => Step::Act(action),
            decide::Step::Stop { signal, grace } => Step::Stop(self.stop_request(signal, grace)),
            decide::Step::Wait { until } => Step::Wait {
                timeout: until.map(|at| at.since(now)),
            },
        };
        Plan {
            probe: goal.state == GoalState::Running,
            maintain: presence == Presence::Running,
            step,
        }
    }

    async fn act(&mut self, action: Action, observed: &Observation) -> Result<Flow, StepError> {
        let desired = self.desired.clone();
        match action {
            Action::Create => Box::pin(self.create(&desired)).await?,
            Action::Start => self.start(&desired).await?,
            Action::Clear => self.clear(&desired, observed.phase.as_ref()).await?,
            Action::Lose => self.end(&desired, Some(&unknown_exit())).await,
            Action::Remove => return self.remove(&desired).await.map(|()| Flow::Done),
            Action::Retire => {
                let gone = GoalState::Gone { volumes: true };
                // The removal goes ahead even if the goal cannot be saved.
                let _ = self.engine.set_goal(&self.entry, gone).await;
            }
            Action::CancelRestart => self.cancel_restart(),
        }
        Ok(Flow::Inspect)
    }

    /// Handles a failed step. A final failure aborts a start. Any other command that is waiting for the container returns the
    /// error.
    async fn failed(&mut self, error: &str, is_final: bool) -> Recovery {
        let desired = self.desired.clone();
        if let Some(run) = self.previous_run.take().filter(|_| !is_final) {
            self.release_networks(&desired).await;
            self.run = run;
        }
        if is_final && desired.goal.state == GoalState::Running {
            if self.run.start != desired.goal.starts && self.entry.observed().pid == 0 {
                // The start failed before a run was created, so create one in which to record the failure.
                self.run = Run {
                    start: desired.goal.starts,
                    is_first: self.run.has_never_started(),
                    ..Run::default()
                };
            }
            if self.run.end.is_none() && self.run.started.is_none() {
                self.fail_start(&desired, error, 128).await;
                return Recovery::Reset;
            }
        }
        self.show(|observed| error.clone_into(&mut observed.last_error));
        if is_final {
            self.entry.stuck.send_replace(error.to_owned());
        }
        Recovery::Retry
    }

    async fn maintain(&mut self, observed: &Observation) -> Result<(), StepError> {
        let Some(process) = observed.running() else {
            return Ok(());
        };
        let started_at = clock::from_jiff(process.started_at);
        self.run.started.get_or_insert(started_at);
        let desired = self.desired.clone();
        let connected = match desired.blueprint.network {
            NetworkMode::Own => self.keep_connected(&desired).await,
            _ => Ok(()),
        };
        let last_error = connected.clone().err().map(StepError::into_text);
        self.show_running(process.pid, observed.paused, last_error.unwrap_or_default());
        connected
    }

    fn health_check(&self) -> Option<(Check, Health)> {
        let own = self.desired.blueprint.spec.health.as_ref();
        let check = Check::of(own, self.image.as_deref())?;
        Some((check, Health::new(self.run.healthy)))
    }

    fn set_health(&mut self, health: &Health) {
        self.show(|observed| observed.health = Some(health.clone()));
        if health.status == HealthStatus::Healthy && !self.run.healthy {
            self.run.healthy = true;
            self.save();
        }
    }

    fn settled(&mut self, observed: &Observation) {
        if observed.phase.is_none() {
            self.engine.note_unused_volumes(&self.desired);
        }
    }

    async fn changed(&mut self) {
        let unsaved_run = self.is_run_unsaved.then(|| self.run.clone());
        tokio::select! {
            () = save_again(&self.engine, &self.entry, unsaved_run) => self.is_run_unsaved = false,
            () = self.entry.wake.notified() => {}
            _ = self.updates.changed() => {}
        }
    }
}

impl Worker {
    pub(crate) fn new(inner: Arc<Inner>, entry: Arc<Entry>, is_new: bool) -> Self {
        let desired = entry.desired();
        let image = inner.tools.images.get(&desired.image_id).ok();
        let run = entry.observed().run.clone();
        let subject = subject(&inner, &desired, image.as_deref());
        let engine = Engine { inner };
        let mut container = Container::new(&engine, subject, run.end.is_some());
        container.events.skip_created();
        if is_new {
            container.is_absent = true;
            container.events.emit(EventKind::Created);
        }
        Self {
            updates: entry.desired.subscribe(),
            desired,
            engine: engine.inner,
            entry,
            container,
            image,
            run,
            previous_run: None,
            is_run_unsaved: false,
        }
    }

    /// Begins a new run and creates its container.
    async fn create(&mut self, desired: &Desired) -> Result<(), StepError> {
        self.previous_run = Some(self.run.clone());
        let is_restart = self.run.start == desired.goal.starts;
        let last = self.run.end.take().filter(|_| is_restart);
        // Errors from here on belong to the new run.
        self.run = Run {
            start: desired.goal.starts,
            is_first: self.run.has_never_started(),
            restarts: last.as_ref().map_or(0, |_| self.run.restarts + 1),
            pause_ms: last.map_or(0, |end| end.pause_ms),
            ..Run::default()
        };
        let image = self.image(desired)?;
        let joins = self.joins(desired).await?;
        self.take_addresses(desired).await?;
        let context = make::RunContext {
            variables: self.engine.link_variables(desired)?,
            ..self.engine.run_context(&self.run, joins)
        };
        let endpoints = self.endpoints(desired).await;
        let entry = self.entry.clone();
        let _files = entry.files.acquire(Priority::Lifecycle).await;
        Box::pin(self.container.create(
            &desired.blueprint,
            &image,
            context,
            Vec::new(),
            &endpoints,
        ))
        .await?;
        self.attach(desired).await?;
        self.open_streams(desired).await?;
        self.previous_run = None;
        Ok(())
    }

    /// Returns the image, which the worker keeps for as long as the container exists.
    fn image(&mut self, desired: &Desired) -> Result<Arc<Image>, StepError> {
        if let Some(image) = &self.image {
            return Ok(image.clone());
        }
        let found = self.engine.tools.images.get(&desired.image_id);
        let image = found.map_err(StepError::permanent)?;
        Ok(self.image.insert(image).clone())
    }

    /// Returns the processes whose namespaces the container joins. Their containers must be running.
    async fn joins(&self, desired: &Desired) -> Result<Joins, StepError> {
        let blueprint = &desired.blueprint;
        let host = &blueprint.host;
        let process = async |share: Share, what: &str| match share {
            Share::Of(other) => self.engine.process_of(other, what).await.map(Some),
            Share::Own | Share::Host => Ok(None),
        };
        let network = match blueprint.network {
            NetworkMode::Of(other) if other == blueprint.id => {
                let text =
                    "cannot join own network: --network container:NAME must name another container";
                return Err(StepError::Permanent(text.to_owned()));
            }
            NetworkMode::Of(other) => {
                let process = self.engine.process_of(other, "network").await?;
                Some((process, self.engine.etc_of(other)))
            }
            _ => None,
        };
        Ok(Joins {
            pid: process(host.pid, "PID").await?,
            ipc: process(host.ipc, "IPC").await?,
            uts: process(host.uts, "UTS").await?,
            network,
            files: self.engine.shared_files(blueprint.network),
        })
    }

    /// Connects waiting clients to the streams before the program writes anything.
    async fn open_streams(&mut self, desired: &Desired) -> Result<(), StepError> {
        let spec = &desired.blueprint.spec;
        let (runtime, id) = (&self.engine.tools.runtime, self.entry.id);
        if spec.open_stdin && desired.blueprint.host.stdin_once && !spec.tty {
            let input = runtime.input(id.as_str()).await;
            *self.entry.input.lock() = Some(input.map_err(StepError::transient)?);
        }
        self.serve_waiting().await
    }

    async fn serve_waiting(&mut self) -> Result<(), StepError> {
        let mut waiting = std::mem::take(&mut *self.entry.waiting.lock());
        waiting.retain(|(_, sender)| !sender.is_closed());
        let mut connected = Vec::new();
        for index in 0..waiting.len() {
            match self.engine.connect(&self.entry, waiting[index].0).await {
                Ok(streams) => connected.push(streams),
                Err(error) => {
                    // Put the clients back in the queue, because this step will be retried, possibly with a new container.
                    self.entry.waiting.lock().append(&mut waiting);
                    return Err(error);
                }
            }
        }
        for ((_, sender), streams) in waiting.into_iter().zip(connected) {
            // The client may have disconnected.
            let _ = sender.send(streams);
        }
        Ok(())
    }

    async fn start(&mut self, desired: &Desired) -> Result<(), StepError> {
        if self.run.start != desired.goal.starts || self.run.end.is_some() {
            // The container was created for a start that was cancelled or has failed.
            return self.clear(desired, None).await;
        }
        self.attach(desired).await?;
        let mut prepared = self.container.limit_layer(&desired.blueprint).await;
        if prepared.is_ok() {
            prepared = self.publish(desired).await;
        }
        if let Err(error) = prepared {
            self.fail_start(desired, &error.into_text(), 128).await;
            return Ok(());
        }
        self.save();
        match self.container.start().await {
            Ok(started) => {
                self.run.started = Some(clock::from_jiff(started.started_at));
                self.save();
                self.show_running(started.pid, false, String::new());
                // Clients may have attached during the start.
                let served = self.serve_waiting().await;
                if served.is_err() {
                    self.entry.waiting.lock().clear();
                }
                served
            }
            Err(StartError::Exec { message, exit_code }) => {
                self.fail_start(desired, &message, exit_code).await;
                Ok(())
            }
            Err(error) => Err(StepError::transient(error)),
        }
    }

    /// Saves the run. A failed write is retried while the worker waits.
    fn save(&mut self) {
        let desired = self.entry.desired();
        let saved = self.engine.records.store_run(&desired, &self.run);
        self.is_run_unsaved = saved.is_err();
        if let Err(error) = saved {
            warn!(
                container.id = %self.entry.id,
                error = error_chain(&error),
                "failed to save the container's runtime state; retrying"
            );
        }
    }

    fn show_running(&self, pid: u32, paused: bool, last_error: String) {
        let status = if paused {
            Status::Paused
        } else {
            Status::Running
        };
        let run = &self.run;
        let before = self.entry.observed();
        let is_current = (before.status, before.pid) == (status, pid)
            && before.run == *run
            && before.last_error == last_error;
        if !is_current {
            self.show(|observed| {
                (observed.status, observed.pid) = (status, pid);
                (observed.run, observed.last_error) = (run.clone(), last_error);
            });
        }
        if before.pid != pid || before.run.attachments != run.attachments {
            self.engine.wake_linked(&self.entry);
        }
    }

    fn show(&self, edit: impl FnOnce(&mut Observed)) {
        self.entry
            .observed
            .send_modify(|observed| edit(Arc::make_mut(observed)));
    }
}

/// Retries failed writes of the record and of `run`. The future completes when they succeed, and stays pending if no write has
/// failed.
async fn save_again(engine: &Arc<Inner>, entry: &Arc<Entry>, run: Option<Run>) {
    let is_unsaved = || entry.is_unsaved.load(Ordering::Acquire);
    if run.is_none() && !is_unsaved() {
        std::future::pending::<()>().await;
    }
    loop {
        time::sleep(SAVE_RETRY).await;
        let store = |run| engine.records.store_run(&entry.desired(), run).is_ok();
        let is_run_saved = run.as_ref().is_none_or(store);
        if (!is_unsaved() || engine.change(entry, |_| {}).await.is_ok()) && is_run_saved {
            return;
        }
    }
}

/// The description of the container in events.
pub(crate) fn subject(engine: &Inner, desired: &Desired, image: Option<&Image>) -> Subject {
    let blueprint = &desired.blueprint;
    let mut labels = image_labels(image);
    labels.extend(blueprint.spec.labels.clone());
    let network = |membership: &super::Membership| {
        let id = membership.network.clone();
        let name = engine.networks.known(&id).map(|network| network.name);
        (id.clone(), name.unwrap_or(id))
    };
    let volumes = blueprint.mounts.iter().filter_map(|mount| {
        Some(VolumeMounted {
            name: mount.volume_name()?.to_owned(),
            target: mount.target.clone(),
            read_only: mount.read_only,
        })
    });
    Subject {
        id: blueprint.id,
        name: blueprint.name.clone(),
        image: blueprint.spec.image.clone(),
        labels,
        networks: desired.networks.iter().map(network).collect(),
        volumes: volumes.collect(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use shoal_types::{
        ContainerId, Timestamp,
        spec::{ContainerSpec, Resources},
    };

    use super::*;
    use crate::{
        blueprint::{Blueprint, HostOptions},
        standalone::{Goal, RestartPolicy},
    };

    pub(crate) fn desired(n: u8) -> Desired {
        Desired {
            blueprint: Blueprint {
                id: ContainerId::from_random([n; 32]),
                name: format!("c{n}"),
                spec: ContainerSpec::new("busybox"),
                mounts: Vec::new(),
                host: HostOptions::default(),
                limits: Resources::default(),
                reservations: Resources::default(),
                log: None,
                network: NetworkMode::Own,
                keeps_layer: true,
            },
            created: Timestamp(1),
            image_id: "sha256:00".to_owned(),
            networks: Vec::new(),
            ports: Vec::new(),
            links: Vec::new(),
            restart: RestartPolicy::No,
            auto_remove: false,
            request: serde_json::json!({"Config": {"Image": "busybox"}}),
            goal: Goal::new(GoalState::Running, 1, "b".to_owned()),
        }
    }
}
