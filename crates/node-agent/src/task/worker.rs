//! One task's worker: asks the machine what to do, has the engine do it, reports.

mod prepare;
mod removal;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use shoal_engine::{
    container::{
        Container, StepError,
        health::{Check, Health, HealthStatus, Monitor},
    },
    datapath::{ContainerEndpoints, Endpoint, HostPort, PortUser},
    error_chain,
    events::EventKind,
    image::Image,
    runtime::{Phase, StartError},
};
use shoal_types::{
    ContainerStatus, TaskId, TaskState, TaskStatus,
    object::{NodeDescription, Task},
    wire::Assignments,
};
use tokio::{sync::watch, time};
use tracing::{info, warn};

use super::{
    blueprint, container_id,
    machine::{self, Action, Container as Observed},
    ports,
    requests::Requests,
};
use crate::{network, saved::Saved, session::Outbox};

/// Pause after an effect of the node itself failed (the supervisor is being restarted, say).
const RETRY: Duration = Duration::from_millis(200);

/// An effect that fails this often in a row fails the task.
const ATTEMPTS: u32 = 8;

/// Polling interval for a running container that is paused, or whose networks could not be taken over.
const POLL: Duration = Duration::from_secs(1);

/// What every worker needs of its node.
pub(crate) struct Tools {
    pub(crate) engine: Arc<shoal_engine::Tools>,
    /// Users' containers, which may mount volumes of tasks.
    pub(crate) containers: shoal_engine::Engine,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) description: watch::Receiver<NodeDescription>,
    pub(crate) saved: Saved,
    pub(crate) assignments: watch::Receiver<Option<Arc<Assignments>>>,
    /// Published ports that programs of the node have.
    pub(crate) taken: watch::Receiver<BTreeMap<HostPort, PortUser>>,
    /// The set that an earlier agent saved, which is without secrets.
    pub(crate) loaded: Option<Arc<Assignments>>,
}

impl Tools {
    /// The newest set, and whether a manager sent it to this agent.
    fn newest(&self) -> (Arc<Assignments>, bool) {
        let newest = self.assignments.borrow().clone().unwrap_or_default();
        let loaded = self.loaded.as_ref();
        let is_loaded = loaded.is_some_and(|loaded| Arc::ptr_eq(loaded, &newest));
        (newest, !is_loaded)
    }
}

/// What a task is to become; the newest wins.
#[derive(Debug, Clone)]
pub(crate) enum Assignment {
    Task(Arc<Task>),
    /// The manager has forgotten the task: stop it, and leave nothing.
    Nothing,
}

impl Assignment {
    fn wants_run(&self) -> bool {
        matches!(self, Self::Task(task) if task.desired.wants_run())
    }
}

/// Whether a worker has more to do.
enum Then {
    GoOn,
    /// Nothing of the task is left, or the agent goes down and what runs goes on.
    End,
}

/// What a worker shows of its task.
#[derive(Debug, Clone)]
pub(crate) struct Shown {
    pub(crate) task: Arc<Task>,
    pub(crate) status: TaskStatus,
    pub(crate) image: Option<Arc<Image>>,
    pub(crate) health: Option<Health>,
    /// An earlier agent has seen its container healthy.
    pub(crate) was_healthy: bool,
    /// The task has ended, and its container no longer exists.
    pub(crate) is_removed: bool,
    /// The `HostConfig` fields that `update` has changed on its container.
    pub(crate) updated: serde_json::Map<String, serde_json::Value>,
}

impl Shown {
    pub(crate) fn exit_code(&self) -> i32 {
        let container = self.status.container.as_ref();
        container.map_or(0, |container| container.exit_code)
    }

    /// Its state as far as new connections go: they come to a task that runs, unless it is known to be unhealthy.
    pub(crate) fn reachable(&self) -> TaskState {
        match (self.status.state, self.health_status()) {
            (TaskState::Running, Some(HealthStatus::Unhealthy)) => TaskState::Starting,
            // A restart is no reason to send nobody there until its worker has looked.
            (TaskState::Starting, None) if self.was_healthy => TaskState::Running,
            (state, _) => state,
        }
    }

    /// What the last health check printed, behind a colon and on one line; nothing if it printed nothing.
    fn check_output(&self) -> String {
        const MOST: usize = 200;
        let last = self.health.as_ref().and_then(|health| health.log.back());
        let words = last
            .map_or("", |probe| probe.output.as_str())
            .split_whitespace();
        let words: Vec<&str> = words.collect();
        let output: String = words.join(" ").chars().take(MOST).collect();
        if output.is_empty() {
            output
        } else {
            format!(": {output}")
        }
    }

    /// Why a task whose program runs is still starting, once a health check has counted against it.
    fn unproven(&self) -> Option<String> {
        let health = self.health.as_ref()?;
        let is_waiting = self.status.state == TaskState::Starting && health.failing_streak > 0;
        is_waiting.then(|| format!("the health check has not passed yet{}", self.check_output()))
    }

    fn health_status(&self) -> Option<HealthStatus> {
        self.health.as_ref().map(|health| health.status)
    }
}

pub(crate) struct Worker {
    tools: Arc<Tools>,
    id: TaskId,
    container: Container,
    wanted: watch::Receiver<Assignment>,
    shown: Arc<Mutex<Shown>>,
    /// Told whenever `shown` changes.
    changed: watch::Sender<u64>,
    failures: u32,
    requests: Arc<Requests>,
    /// When to inspect a running container again, even if nothing has changed.
    poll_at: Option<time::Instant>,
    /// Asks how the container is, while it runs and is to run.
    monitor: Option<Monitor>,
}

impl Worker {
    pub(crate) fn new(
        tools: Arc<Tools>,
        id: TaskId,
        wanted: watch::Receiver<Assignment>,
        shown: Arc<Mutex<Shown>>,
        changed: watch::Sender<u64>,
        requests: Arc<Requests>,
    ) -> Self {
        let (task, ended) = {
            let shown = shown.lock();
            (shown.task.clone(), shown.status.state.is_terminal())
        };
        let image = tools.engine.images.get(&task.spec.container.image).ok();
        let (set, _) = tools.newest();
        let node = tools.description.borrow().clone();
        let subject = blueprint::subject(&task, image.as_deref(), &set, &node);
        // The addresses of a task that has ended went back to the cluster when it did.
        let container = Container::new(tools.engine.clone(), subject, ended);
        Self {
            tools,
            id,
            container,
            wanted,
            shown,
            changed,
            failures: 0,
            requests,
            poll_at: None,
            monitor: None,
        }
    }

    /// Runs until the task is forgotten and nothing of it is left, or the agent goes down.
    pub(crate) async fn run(mut self) {
        loop {
            let wanted = self.wanted.borrow_and_update().clone();
            let error = match self.advance(&wanted).await {
                Ok(Then::GoOn) => {
                    self.failures = 0;
                    continue;
                }
                Ok(Then::End) => return,
                Err(StepError::Transient(error)) => {
                    self.failures += 1;
                    warn!(error, failures = self.failures, "a step of the task failed");
                    error
                }
                Err(StepError::Permanent(error)) => {
                    self.failures = ATTEMPTS;
                    error
                }
            };
            if wanted.wants_run() {
                if self.failures < ATTEMPTS {
                    self.complain(error);
                } else {
                    self.give_up(error);
                }
            }
            let pause = RETRY * self.failures.min(ATTEMPTS);
            // An agent that goes down is noticed by the next step.
            let _ = time::timeout(pause, self.wanted.changed()).await;
        }
    }

    /// Takes one step.
    async fn advance(&mut self, wanted: &Assignment) -> Result<Then, StepError> {
        let (phase, paused) = self.inspect().await?;
        if let Some(exit) = self.container.notice(phase.as_ref()) {
            drop(self.requests.signalling().await);
            self.detach().await;
            self.container.tell_end(&exit);
        }
        let (observed, age) = seen(phase);
        let task = match wanted {
            Assignment::Task(task) => task.clone(),
            Assignment::Nothing => {
                if observed == Observed::Running {
                    self.stop(paused).await?;
                    // Users may be waiting for the exit code.
                    let (phase, _) = self.inspect().await?;
                    let status = phase.map(|phase| container_status(&self.id, &phase));
                    self.shown().status.container = status;
                }
                self.delete().await?;
                self.tools.saved.forget_task(&self.id);
                self.tools.outbox.forget(&self.id);
                return Ok(Then::End);
            }
        };
        if !Arc::ptr_eq(&self.shown().task, &task) {
            self.show(|shown| shown.task = task.clone());
        }
        // One that was left by an earlier agent: its name questions are answered here from now on. It
        // runs and is reachable as it was, so trouble with this is no reason to end it.
        if wanted.wants_run()
            && !self.container.is_attached()
            && matches!(observed, Observed::Created | Observed::Running)
            && let Err(error) = self.attach(&task).await
        {
            let error = error.into_text();
            warn!(error, "the container's networks are not taken over yet");
            self.poll_at = Some(time::Instant::now() + POLL);
        }
        if observed == Observed::Running
            && wanted.wants_run()
            && let Err(error) = self.publish(&task)
        {
            // They lead to the container as before.
            let error = error_chain(&error);
            warn!(error, "failed to reserve the container's host ports");
            self.container.give_up_ports();
        }
        let state = self.status().state;
        if paused && self.shown().health.is_some() {
            // Probes would freeze with the container. `commit` resumes it without waking this worker.
            self.monitor = None;
            self.poll_at = Some(time::Instant::now() + POLL);
        } else if observed == Observed::Running && wanted.wants_run() && !state.is_terminal() {
            self.watch_health(&task, age);
        } else {
            self.monitor = None;
        }
        let health = self.shown().health_status();
        let action = if self.requests.removal().is_some() && !self.shown().is_removed {
            machine::remove(task.desired, state, observed)
        } else {
            machine::decide(task.desired, state, observed, health)
        };
        match action {
            Action::Enter {
                state,
                message,
                err,
            } => {
                let said = self.shown().check_output();
                let err = if err.ends_with(machine::UNHEALTHY) {
                    err + &said
                } else {
                    err
                };
                self.enter(state, message, err).await?;
            }
            Action::Prepare => self.prepare(&task).await?,
            Action::Start => self.start(&task).await?,
            Action::Stop => self.stop(paused).await?,
            Action::Delete => self.delete().await?,
            Action::Wait => {
                self.complain(String::new());
                if state.is_terminal() && observed == Observed::Absent {
                    self.mark_removed();
                }
                tokio::select! {
                    () = self.requests.woken() => {}
                    changed = self.wanted.changed() => if changed.is_err() {
                        return Ok(Then::End);
                    }
                }
            }
            Action::AwaitExit => return self.await_exit(&task).await,
        }
        Ok(Then::GoOn)
    }

    /// Returns the container's phase, and whether it is paused.
    async fn inspect(&self) -> Result<(Option<Phase>, bool), StepError> {
        let id = self.container.id();
        let state = self.tools.engine.runtime.state(id.as_str()).await;
        let state = state.map_err(StepError::transient)?;
        Ok(state.map_or((None, false), |state| (Some(state.phase), state.paused)))
    }

    async fn await_exit(&mut self, task: &Task) -> Result<Then, StepError> {
        let mut taken = self.tools.taken.clone();
        let unpublished = {
            let (set, _) = self.tools.newest();
            network::unpublished(task, &set, &taken.borrow_and_update())
        };
        let unproven = self.shown().unproven();
        self.set_trouble(
            unproven
                .filter(|_| unpublished.is_empty())
                .unwrap_or(unpublished),
        );
        let (runtime, id) = (self.tools.engine.runtime.clone(), self.container.id());
        let exit = runtime.wait(id.as_str());
        let again = self.poll_at.take();
        tokio::select! {
            // Waiting again for a container that has ended answers at once.
            exit = exit => { exit.map_err(StepError::transient)?; }
            () = until(again) => {}
            () = self.requests.woken() => {}
            () = health_change(self.monitor.as_mut()) => {}
            // Ends only with the agent, which ends this worker, too.
            Ok(()) = taken.changed() => {}
            // What was seen is remembered by the watch.
            changed = self.wanted.changed() => if changed.is_err() {
                return Ok(Then::End);
            }
        }
        Ok(Then::GoOn)
    }

    /// Shows the newest health of a container that is to be asked for it, and sees to it that it is.
    fn watch_health(&mut self, task: &Task, age: Duration) {
        if self.monitor.is_none() {
            let spec = &task.spec.container;
            let of_image = self.known_image();
            let fields = of_image.map(|image| image.config.docker().clone());
            let check = Check::of(spec.health.as_ref(), &fields.unwrap_or_default());
            let Some(check) = check else {
                return;
            };
            let health = Health::new(self.shown().was_healthy);
            let (runtime, id) = (self.tools.engine.runtime.clone(), self.container.id());
            self.monitor = Some(Monitor::start(runtime, id, check, age, health));
        }
        let Some(monitor) = &mut self.monitor else {
            return;
        };
        let health = monitor.health.borrow_and_update().clone();
        let healthy = health.status == HealthStatus::Healthy;
        if self.shown().health_status() == Some(health.status) {
            // Nobody has anything to do for one more result.
            self.shown().health = Some(health);
        } else {
            // An earlier agent told that it was healthy.
            let was_known = healthy && self.shown().health.is_none() && self.shown().was_healthy;
            let status = health.status;
            self.show(|shown| shown.health = Some(health));
            if status != HealthStatus::Starting && !was_known {
                self.container.emit(EventKind::Health(status));
            }
        }
        if healthy && !self.shown().was_healthy {
            self.shown().was_healthy = true;
            if let Err(error) = self.tools.saved.store_healthy(&self.id) {
                let error = error_chain(&error);
                warn!(error, "failed to save that the task is healthy");
            }
        }
    }

    fn known_image(&self) -> Option<Arc<Image>> {
        let shown = self.shown();
        let name = &shown.task.spec.container.image;
        let known = shown.image.clone();
        known.or_else(|| self.tools.engine.images.get(name).ok())
    }

    async fn attach(&mut self, task: &Task) -> Result<(), StepError> {
        if self.container.is_attached() {
            return Ok(());
        }
        self.container.attach(self.group(task)).await
    }

    /// Its places in networks.
    fn group(&self, task: &Task) -> ContainerEndpoints {
        let (set, _) = self.tools.newest();
        ContainerEndpoints {
            owner: self.container.id().to_string(),
            endpoints: endpoints(task),
            group: network::stack(task).into(),
            search: network::search(task, &set),
            names: BTreeMap::new(),
            dns: nameservers(task),
        }
    }

    /// Takes the ports of the node that are to lead to the task, those of an earlier agent if it has any.
    fn publish(&mut self, task: &Task) -> Result<(), shoal_engine::container::ports::PortError> {
        if self.container.holds_ports() {
            return Ok(());
        }
        let known = self.status().ports;
        let wanted = if known.is_empty() {
            ports::wanted(task).cloned().collect()
        } else {
            known.clone()
        };
        let bindings: Vec<_> = wanted.iter().map(ports::binding).collect();
        let taken = self.container.publish(&bindings)?;
        let ports = ports::numbered(wanted, &taken);
        if ports != known {
            if let Err(error) = self.tools.saved.store_ports(&self.id, &ports) {
                let error = error_chain(&error);
                warn!(error, "failed to save which ports lead to the task");
            }
            self.show(|shown| shown.status.ports = ports);
        }
        Ok(())
    }

    async fn start(&mut self, task: &Task) -> Result<(), StepError> {
        if let Err(error) = self.publish(task) {
            let error = self.container.port_trouble(error).await;
            return self.enter(TaskState::Failed, "starting", error).await;
        }
        // After a reboot the task gets a new container, with the service's limits.
        let was_updated = !std::mem::take(&mut self.shown().updated).is_empty();
        if was_updated {
            let cleared = self
                .tools
                .saved
                .store_updated(&self.id, &serde_json::Map::new());
            cleared.map_err(StepError::transient)?;
        }
        match self.container.start().await {
            Ok(_started) => Ok(()),
            // The user's program can't be run, and that is the task's end.
            Err(error @ StartError::Exec { .. }) => {
                self.enter(TaskState::Failed, "starting", error_chain(&error))
                    .await
            }
            Err(error) => Err(StepError::transient(error)),
        }
    }

    /// Gives the task's addresses up, before anybody is told that it has ended.
    async fn detach(&mut self) {
        let endpoints = endpoints(&self.shown().task);
        self.container.detach(&endpoints).await;
    }

    /// Says what keeps the task from running, while it is tried again; nothing, once it no longer does.
    fn complain(&self, error: String) {
        if self.status().state < TaskState::Running {
            self.set_trouble(error);
        }
    }

    fn set_trouble(&self, error: String) {
        let mut status = self.status();
        if !status.state.is_terminal() && status.err != error {
            status.err = error;
            self.set_status(status);
        }
    }

    /// The task can't be brought to run here; a manager decides what comes instead.
    fn give_up(&self, error: String) {
        let state = self.status().state;
        if state.is_terminal() {
            return;
        }
        let ended = if state >= TaskState::Starting {
            TaskState::Failed
        } else {
            TaskState::Rejected
        };
        self.report(ended, "preparing", error, None);
    }

    /// Moves the observed state up and tells the manager.
    async fn enter(
        &mut self,
        state: TaskState,
        message: &'static str,
        err: String,
    ) -> Result<(), StepError> {
        let phase = self.container.phase().await?;
        let container = phase.map(|phase| container_status(&self.id, &phase));
        if state.is_terminal() {
            self.detach().await;
        }
        self.report(state, message, err, container);
        Ok(())
    }

    fn report(
        &self,
        state: TaskState,
        message: &'static str,
        err: String,
        container: Option<ContainerStatus>,
    ) {
        let TaskStatus {
            state: from, ports, ..
        } = self.status();
        info!(state.from = %from, state.to = %state, err, "task state changed");
        let status = TaskStatus {
            state,
            at: shoal_engine::clock::now(),
            message: message.into(),
            err,
            container,
            ports: if state.is_terminal() {
                Vec::new()
            } else {
                ports
            },
        };
        // Before anybody hears of it, and replaces the task.
        if state.is_terminal()
            && let Err(error) = self.tools.saved.store_end(&self.id, &status)
        {
            let error = error_chain(&error);
            warn!(error, "failed to save that the task has ended");
        }
        self.set_status(status);
    }

    fn set_status(&self, status: TaskStatus) {
        self.show(|shown| shown.status = status.clone());
        self.tools.outbox.put(self.id, status);
    }

    fn show(&self, edit: impl FnOnce(&mut Shown)) {
        edit(&mut self.shown());
        self.changed.send_modify(|count| *count += 1);
    }

    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock()
    }

    fn status(&self) -> TaskStatus {
        self.shown().status.clone()
    }
}

/// The container's places in the cluster's networks; none in the host's own.
fn endpoints(task: &Task) -> Vec<Endpoint> {
    if task.spec.host_network {
        return Vec::new();
    }
    let attachments = (0..).zip(&task.attachments);
    attachments
        .map(|(number, attachment)| Endpoint {
            network: attachment.network.to_string(),
            addr: attachment.addr,
            number,
            mac: None,
            interface: None,
        })
        .collect()
}

fn container_status(task: &TaskId, phase: &Phase) -> ContainerStatus {
    let (pid, exit_code) = match phase {
        Phase::Created { pid } => (*pid, 0),
        Phase::Running(started) => (started.pid, 0),
        Phase::Exited(exit) => (0, exit.code),
    };
    ContainerStatus {
        id: container_id(task),
        pid,
        exit_code,
    }
}

/// The container, and for how long it has run.
fn seen(phase: Option<Phase>) -> (Observed, Duration) {
    let mut age = Duration::ZERO;
    let container = match phase {
        None => Observed::Absent,
        Some(Phase::Created { .. }) => Observed::Created,
        Some(Phase::Running(started)) => {
            let since = jiff::Timestamp::now().duration_since(started.started_at);
            age = Duration::try_from(since).unwrap_or_default();
            Observed::Running
        }
        Some(Phase::Exited(exit)) => Observed::Exited {
            code: exit.code,
            oom_killed: exit.oom_killed,
        },
    };
    (container, age)
}

/// Ends when a monitor has seen something new.
async fn health_change(monitor: Option<&mut Monitor>) {
    let ended = match monitor {
        Some(monitor) => monitor.health.changed().await.is_err(),
        None => true,
    };
    if ended {
        std::future::pending::<()>().await;
    }
}

/// Ends at `when`, if there is such a time.
async fn until(when: Option<time::Instant>) {
    match when {
        Some(when) => time::sleep_until(when).await,
        None => std::future::pending().await,
    }
}

fn nameservers(task: &Task) -> Option<Vec<SocketAddr>> {
    let servers = task.spec.container.dns.nameservers.iter();
    let servers: Vec<SocketAddr> = servers
        .filter_map(|server| server.parse::<IpAddr>().ok())
        .map(|addr| SocketAddr::new(addr, 53))
        .collect();
    (!servers.is_empty()).then_some(servers)
}
