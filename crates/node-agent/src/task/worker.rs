//! The [`Workload`] of a task: performs the actions that [`machine`] chooses and reports the task's status.

mod alone;
mod anonymous;
mod lease;
mod owner;
mod prepare;
mod project_files;
mod ready;
mod removal;
mod status;
mod tmpfs;

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use shoal_engine::{
    container::{
        Container, StepError,
        health::{Check, Health, HealthStatus},
        ports::PortError,
        stop_signal,
    },
    datapath::{ContainerEndpoints, HostPort, PortUser},
    driver::{Flow, Observation, Overdue, Plan, Recovery, Step, Stop, Workload},
    image::Image,
    runtime::{ExitStatus, StartError},
};
use shoal_types::{
    Desired, TaskId, TaskState, TaskStatus, Unready,
    object::{NodeDescription, Task},
    text::error_chain,
    wire::Assignments,
};
use tokio::{sync::watch, time::Instant};
use tracing::warn;

use self::{alone::Restarts, owner::OwnerWatch};
use super::{
    blueprint,
    first_start::FirstStart,
    machine, one_off, one_shot, ports,
    readiness::{Probe, Readiness},
    requests::Requests,
    shared_network,
};
use crate::{network, outbox::Outbox, saved::Saved};

/// The parts of the node that all workers share.
pub(crate) struct WorkerContext {
    pub(crate) engine: shoal_engine::Engine,
    pub(crate) images: crate::images::ClusterImages,
    pub(crate) leases: Arc<crate::lease::Leases>,
    pub(crate) measurements: Arc<crate::measure::Measurements>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) turns: crate::admission::Turns,
    pub(crate) description: watch::Receiver<NodeDescription>,
    pub(crate) saved: Saved,
    /// The last session error, while there is no session.
    pub(crate) trouble: Arc<Mutex<Option<String>>>,
    pub(crate) assignments: watch::Receiver<Option<Arc<Assignments>>>,
    /// Published ports that are in use by other processes on the node.
    pub(crate) taken: watch::Receiver<BTreeMap<HostPort, PortUser>>,
    /// The assignments that the previous agent saved. They contain no secrets.
    pub(crate) loaded: Option<Arc<Assignments>>,
}

impl WorkerContext {
    /// Returns the newest assignments, and whether a manager sent them to this agent.
    pub(crate) fn newest(&self) -> (Arc<Assignments>, bool) {
        let newest = self.assignments.borrow().clone().unwrap_or_default();
        let loaded = self.loaded.as_ref();
        let is_loaded = loaded.is_some_and(|loaded| Arc::ptr_eq(loaded, &newest));
        (newest, !is_loaded)
    }
}

/// The desired state of a task.
#[derive(Debug, Clone)]
pub(crate) enum Assignment {
    Task(Arc<Task>),
    /// The task is no longer assigned to this node: stop it and remove all of its data.
    Nothing,
}

impl Assignment {
    fn wants_run(&self) -> bool {
        matches!(self, Self::Task(task) if task.desired.wants_run())
    }
}

/// The state that a worker publishes for its task.
#[derive(Debug, Clone)]
pub(crate) struct LocalStatus {
    pub(crate) task: Arc<Task>,
    pub(crate) status: TaskStatus,
    pub(crate) image: Option<Arc<Image>>,
    pub(crate) health: Option<Health>,
    /// The container has been healthy or ready, possibly under a previous agent.
    pub(crate) was_healthy: bool,
    /// The task has ended, and its container no longer exists.
    pub(crate) is_removed: bool,
    /// The `HostConfig` fields that `update` has changed on its container.
    pub(crate) updated: serde_json::Map<String, serde_json::Value>,
    /// When this worker first saw the program run.
    pub(crate) running_since: Option<Instant>,
    /// The service has enough other tasks on the node to lose this one if memory runs out.
    pub(crate) is_surplus: bool,
}

impl LocalStatus {
    pub(crate) fn exit_code(&self) -> i32 {
        let container = self.status.container.as_ref();
        container.map_or(0, |container| container.exit_code)
    }

    /// Returns the state that load balancing uses: a running task gets new connections unless it is unhealthy.
    pub(crate) fn reachable(&self) -> TaskState {
        match (self.status.state, self.health_status()) {
            (TaskState::Running, Some(HealthStatus::Unhealthy)) => TaskState::Starting,
            // After a restart of the agent, a healthy task keeps its traffic until its worker has inspected it.
            (TaskState::Starting, None) if self.was_healthy => TaskState::Running,
            // The managers list such a task as a backend while its service has no healthy one.
            (TaskState::Starting, _) if self.task.extensions.compose => TaskState::Running,
            (state, _) => state,
        }
    }

    /// Returns the output of the last probe on one line, after a colon, or an empty string.
    fn check_output(&self) -> String {
        const MAX_LENGTH: usize = 200;
        let last = self.health.as_ref().and_then(|health| health.log.back());
        let words = last
            .map_or("", |probe| probe.output.as_str())
            .split_whitespace();
        let words: Vec<&str> = words.collect();
        let output: String = words.join(" ").chars().take(MAX_LENGTH).collect();
        if output.is_empty() {
            output
        } else {
            format!(": {output}")
        }
    }

    /// Explains why a task is still starting, once a failed probe has counted against it.
    fn health_error(&self) -> Option<String> {
        let health = self.health.as_ref()?;
        let is_waiting = self.status.state == TaskState::Starting && health.failing_streak > 0;
        is_waiting.then(|| format!("the health check has not passed yet{}", self.check_output()))
    }

    fn health_status(&self) -> Option<HealthStatus> {
        self.health.as_ref().map(|health| health.status)
    }
}

pub(crate) struct Worker {
    context: Arc<WorkerContext>,
    id: TaskId,
    container: Container,
    updates: watch::Receiver<Assignment>,
    /// The assignment that the current pass works on.
    assignment: Assignment,
    /// The desired and observed states of the previous pass. Each transition gets its own attempts.
    transition: Option<(Desired, TaskState)>,
    taken: watch::Receiver<BTreeMap<HostPort, PortUser>>,
    local: Arc<Mutex<LocalStatus>>,
    /// Incremented whenever `local` changes.
    changed: watch::Sender<u64>,
    requests: Arc<Requests>,
    probe: Option<Probe>,
    /// `None` until the container is started or adopted.
    first_start: Option<FirstStart>,
    owner: Option<OwnerWatch>,
    restarts: Restarts,
    /// Wakes a task that has links, because the addresses of their targets can change.
    assignments: watch::Receiver<Option<Arc<Assignments>>>,
    /// A previous agent saw the task healthy or ready.
    ran_before: bool,
    /// A conflict has kept a shipped file out of the task's volume.
    has_conflicts: std::sync::atomic::AtomicBool,
}

/// The steps that the driver leaves to the worker.
pub(crate) enum Action {
    /// Releases the addresses of a container that has exited, and emits its events.
    ReportExit(ExitStatus),
    Enter(machine::Transition),
    Prepare,
    Start,
    RestartAlone,
    Delete,
    /// Removes everything that belongs to a task that is no longer assigned.
    Forget,
}

impl Workload for Worker {
    type Action = Action;

    fn container(&mut self) -> &mut Container {
        &mut self.container
    }

    fn refresh(&mut self) -> bool {
        self.taken.mark_unchanged();
        self.assignment = self.updates.borrow_and_update().clone();
        let state = self.state();
        self.restarts.follow(&mut self.assignment, state);
        let mut transition = None;
        if let Assignment::Task(task) = &self.assignment {
            if !Arc::ptr_eq(&self.task(), task) {
                self.update_local(|local| local.task = task.clone());
            }
            transition = Some((task.desired, state));
        }
        std::mem::replace(&mut self.transition, transition) != transition
    }

    fn decide(&self, observed: &Observation) -> Plan<Action> {
        if let Some(exit) = &observed.new_exit {
            return Step::Act(Action::ReportExit(exit.clone())).into();
        }
        // A signalled task may no longer serve, so its stop continues even if it is assigned again.
        if let Some(stop) = observed.stopping {
            return Step::Stop(stop).into();
        }
        let container = machine::Container::from(observed.phase.as_ref());
        let is_running = container == machine::Container::Running;
        let Assignment::Task(task) = &self.assignment else {
            let forget = Step::Act(Action::Forget);
            return if is_running { self.stop() } else { forget }.into();
        };
        let state = self.state();
        if self.restarts.is_due && !(is_running && state.is_terminal()) {
            return Step::Act(Action::RestartAlone).into();
        }
        let mut timeout = None;
        let action = if self.requests.removal().is_some() && !self.local().is_removed {
            machine::remove(task.desired, state, container)
        } else if !state.is_terminal() && self.owner.as_ref().is_some_and(|owner| owner.has_exited)
        {
            shared_network::after_owner_exit(state, container)
        } else if task.spec.extensions.one_off.is_some() {
            let (client, time_left) = self.requests.client(state == TaskState::Starting);
            timeout = time_left;
            one_off::decide(task.desired, state, container, client)
        } else {
            let health = observed.health.as_ref().map(|health| health.status);
            let is_filling = || {
                state == TaskState::Starting
                    && self
                        .first_start
                        .as_ref()
                        .is_some_and(FirstStart::is_writing)
            };
            let health = match self.readiness().combine(health) {
                Some(HealthStatus::Unhealthy) if is_filling() => Some(HealthStatus::Starting),
                health => health,
            };
            machine::decide(task.desired, state, container, health)
        };
        let exists = is_running || container == machine::Container::Created;
        Plan {
            probe: task.desired.wants_run() && !state.is_terminal(),
            maintain: task.desired.wants_run() && exists,
            step: match action {
                machine::Action::Enter(transition) => Step::Act(Action::Enter(transition)),
                machine::Action::Prepare
                    if state == TaskState::Ready && prepare::defers_container(task) =>
                {
                    Step::Wait { timeout: None }
                }
                machine::Action::Prepare => Step::Act(Action::Prepare),
                machine::Action::Start => Step::Act(Action::Start),
                machine::Action::Delete => Step::Act(Action::Delete),
                machine::Action::Stop => self.stop(),
                machine::Action::Wait | machine::Action::AwaitExit => Step::Wait { timeout },
            },
        }
    }

    async fn act(&mut self, action: Action, observed: &Observation) -> Result<Flow, StepError> {
        let phase = observed.phase.as_ref();
        match action {
            Action::ReportExit(exit) => {
                self.report_exit(&exit, observed.was_stopped).await;
                return Ok(Flow::Unchanged);
            }
            Action::Enter(mut transition) => {
                if let Some(shoal_engine::runtime::Phase::Exited(exit)) = phase {
                    let was_signalled = observed.was_stopped || *self.requests.signalling().await;
                    one_shot::correct(&mut transition, &self.task(), exit, was_signalled);
                }
                // Docker reports no error for such a task, and an error would count as a failure.
                if let (TaskState::Shutdown, Some(overdue)) = (transition.state, observed.overdue) {
                    transition.message = match overdue {
                        Overdue::Busy => TaskStatus::KILLED_WHILE_STOPPING,
                        Overdue::IgnoresSignal => TaskStatus::IGNORED_STOP_SIGNAL,
                    };
                }
                if transition.state == TaskState::Running && *self.has_conflicts.get_mut() {
                    transition.message = TaskStatus::KEPT_FILES;
                }
                self.enter(transition, phase).await;
                return Ok(Flow::Unchanged);
            }
            Action::Prepare => self.prepare(&self.task()).await?,
            Action::Start => self.start(&self.task()).await?,
            Action::RestartAlone => self.restart_alone().await?,
            Action::Delete => {
                self.delete().await?;
                self.owner = None;
            }
            Action::Forget => return self.forget(phase).await.map(|()| Flow::Done),
        }
        Ok(Flow::Inspect)
    }

    async fn failed(&mut self, error: &str, is_final: bool) -> Recovery {
        match (self.assignment.wants_run(), is_final) {
            (true, true) => {
                self.give_up(error.to_owned());
                self.return_project_files().await;
            }
            (true, false) => self.set_start_error(error.to_owned()),
            (false, _) => {}
        }
        Recovery::Retry
    }

    /// Adopts a container of the previous agent, so that this one answers its DNS queries and reserves its ports.
    async fn maintain(&mut self, observed: &Observation) -> Result<(), StepError> {
        let task = self.task();
        self.watch_owner(&task, observed.phase.as_ref()).await?;
        let attached = self.attach(&task).await;
        if self.first_start.is_none() && observed.running().is_some() {
            self.repair_project_files(&task).await;
            self.remember_host_paths(&task);
        }
        if observed.running().is_some()
            && let Err(error) = self.publish(&task)
        {
            // The ports are still forwarded to the container.
            let error = error_chain(&error);
            warn!(error, "failed to reserve the container's host ports");
            self.container.give_up_ports();
        }
        attached
    }

    fn health_check(&self) -> Option<(Check, Health)> {
        let (task, image) = (self.task(), self.known_image());
        let check = Check::of(task.spec.container.health.as_ref(), image.as_deref())?;
        Some((check, Health::new(self.local().was_healthy)))
    }

    fn awaits_health(&self) -> bool {
        if self.needs_probe() {
            return self.readiness() == Readiness::Ready;
        }
        self.task().extensions.compose && !self.first_start.iter().any(FirstStart::may_initialize)
    }

    fn set_health(&mut self, health: &Health) {
        if self.local().health_status() == Some(health.status) {
            // Only a change of status needs to wake the agent.
            self.local().health = Some(health.clone());
        } else {
            self.update_local(|local| local.health = Some(health.clone()));
        }
        if health.status == HealthStatus::Healthy && self.readiness() == Readiness::Ready {
            self.mark_healthy();
        }
    }

    fn settled(&mut self, observed: &Observation) {
        if let Some(process) = observed.running() {
            self.local().running_since.get_or_insert_with(Instant::now);
            self.update_probe(process.pid);
            self.watch_first_start(process.pid);
            let (set, _) = self.context.newest();
            let unpublished = network::unpublished(&self.task(), &set, &self.taken.borrow());
            let unhealthy = match self.readiness() {
                Readiness::Lapsed(kind, cause) => {
                    let kind = if observed.paused {
                        Unready::Paused
                    } else {
                        kind
                    };
                    Some(format!("{}{cause}", kind.prefix()))
                }
                _ if !unpublished.is_empty() => None,
                Readiness::Waiting(cause) if !cause.is_empty() => Some(cause),
                _ => self.local().health_error(),
            };
            self.set_error(unhealthy.unwrap_or(unpublished));
        } else {
            self.set_start_error(String::new());
        }
        if observed.phase.is_none() {
            self.mark_removed();
        }
    }

    async fn changed(&mut self) {
        let has_links =
            self.container.is_attached() && !self.task().spec.extensions.options.links.is_empty();
        let probed = async {
            match &mut self.probe {
                Some(probe) => probe.changed().await,
                None => std::future::pending().await,
            }
        };
        // The channels close only when the agent shuts down, which aborts this worker.
        tokio::select! {
            () = self.requests.woken() => {}
            () = probed => {}
            () = FirstStart::changed(self.first_start.as_mut()) => {}
            () = self.restarts.wait(|| self.context.absence(&self.id)) => {}
            () = OwnerWatch::changed(self.owner.as_mut()) => {}
            Ok(()) = self.assignments.changed(), if has_links => {}
            Ok(()) = self.taken.changed() => {}
            Ok(()) = self.updates.changed() => {}
        }
    }
}

impl Worker {
    pub(crate) fn new(
        context: Arc<WorkerContext>,
        updates: watch::Receiver<Assignment>,
        local: Arc<Mutex<LocalStatus>>,
        changed: watch::Sender<u64>,
        requests: Arc<Requests>,
    ) -> Self {
        let (task, ended, ran_before) = {
            let local = local.lock();
            (
                local.task.clone(),
                local.status.state.is_terminal(),
                local.was_healthy,
            )
        };
        let engine = &context.engine;
        let image = engine.images().get(&task.spec.container.image).ok();
        let (set, _) = context.newest();
        let node = context.description.borrow().clone();
        let subject = blueprint::subject(&task, image.as_deref(), &set, &node);
        Self {
            id: task.id,
            // A task's addresses are returned to the cluster when it ends.
            container: Container::new(engine, subject, ended),
            updates,
            assignment: Assignment::Task(task),
            transition: None,
            taken: context.taken.clone(),
            assignments: context.assignments.clone(),
            context,
            local,
            changed,
            requests,
            probe: None,
            first_start: None,
            owner: None,
            restarts: Restarts::default(),
            ran_before,
            has_conflicts: false.into(),
        }
    }

    fn stop(&self) -> Step<Action> {
        let (task, image) = (self.task(), self.known_image());
        let spec = &task.spec.container;

        let is_removed =
            task.desired == Desired::Remove || matches!(self.assignment, Assignment::Nothing);
        let mut volumes = self.container.events.subject.volumes.iter();
        let has_data = image.is_none() || volumes.any(|volume| !volume.read_only);
        let limit = shoal_types::fork::max_stop_grace(&task.service_labels, has_data, is_removed);

        Step::Stop(Stop {
            signal: Some(stop_signal(&spec.stop_signal, image.as_deref())),
            timeout: Some(spec.stop_grace.min(limit)),
        })
    }

    fn known_image(&self) -> Option<Arc<Image>> {
        let (local, images) = (self.local(), self.context.engine.images());
        let known = local.image.clone();
        known.or_else(|| images.get(&local.task.spec.container.image).ok())
    }

    async fn attach(&mut self, task: &Task) -> Result<(), StepError> {
        if self.container.is_attached() && task.spec.extensions.options.links.is_empty() {
            return Ok(());
        }
        self.container.attach(self.endpoints(task)).await
    }

    fn endpoints(&self, task: &Task) -> ContainerEndpoints {
        let (set, _) = self.context.newest();
        // An upgrade leaves the containers that already run as they are.
        let is_new = self.local().status.state < TaskState::Running;
        let labels = &task.spec.container.labels;
        ContainerEndpoints {
            blocks_metadata: is_new
                && shoal_types::metadata::is_blocked(&task.service_labels, labels),
            group: network::stack(task).into(),
            search: network::search(task, &set),
            names: network::private_names(task, &set),
            ..self
                .container
                .endpoints(network::endpoints(task), &task.spec.container)
        }
    }

    /// Reserves the task's host ports, with the numbers that a previous agent chose, if any.
    fn publish(&mut self, task: &Task) -> Result<(), PortError> {
        if self.container.holds_ports() {
            return Ok(());
        }
        let known = self.local().status.ports.clone();
        let wanted = if known.is_empty() {
            ports::wanted(task).cloned().collect()
        } else {
            known.clone()
        };
        let bindings: Vec<_> = wanted
            .iter()
            .map(|port| ports::binding(task, port))
            .collect();
        let taken = self.container.publish(&bindings)?;
        let ports = ports::numbered(wanted, &taken);
        if ports != known {
            if let Err(error) = self.context.saved.store_ports(&self.id, &ports) {
                let error = error_chain(&error);
                warn!(error, "failed to save the task's host ports");
            }
            self.update_local(|local| local.status.ports = ports);
        }
        Ok(())
    }

    async fn start(&mut self, task: &Task) -> Result<(), StepError> {
        if !self.await_lease(task).await {
            return Ok(());
        }
        let stack = shoal_types::spec::stack_of(&task.service_labels).unwrap_or_default();
        if self
            .context
            .description
            .borrow()
            .extensions
            .evicted_forks
            .contains(stack)
        {
            return Err(StepError::Transient(
                "the node's disk is too full for a fork".to_owned(),
            ));
        }
        self.check_sole_user(task).await?;
        if let Err(error) = self.publish(task) {
            let error = self.container.explain_port_error(error).await;
            return self.enter_now(TaskState::Failed, "starting", error).await;
        }
        // After a reboot the task gets a new container, which must become ready and has the service's limits.
        self.ran_before = false;
        let was_updated = !std::mem::take(&mut self.local().updated).is_empty();
        if was_updated {
            let saved = &self.context.saved;
            let cleared = saved.store_updated(&self.id, &serde_json::Map::new());
            cleared.map_err(StepError::transient)?;
        }
        self.first_start = Some(self.find_first_start(true));
        match self.container.start().await {
            Ok(_started) => Ok(()),
            // The task fails if its program cannot be executed.
            Err(error @ StartError::Exec { .. }) => {
                self.enter_now(TaskState::Failed, "starting", error_chain(&error))
                    .await
            }
            Err(error) => Err(StepError::transient(error)),
        }
    }

    /// Releases the task's addresses. Must precede the report that the task has ended.
    async fn detach(&mut self) {
        let endpoints = network::endpoints(&self.local().task);
        self.container.detach(&endpoints).await;
    }

    fn update_local(&self, edit: impl FnOnce(&mut LocalStatus)) {
        edit(&mut self.local());
        self.changed.send_modify(|count| *count += 1);
    }

    fn local(&self) -> MutexGuard<'_, LocalStatus> {
        self.local.lock()
    }

    fn task(&self) -> Arc<Task> {
        self.local().task.clone()
    }

    fn state(&self) -> TaskState {
        self.local().status.state
    }
}

#[cfg(test)]
mod tests;
