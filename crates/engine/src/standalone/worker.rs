//! The task that runs one user's container: it carries out the steps that `decide` chooses and publishes the result.

mod connections;
mod ending;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use shoal_image::Image;
use shoal_runtime::{Phase, StartError};
use shoal_types::Timestamp;
use tokio::{sync::watch, time};
use tracing::warn;

use super::{
    Desired, End, GoalState, Observed, Run, Status,
    decide::{self, Presence, Step, View},
    entry::Entry,
};
use crate::{
    Inner,
    blueprint::{NetworkMode, Share},
    clock,
    container::{
        Container, StepError,
        health::{Check, Health, HealthStatus, Monitor},
        make::{self, Joins},
    },
    error_chain,
    events::{EventKind, Subject, VolumeMounted},
    files::Priority,
};

/// Pause after a step failed for a reason of the node, for example while the supervisor restarts.
const RETRY: Duration = Duration::from_millis(200);
/// After this many failed steps, a start fails and other waiting commands return the error.
const ATTEMPTS: u32 = 8;
/// The interval at which a record or run that could not be saved is written again.
const SAVE_RETRY: Duration = Duration::from_secs(1);

pub(crate) struct Worker {
    engine: Arc<Inner>,
    entry: Arc<Entry>,
    desired: watch::Receiver<Arc<Desired>>,
    /// The record that `container.subject` was made from.
    known: Arc<Desired>,
    container: Container,
    image: Option<Arc<Image>>,
    run: Run,
    monitor: Option<Monitor>,
    /// Failed steps since the goal changed or was last reached. Steps that only undo a failed one do not reset it.
    failures: u32,
    /// The run on disk is older than `run`.
    is_run_unsaved: bool,
    /// The stop order that was carried out, and its deadline.
    stopping: Option<(GoalState, Option<time::Instant>)>,
}

enum Then {
    GoOn,
    /// The container was removed.
    End,
}

impl Worker {
    pub(crate) fn new(engine: Arc<Inner>, entry: Arc<Entry>, is_new: bool) -> Self {
        let desired = entry.desired();
        let image = engine.tools.images.get(&desired.image_id).ok();
        let run = entry.observed().run.clone();
        let subject = subject(&engine, &desired, image.as_deref());
        let container = Container::new(engine.tools.clone(), subject, run.end.is_some());
        if is_new {
            container.emit(EventKind::Created);
        }
        Self {
            desired: entry.desired.subscribe(),
            known: desired,
            engine,
            entry,
            container,
            image,
            run,
            monitor: None,
            failures: 0,
            is_run_unsaved: false,
            stopping: None,
        }
    }

    /// Runs until the container was removed or the engine shuts down.
    pub(crate) async fn run(mut self) {
        loop {
            let desired = self.desired.borrow_and_update().clone();
            if !Arc::ptr_eq(&desired, &self.known) {
                if desired.goal != self.known.goal {
                    self.failures = 0;
                }
                let subject = subject(&self.engine, &desired, self.image.as_deref());
                self.container.subject = Arc::new(subject);
                self.known = desired.clone();
            }
            match self.advance(&desired).await {
                Ok(Then::GoOn) => {}
                Ok(Then::End) => return,
                Err(error) => self.failed(&desired, error).await,
            }
        }
    }

    /// Retries a failed step after a pause; after too many failures the start counts as failed.
    async fn failed(&mut self, desired: &Desired, error: StepError) {
        self.failures += 1;
        let is_final = matches!(error, StepError::Permanent(_)) || self.failures >= ATTEMPTS;
        let error = error.into_text();
        if self.failures <= ATTEMPTS || self.entry.observed().trouble != error {
            warn!(container.id = %self.entry.id, error, failures = self.failures, "container step failed");
        }
        let is_waiting = self.run.start != desired.goal.starts && self.entry.observed().pid == 0;
        if is_final && desired.goal.state == GoalState::Running && is_waiting {
            // The start has failed before it had a run.
            self.run = Run {
                start: desired.goal.starts,
                ..Run::default()
            };
        }
        let is_starting = self.run.end.is_none() && self.run.started.is_none();
        if is_final && desired.goal.state == GoalState::Running && is_starting {
            self.failures = 0;
            self.give_up(desired, &error, 128).await;
            return;
        }
        self.show(|observed| observed.trouble.clone_from(&error));
        if is_final {
            self.entry.stuck.send_replace(error);
        }
        let pause = RETRY * self.failures.min(ATTEMPTS);
        // Shutdown aborts this task.
        let _ = time::timeout(pause, self.desired.changed()).await;
    }

    async fn advance(&mut self, desired: &Arc<Desired>) -> Result<Then, StepError> {
        let state = self
            .engine
            .tools
            .runtime
            .state(self.entry.id.as_str())
            .await;
        let state = state.map_err(StepError::transient)?;
        let (phase, paused) = state.map_or((None, false), |s| (Some(s.phase), s.paused));
        let place = match &phase {
            None => Presence::Absent,
            Some(Phase::Created { .. }) => Presence::Created,
            Some(Phase::Running(_)) => Presence::Running,
            Some(Phase::Exited(_)) => Presence::Exited,
        };
        // `end` reports the end, after it was saved.
        let _ = self.container.notice(phase.as_ref());
        self.container.was_told_of();
        if place != Presence::Running {
            self.monitor = None;
            self.stopping = None;
        }
        if let Some(Phase::Running(started)) = &phase {
            self.keep_running(desired, started, paused).await;
        }
        let view = View {
            goal: &desired.goal,
            auto_remove: desired.auto_remove && !self.entry.restarting.load(Ordering::Acquire),
            presence: place,
            run: &self.run,
            now: clock::now(),
        };
        match decide::decide(&view) {
            Step::Create => self.make(desired).await?,
            Step::Start => self.start(desired).await?,
            Step::Stop { signal, grace } => self.stop(desired, signal, grace).await?,
            Step::Clear => self.clear(desired, phase).await?,
            Step::Lose => {
                let end = End {
                    at: clock::now(),
                    code: 255,
                    ..End::default()
                };
                self.end(desired, end, None).await;
            }
            Step::Remove => {
                self.remove(desired).await?;
                return Ok(Then::End);
            }
            Step::Retire => {
                let gone = GoalState::Gone { volumes: true };
                // The removal goes ahead in any case.
                let _ = self.engine.set_goal(&self.entry, gone).await;
            }
            Step::Wait { until } => {
                self.failures = 0;
                let is_over = place == Presence::Absent && until.is_none();
                if is_over && self.entry.observed().status.is_active() {
                    self.take_back_restart();
                }
                self.wait(place, until).await;
            }
        }
        Ok(Then::GoOn)
    }

    /// Cancels a pending restart.
    fn take_back_restart(&mut self) {
        if let Some(end) = &mut self.run.end {
            end.again = None;
        }
        self.save();
        let run = self.run.clone();
        self.show(|observed| {
            (observed.status, observed.run, observed.pid) = (Status::Exited, run, 0)
        });
    }

    /// Waits for the container's end, a changed record, a health result, or the time of the next restart.
    async fn wait(&mut self, place: Presence, until: Option<Timestamp>) {
        let (runtime, id) = (self.engine.tools.runtime.clone(), self.entry.id);
        let has_networks = self.known.blueprint.network == NetworkMode::Own;
        let is_loose = has_networks && !self.container.is_attached();
        let ended = async {
            if place == Presence::Running {
                // Waiting for an ended container returns at once. An error shows in the next pass.
                if runtime.wait(id.as_str()).await.is_err() {
                    time::sleep(RETRY).await;
                }
            } else {
                std::future::pending::<()>().await;
            }
        };
        let pause = async {
            match until {
                Some(at) => time::sleep(at.since(clock::now())).await,
                // After a restart of the daemon, networks of the swarm are there once a manager has told of them.
                None if place == Presence::Running && is_loose => time::sleep(5 * RETRY).await,
                None => std::future::pending().await,
            }
        };
        let unsaved_run = self.is_run_unsaved.then(|| self.run.clone());
        tokio::select! {
            () = ended => {}
            () = save_again(&self.engine, &self.entry, unsaved_run) => self.is_run_unsaved = false,
            () = pause => {}
            () = self.entry.look.notified() => {}
            () = health_change(self.monitor.as_mut()) => {}
            _changed = self.desired.changed() => {}
        }
    }

    async fn make(&mut self, desired: &Arc<Desired>) -> Result<(), StepError> {
        let before = self.run.clone();
        let is_restart = self.run.start == desired.goal.starts;
        let last = self.run.end.take().filter(|_| is_restart);
        // Errors from here on belong to the new run.
        self.run = Run {
            start: desired.goal.starts,
            restarts: last.as_ref().map_or(0, |_| self.run.restarts + 1),
            pause_ms: last.map_or(0, |end| end.pause_ms),
            ..Run::default()
        };
        let made = self.make_run(desired).await;
        if matches!(made, Err(StepError::Transient(_))) && self.failures + 1 < ATTEMPTS {
            // The next pass decides again from the state before.
            self.give_up_places(desired).await;
            self.run = before;
        }
        made
    }

    async fn make_run(&mut self, desired: &Arc<Desired>) -> Result<(), StepError> {
        let image = self.image(desired)?;
        let joins = self.joins(desired).await?;
        let asked = self.ask_managers(desired).await;
        asked.map_err(StepError::permanent)?;
        self.take_addresses(desired).map_err(StepError::permanent)?;
        let place = make::RunContext {
            variables: self.engine.link_variables(desired)?,
            ..self.engine.place(&self.run, joins)
        };
        let group = self.group(desired).await;
        let entry = self.entry.clone();
        let _files = entry.files.acquire(Priority::Lifecycle).await;
        let blueprint = &desired.blueprint;
        let made = self
            .container
            .make(blueprint, &image, place, Vec::new(), group);
        made.await?;
        self.attach(desired).await?;
        self.connect(desired).await
    }

    /// The image, held for as long as the container exists.
    fn image(&mut self, desired: &Desired) -> Result<Arc<Image>, StepError> {
        if let Some(image) = &self.image {
            return Ok(image.clone());
        }
        let found = self.engine.tools.images.get(&desired.image_id);
        let image = found.map_err(StepError::permanent)?;
        self.image = Some(image.clone());
        Ok(image)
    }

    /// The processes whose namespaces the container joins; their containers must run.
    async fn joins(&self, desired: &Desired) -> Result<Joins, StepError> {
        let blueprint = &desired.blueprint;
        let host = &blueprint.host;
        let process = async |share: Share, what: &str| match share {
            Share::Of(other) => self.engine.process_of(other, what).await.map(Some),
            Share::Own | Share::Host => Ok(None),
        };
        let network = match blueprint.network {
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
        })
    }

    /// Connects waiting clients to the streams before the program writes anything.
    async fn connect(&mut self, desired: &Desired) -> Result<(), StepError> {
        let spec = &desired.blueprint.spec;
        let (runtime, id) = (&self.engine.tools.runtime, self.entry.id);
        if spec.open_stdin && desired.blueprint.host.stdin_once && !spec.tty {
            let input = runtime.input(id.as_str()).await;
            *self.entry.input() = Some(input.map_err(StepError::transient)?);
        }
        self.serve_waiting().await
    }

    async fn serve_waiting(&mut self) -> Result<(), StepError> {
        let mut waiting = std::mem::take(&mut *self.entry.waiting());
        waiting.retain(|(_, sender)| !sender.is_closed());
        let mut connected = Vec::new();
        for index in 0..waiting.len() {
            match self.engine.connect(&self.entry, waiting[index].0).await {
                Ok(streams) => connected.push(streams),
                Err(error) => {
                    // The step is retried, perhaps with a new container.
                    self.entry.waiting().append(&mut waiting);
                    return Err(error);
                }
            }
        }
        for ((_, sender), streams) in waiting.into_iter().zip(connected) {
            // The client may have gone.
            let _ = sender.send(streams);
        }
        Ok(())
    }

    async fn start(&mut self, desired: &Arc<Desired>) -> Result<(), StepError> {
        if self.run.start != desired.goal.starts || self.run.end.is_some() {
            // Made for a start that was cancelled or has failed.
            return self.clear(desired, None).await;
        }
        self.attach(desired).await?;
        if let Err(error) = self.publish(desired).await {
            self.give_up(desired, &error, 128).await;
            return Ok(());
        }
        self.save();
        match self.container.start().await {
            Ok(started) => {
                self.run.started = Some(from_jiff(started.started_at));
                self.save();
                self.show_running(started.pid, false, String::new());
                // Clients may have come during the start.
                let served = self.serve_waiting().await;
                if served.is_err() {
                    self.entry.waiting().clear();
                }
                served
            }
            Err(StartError::Exec { message, exit_code }) => {
                self.give_up(desired, &message, exit_code).await;
                Ok(())
            }
            Err(error) => Err(StepError::transient(error)),
        }
    }

    /// Keeps a running container connected, published and checked, also after a restart of the daemon.
    async fn keep_running(
        &mut self,
        desired: &Arc<Desired>,
        started: &shoal_runtime::Started,
        paused: bool,
    ) {
        if self.run.started.is_none() {
            self.run.started = Some(from_jiff(started.started_at));
        }
        let mut trouble = String::new();
        if desired.blueprint.network == NetworkMode::Own
            && let Err(error) = self.keep_connected(desired).await
        {
            // The container runs on with its old connections.
            if self.entry.observed().trouble != error {
                warn!(container.id = %self.entry.id, error, "failed to update the container's networks");
            }
            trouble = error;
        }
        if paused {
            // Probes would freeze with the container.
            self.monitor = None;
        } else if desired.goal.state == GoalState::Running {
            self.watch_health(desired, started);
        }
        self.show_running(started.pid, paused, trouble);
    }

    fn watch_health(&mut self, desired: &Desired, started: &shoal_runtime::Started) {
        if self.monitor.is_none() {
            let fields = self
                .image
                .as_ref()
                .map(|image| image.config.docker().clone());
            let check = Check::of(
                desired.blueprint.spec.health.as_ref(),
                &fields.unwrap_or_default(),
            );
            let Some(check) = check else {
                return;
            };
            let age = jiff::Timestamp::now().duration_since(started.started_at);
            let age = Duration::try_from(age).unwrap_or_default();
            let health = Health::new(self.run.healthy);
            let runtime = self.engine.tools.runtime.clone();
            self.monitor = Some(Monitor::start(runtime, self.entry.id, check, age, health));
        }
        let Some(monitor) = &mut self.monitor else {
            return;
        };
        let health = monitor.health.borrow_and_update().clone();
        let before = self
            .entry
            .observed()
            .health
            .as_ref()
            .map(|health| health.status);
        let (status, was_healthy) = (health.status, self.run.healthy);
        self.show(|observed| observed.health = Some(health));
        if status == HealthStatus::Healthy && !was_healthy {
            self.run.healthy = true;
            self.save();
        }
        let is_known = before.is_none() && (status == HealthStatus::Starting || was_healthy);
        if before != Some(status) && !is_known {
            self.container.emit(EventKind::Health(status));
        }
    }

    /// A failed write is retried while the worker waits.
    fn save(&mut self) {
        let saved = self
            .engine
            .records
            .store_run(&self.entry.desired(), &self.run);
        self.is_run_unsaved = saved.is_err();
        if let Err(error) = saved {
            warn!(
                error = error_chain(&error),
                "failed to save the container's run"
            );
        }
    }

    fn show_running(&self, pid: u32, paused: bool, trouble: String) {
        let status = if paused {
            Status::Paused
        } else {
            Status::Running
        };
        let run = &self.run;
        let before = self.entry.observed();
        self.entry.observed.send_if_modified(|observed| {
            if observed.status == status
                && observed.pid == pid
                && observed.run == *run
                && observed.trouble == trouble
            {
                return false;
            }
            *observed = Arc::new(Observed {
                status,
                pid,
                run: run.clone(),
                trouble,
                ..(**observed).clone()
            });
            true
        });
        if before.pid != pid || before.run.places != run.places {
            self.engine.wake_linked(&self.entry);
        }
    }

    fn show(&self, edit: impl FnOnce(&mut Observed)) {
        self.entry
            .observed
            .send_modify(|observed| edit(Arc::make_mut(observed)));
    }
}

/// Retries failed writes of the record and of `run`. Resolves when they have succeeded; never if none had failed.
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

/// Resolves when the health monitor has a new result.
async fn health_change(monitor: Option<&mut Monitor>) {
    let ended = match monitor {
        Some(monitor) => monitor.health.changed().await.is_err(),
        None => true,
    };
    if ended {
        std::future::pending::<()>().await;
    }
}

pub(crate) fn from_jiff(at: jiff::Timestamp) -> Timestamp {
    Timestamp(i64::try_from(at.as_nanosecond()).unwrap_or(i64::MAX))
}

/// The description of the container in events.
pub(crate) fn subject(engine: &Inner, desired: &Desired, image: Option<&Image>) -> Subject {
    let blueprint = &desired.blueprint;
    let config = image.and_then(|image| image.config.oci().config().clone());
    let of_image = config.and_then(|config| config.labels().clone());
    let mut labels: std::collections::BTreeMap<_, _> =
        of_image.unwrap_or_default().into_iter().collect();
    labels.extend(blueprint.spec.labels.clone());
    let network = |membership: &super::Membership| {
        let id = membership.network.clone();
        let name = engine.networks.known(&id).map(|network| network.name);
        (id.clone(), name.unwrap_or(id))
    };
    let volumes = blueprint
        .mounts
        .iter()
        .filter_map(|mount| match &mount.source {
            crate::blueprint::MountSource::Volume(volume) => Some(VolumeMounted {
                name: volume.name.clone(),
                target: mount.target.clone(),
                read_only: mount.read_only,
            }),
            _ => None,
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
        ContainerId,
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
