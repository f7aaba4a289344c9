//! A task's container in the engine's table, and the commands that users send to it, such as `docker kill`.
//!
//! Commands act on the container directly and never change the task. The task's worker observes the result and reports it as it
//! reports any other exit, so the orchestrator applies the restart policy.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use shoal_engine::{
    Command, Ended, EngineError, Foreground, Owner, Registration, Stage, Update, WaitFor,
    blueprint::MountPoint,
    clock,
    container::{make, signal, stop_signal},
    events::{Event, EventKind},
    image::Image,
    runtime::{self, ContainerState, OperationError, Phase, Runtime, Signal},
    standalone::{Desired, Observed},
};
use shoal_types::{
    ContainerId, TaskState, object::Task, spec::RestartCondition, text::error_chain,
};
use tokio::time;

use super::{Inner, describe};
use crate::task::{
    blueprint, mounts,
    one_off::{self, Client},
    requests::{Removal, Requests},
    worker::LocalStatus,
};

type Result<T = ()> = std::result::Result<T, EngineError>;

/// A handle to the container of a task on this node.
pub(super) struct TaskContainer {
    agent: Arc<Inner>,
    id: ContainerId,
    task: Arc<Task>,
    local: Arc<Mutex<LocalStatus>>,
    requests: Arc<Requests>,
}

impl Owner for TaskContainer {
    fn describe(&self) -> Option<Desired> {
        let (image, node) = (self.image(), self.agent.description.borrow().clone());
        let local = self.local.lock().clone();
        describe::record(&local, image.as_deref(), &node)
    }

    fn observe(&self, state: Option<&ContainerState>) -> Option<Observed> {
        Some(describe::observed(&self.local.lock(), state?))
    }

    fn image(&self) -> Option<Arc<Image>> {
        let known = self.local.lock().image.clone();
        let images = self.agent.engine.images();
        known.or_else(|| images.get(&self.task.spec.container.image).ok())
    }

    fn mounts(&self) -> Vec<MountPoint> {
        let of_image = blueprint::volumes_of(self.image().as_deref());
        let node = self.agent.description.borrow();
        mounts::mounts(&self.task, &of_image, &node).unwrap_or_default()
    }

    fn stage(&self) -> Stage {
        match &*self.local.lock() {
            local if local.is_removed => Stage::Removed,
            local if has_ended(local) => Stage::Ended,
            _ => Stage::Active,
        }
    }

    fn execute(self: Arc<Self>, command: Command) -> BoxFuture<'static, Result> {
        Box::pin(async move {
            match command {
                Command::Start => self.start().await,
                Command::Stop { signal, timeout } => self.stop(signal.as_deref(), timeout).await,
                Command::Restart { signal, timeout } => {
                    self.restart(signal.as_deref(), timeout).await
                }
                Command::Kill { signal } => self.kill(&signal).await,
                Command::Pause => self.pause().await,
                Command::Unpause => self.unpause().await,
                Command::Remove { force, volumes } => self.remove(force, volumes).await,
                Command::Update(update) => self.update(*update).await,
            }
        })
    }

    /// An ended task never exits again, so its next exit is its removal.
    fn wait(self: Arc<Self>, condition: WaitFor) -> BoxFuture<'static, i32> {
        let until_removed = condition == WaitFor::Removed
            || (condition == WaitFor::NextExit && has_ended(&self.local.lock()));
        Box::pin(async move {
            self.until(|local| local.is_removed || (!until_removed && has_ended(local)))
                .await;
            self.exit_code()
        })
    }

    fn foreground(self: Arc<Self>) -> Option<Box<dyn Foreground>> {
        if self.task.spec.extensions.one_off.is_none()
            || !self.requests.advance_client(Client::Attaching)
        {
            return None;
        }
        Some(Box::new(AttachedClient(self)))
    }
}

struct AttachedClient(Arc<TaskContainer>);

impl Foreground for AttachedClient {
    fn start(&self) -> BoxFuture<'_, ()> {
        self.0.requests.advance_client(Client::Attached);
        Box::pin(
            self.0
                .until(|local| local.status.state >= TaskState::Running),
        )
    }

    fn ended(&self) -> BoxFuture<'static, Ended> {
        let container = self.0.clone();
        Box::pin(async move {
            container.until(has_ended).await;
            one_off::outcome(&container.local.lock().status)
        })
    }
}

impl Drop for AttachedClient {
    fn drop(&mut self) {
        self.0.requests.advance_client(Client::Gone);
    }
}

impl TaskContainer {
    /// Adds the container of `task` to the engine's table.
    pub(super) fn register(
        agent: &Arc<Inner>,
        task: &Arc<Task>,
        local: Arc<Mutex<LocalStatus>>,
        requests: Arc<Requests>,
    ) -> Registration {
        let id = task.id.container();
        let container = Self {
            agent: agent.clone(),
            id,
            task: task.clone(),
            local,
            requests,
        };
        agent.engine.register(id, task.name(), Arc::new(container))
    }

    /// A task runs only once, so this never starts anything.
    async fn start(&self) -> Result {
        match self.state().await? {
            state if state.paused => Err(EngineError::Conflict(
                "cannot start a paused container, try unpause instead".to_owned(),
            )),
            state if runs(&state) => Err(EngineError::Unchanged("container is running".to_owned())),
            _ => Err(self.cannot_start("a task's container runs only once")),
        }
    }

    /// Sends a signal to the first process; SIGKILL if `signal` is empty.
    async fn kill(&self, signal: &str) -> Result {
        let signal = parse(if signal.is_empty() { "KILL" } else { signal })?;
        self.signal(signal).await?;
        if signal == Signal::KILL {
            self.until(has_ended).await;
        }
        Ok(())
    }

    /// Sends the stop signal, and SIGKILL after `timeout` seconds; a negative timeout waits forever. The defaults are the
    /// service's.
    async fn stop(&self, signal: Option<&str>, timeout: Option<i64>) -> Result {
        let spec = &self.task.spec.container;
        let signal = match signal {
            Some(signal) => parse(signal)?,
            None => stop_signal(&spec.stop_signal, self.image().as_deref()),
        };
        let timeout = timeout.map_or(spec.stop_grace, |seconds| {
            u64::try_from(seconds).map_or(Duration::MAX, Duration::from_secs)
        });
        self.signal(signal).await.map_err(|error| match error {
            EngineError::Conflict(text) => EngineError::Unchanged(text),
            other => other,
        })?;
        if time::timeout(timeout, self.until(has_ended)).await.is_err() {
            self.kill_if_running().await?;
            self.until(has_ended).await;
        }
        self.emit(EventKind::Stopped);
        Ok(())
    }

    /// Stops the container, so that the orchestrator replaces the task. Fails if the restart condition rules that out.
    async fn restart(&self, signal: Option<&str>, timeout: Option<i64>) -> Result {
        let condition = self.task.spec.restart.condition;
        if condition == RestartCondition::None {
            return Err(self.cannot_start("the service's restart condition is \"none\""));
        }
        match self.stop(signal, timeout).await {
            Err(EngineError::Unchanged(_)) => return self.start().await,
            result => result?,
        }
        if condition == RestartCondition::OnFailure && self.exit_code() == 0 {
            return Err(self.cannot_start(
                "it stopped with exit code 0, and the service's restart condition is \"on-failure\"",
            ));
        }
        self.emit(EventKind::Restarted);
        Ok(())
    }

    async fn pause(&self) -> Result {
        if self.running().await?.paused {
            let text = format!("Container {} is already paused", self.id);
            return Err(EngineError::Conflict(text));
        }
        let paused = self.runtime().pause(self.id.as_str()).await;
        paused.map_err(|error| self.error(error))?;
        self.requests.wake();
        self.emit(EventKind::Paused);
        Ok(())
    }

    async fn unpause(&self) -> Result {
        if !self.state().await?.paused {
            let text = format!("Container {} is not paused", self.id);
            return Err(EngineError::Conflict(text));
        }
        let resumed = self.runtime().unpause(self.id.as_str()).await;
        resumed.map_err(|error| self.error(error))?;
        self.requests.wake();
        self.emit(EventKind::Unpaused);
        Ok(())
    }

    /// Removes the container and its logs. The task stays in the service's history.
    async fn remove(&self, force: bool, volumes: bool) -> Result {
        let state = self.state().await?;
        if runs(&state) && !force {
            let (status, advice) = if state.paused {
                ("paused", "unpause and then stop")
            } else {
                ("running", "stop")
            };
            return Err(EngineError::Conflict(format!(
                "cannot remove container \"/{}\": container is {status}: {advice} the container before removing or force remove",
                self.task.name()
            )));
        }
        if runs(&state) {
            self.kill_if_running().await?;
            // Otherwise the worker might find it still running, and stop it a second time.
            self.until(has_ended).await;
        }
        self.requests.remove(Removal { volumes });
        self.until(|local| local.is_removed).await;
        Ok(())
    }

    /// Changes the resource limits of this container only. A replacement gets the service's limits.
    async fn update(&self, update: Update) -> Result {
        self.running().await?;
        let invalid = |error: &dyn std::error::Error| EngineError::Invalid(error_chain(error));
        let name = &self.task.spec.container.image;
        let image = self.image();
        let image = image.ok_or_else(|| EngineError::NoImage(name.clone()))?;
        let node = self.agent.description.borrow().clone();
        let mut next =
            blueprint::blueprint(&self.task, Some(&image), &node).map_err(|e| invalid(&e))?;
        next.limits = update.limits.unwrap_or(next.limits);
        next.reservations = update.reservations.unwrap_or(next.reservations);
        next.host.limits = update.host.unwrap_or(next.host.limits);
        let resources = make::resources_of(&next).map_err(|error| invalid(&error))?;
        let applied = self.runtime().update(self.id.as_str(), &resources).await;
        applied.map_err(|error| self.error(error))?;
        // The pass takes this lock, so it is not held during the write.
        let updated = {
            let mut local = self.local.lock();
            local.updated.extend(update.request);
            local.updated.clone()
        };
        let saved = self.agent.saved.store_updated(&self.task.id, &updated);
        saved.map_err(|error| EngineError::Failed(error_chain(&error)))?;
        self.emit(EventKind::Updated);
        Ok(())
    }

    /// Fails with a conflict if the container does not run. Resumes a paused container, which could not react otherwise.
    async fn signal(&self, signal: Signal) -> Result {
        let mut was_signalled = self.requests.signalling().await;
        let (runtime, id) = (self.runtime(), self.id.as_str());
        let paused = self.running().await?.paused;
        let sent = runtime.signal(id, signal).await;
        sent.map_err(|error| self.error(error))?;
        *was_signalled = true;
        self.emit(EventKind::Signalled {
            signal: signal.as_raw(),
        });
        if paused {
            match runtime.unpause(id).await {
                // The signal may have ended it already.
                Ok(()) | Err(OperationError::State(_)) => self.requests.wake(),
                Err(error) => return Err(self.error(error)),
            }
        }
        Ok(())
    }

    async fn kill_if_running(&self) -> Result {
        match self.signal(Signal::KILL).await {
            Err(EngineError::Conflict(_) | EngineError::NotFound(_)) => Ok(()),
            result => result,
        }
    }

    /// Waits until the worker reports `condition`, or has ended.
    async fn until(&self, condition: impl Fn(&LocalStatus) -> bool) {
        let mut changed = self.agent.changed.subscribe();
        loop {
            let holds = condition(&self.local.lock());
            let is_done = holds || !self.agent.tasks.lock().contains_key(&self.task.id);
            if is_done || changed.changed().await.is_err() {
                return;
            }
        }
    }

    async fn state(&self) -> Result<ContainerState> {
        let state = self.runtime().state(self.id.as_str()).await;
        let state = state.map_err(|error| self.error(error))?;
        state.ok_or_else(|| EngineError::NotFound(self.id.to_string()))
    }

    async fn running(&self) -> Result<ContainerState> {
        let state = Some(self.state().await?).filter(runs);
        state.ok_or_else(|| self.not_running())
    }

    fn exit_code(&self) -> i32 {
        self.local.lock().exit_code()
    }

    fn runtime(&self) -> &Runtime {
        self.agent.engine.runtime()
    }

    fn emit(&self, kind: EventKind) {
        let set = self.agent.assignments.borrow().clone().unwrap_or_default();
        let node = self.agent.description.borrow().clone();
        let subject = blueprint::subject(&self.task, self.image().as_deref(), &set, &node);
        self.agent.engine.events().emit(Event {
            at: clock::now(),
            subject: Arc::new(subject),
            kind,
        });
    }

    fn error(&self, error: OperationError) -> EngineError {
        match error {
            OperationError::NotFound(id) => EngineError::NotFound(id),
            OperationError::State(_) => self.not_running(),
            other => EngineError::Failed(error_chain(&other)),
        }
    }

    fn not_running(&self) -> EngineError {
        EngineError::Conflict(format!("container {} is not running", self.id))
    }

    fn cannot_start(&self, reason: &str) -> EngineError {
        let (name, service) = (self.task.name(), &self.task.service_name);
        EngineError::Conflict(format!(
            "cannot start container {name} again: {reason}; use \"service update --force {service}\""
        ))
    }
}

fn runs(state: &ContainerState) -> bool {
    matches!(state.phase, Phase::Running(_))
}

fn has_ended(local: &LocalStatus) -> bool {
    local.status.state.is_terminal()
}

fn parse(text: &str) -> Result<Signal> {
    let found = signal::number(text).and_then(runtime::signal);
    found.ok_or_else(|| EngineError::InvalidSignal(format!("Invalid signal: {text}")))
}
