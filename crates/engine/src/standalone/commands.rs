//! Commands on standalone containers. Each changes the desired state and waits until the worker reports the result.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use shoal_runtime::{OperationError, Phase, Signal};
use tokio::{sync::watch, time};

use super::{
    Desired, Goal, GoalState, Membership, Observed, RestartPolicy, Status, attachments,
    entry::Entry, updates::Apply,
};
use crate::{
    container::{make, signal},
    engine::Engine,
    error::EngineError,
    events::EventKind,
    names,
    network::scope::Scope,
    owner::{Ended, Update, WaitFor},
    spawn::to_completion,
    table::Key,
};

/// The longest wait for a worker to observe that its container has exited.
const EXIT_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

impl Engine {
    /// Starts a container, and waits until it runs and its ports are published.
    pub(crate) async fn start(&self, entry: Arc<Entry>) -> Result<(), EngineError> {
        if entry.observed().status == Status::Paused {
            let text = "cannot start a paused container, try unpause instead";
            return Err(EngineError::Conflict(text.to_owned()));
        }
        if entry.observed().status.is_active() {
            return Err(EngineError::Unchanged("container is running".to_owned()));
        }
        self.begin(&entry).await
    }

    async fn begin(&self, entry: &Arc<Entry>) -> Result<(), EngineError> {
        let boot = self.inner.boot.clone();
        let mut observed = entry.observed.subscribe();
        let engine = self.clone();
        let started = self.inner.change_by(entry, Apply::Ahead, move |desired| {
            engine.resolve_missing(desired);
            if !matches!(desired.goal.state, GoalState::Gone { .. }) {
                let starts = desired.goal.starts + 1;
                desired.goal = Goal::new(GoalState::Running, starts, boot);
            }
        });
        let desired = started.await?;
        if desired.goal.state != GoalState::Running {
            return Err(EngineError::Conflict(format!(
                "container is marked for removal and cannot be started: {}",
                entry.id
            )));
        }
        let start = desired.goal.starts;
        let is_over = |observed: &Arc<Observed>| {
            let run = &observed.run;
            observed.status == Status::Removing
                || run.start >= start && (run.started.is_some() || run.end.is_some())
        };
        let mut goal = entry.desired.subscribe();
        let observed = tokio::select! {
            biased;
            observed = async { observed.wait_for(is_over).await.map(|observed| observed.clone()) } => observed,
            _taken_back = goal.wait_for(|desired| desired.goal.state != GoalState::Running) => {
                let text = format!("container {} was stopped before it started", entry.id);
                return Err(EngineError::Conflict(text));
            }
        };
        let is_missing = |membership: &Membership| {
            membership.scope() == Scope::Local
                && self.inner.networks.get(&membership.network).is_none()
        };
        match observed {
            Ok(observed) => match &observed.run.end {
                Some(end)
                    if observed.run.started.is_none()
                        && desired.networks.iter().any(is_missing) =>
                {
                    Err(EngineError::Missing(end.error.clone()))
                }
                Some(end) if observed.run.started.is_none() => Err(EngineError::Start {
                    message: end.error.clone(),
                    code: end.code,
                }),
                _ => Ok(()),
            },
            Err(_gone) => Err(EngineError::NotFound(entry.id.to_string())),
        }
    }

    /// Stops a container. The signal and timeout default to the container's settings. A negative timeout means no time limit.
    pub(crate) async fn stop(
        &self,
        entry: Arc<Entry>,
        signal: Option<String>,
        grace: Option<i64>,
    ) -> Result<(), EngineError> {
        let signal = signal.as_deref().map(number).transpose()?;
        if !entry.observed().status.is_active() && entry.desired().goal.state != GoalState::Running
        {
            return Err(EngineError::Unchanged(
                "container is not running".to_owned(),
            ));
        }
        let stopped = GoalState::Stopped { signal, grace };
        let stored = self.inner.set_goal(&entry, stopped).await;
        entry.until(|observed| !observed.status.is_active()).await?;
        stored.map_err(unsaved_stop)
    }

    pub(crate) async fn restart(
        &self,
        entry: Arc<Entry>,
        signal: Option<String>,
        grace: Option<i64>,
    ) -> Result<(), EngineError> {
        let signal = signal.as_deref().map(number).transpose()?;
        let engine = self.clone();
        // The restart runs to completion even if the client disconnects.
        let restart = async move {
            entry.restarting.store(true, Ordering::Release);
            let begun = async {
                let is_active = entry.observed().status.is_active();
                let boot = engine.inner.boot.clone();
                let prepare = move |desired: &mut Desired| {
                    // The container keeps its files across the restart, even with `--rm`.
                    desired.blueprint.keeps_layer = true;
                    if is_active {
                        let stopped = GoalState::Stopped { signal, grace };
                        desired.goal = Goal::new(stopped, desired.goal.starts, boot);
                    }
                };
                // Save the record first. On a full disk, the restart then fails before it stops a container that it could not
                // start again.
                engine.inner.change(&entry, prepare).await?;
                entry.until(|observed| !observed.status.is_active()).await?;
                engine.begin(&entry).await
            }
            .await;
            entry.restarting.store(false, Ordering::Release);
            entry.wake.notify_one();
            begun?;
            engine.inner.emit(&entry, EventKind::Restarted);
            Ok(())
        };
        to_completion(restart).await
    }

    /// Signals a container's first process. SIGKILL and the stop signal count as a stop, so the restart policy does not apply.
    pub(crate) async fn kill(&self, entry: Arc<Entry>, signal: &str) -> Result<(), EngineError> {
        let number = number(if signal.is_empty() { "KILL" } else { signal })?;
        let observed = entry.observed();
        if !observed.status.is_active() {
            return Err(not_running(&entry));
        }
        let desired = entry.desired();
        let own = &desired.blueprint.spec.stop_signal;
        let image = self.inner.tools.images.get(&desired.image_id).ok();
        let stop = crate::container::stop_signal(own, image.as_deref());
        let invalid = || EngineError::InvalidSignal(format!("invalid signal: {signal}"));
        let signal = shoal_runtime::signal(number).ok_or_else(invalid)?;
        let is_stop = signal == Signal::KILL || signal == stop;
        let stop_with = |signal| {
            let grace = Some(-1);
            self.inner
                .set_goal(&entry, GoalState::Stopped { signal, grace })
        };
        // Setting the goal's signal to 0 tells the worker not to send a signal, because this function sends it.
        let mut stored = if is_stop {
            stop_with(Some(0)).await
        } else {
            Ok(())
        };
        let signalled = EventKind::Signalled { signal: number };
        match self.inner.send_signal(&entry, signal).await {
            Ok(()) => self.inner.emit(&entry, signalled),
            Err(OperationError::NotFound(_) | OperationError::State(_)) => {
                // The container is between two runs, so there is no process to signal. If the next run is already starting, the
                // worker sends the signal to it.
                if is_stop {
                    stored = stop_with(Some(number)).await;
                } else if entry.desired().restart == RestartPolicy::No {
                    return Err(not_running(&entry));
                }
            }
            Err(error) => return Err(EngineError::failed(error)),
        }
        if signal == Signal::KILL {
            // Wait for the exit, so that a following `rm` does not find the container running.
            entry.until(|observed| !observed.status.is_active()).await?;
        }
        stored.map_err(unsaved_stop)
    }

    pub(crate) async fn pause(&self, entry: Arc<Entry>) -> Result<(), EngineError> {
        match entry.observed().status {
            Status::Running => {}
            Status::Paused => {
                let text = format!("Container {} is already paused", entry.id);
                return Err(EngineError::Conflict(text));
            }
            _ => return Err(not_running(&entry)),
        }
        let paused = self.runtime().pause(entry.id.as_str()).await;
        self.settle(&entry, paused, Status::Paused).await?;
        self.inner.emit(&entry, EventKind::Paused);
        Ok(())
    }

    pub(crate) async fn unpause(&self, entry: Arc<Entry>) -> Result<(), EngineError> {
        if entry.observed().status != Status::Paused {
            let text = format!("Container {} is not paused", entry.id);
            return Err(EngineError::Conflict(text));
        }
        let unpaused = self.runtime().unpause(entry.id.as_str()).await;
        self.settle(&entry, unpaused, Status::Running).await?;
        self.inner.emit(&entry, EventKind::Unpaused);
        Ok(())
    }

    /// Wakes the worker, and waits until it reports `status`.
    async fn settle(
        &self,
        entry: &Entry,
        done: Result<(), OperationError>,
        status: Status,
    ) -> Result<(), EngineError> {
        done.map_err(EngineError::failed)?;
        entry.wake.notify_one();
        // The container may have exited or been removed in the meantime.
        entry
            .until(|observed| observed.status == status || observed.pid == 0)
            .await
    }

    pub async fn rename(&self, reference: &str, name: &str) -> Result<(), EngineError> {
        let entry = self.entry(reference)?;
        let name = name.strip_prefix('/').unwrap_or(name).to_owned();
        let from = entry.name();
        if name == from {
            let text = "Renaming a container with the same name as its current name";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        let reserved = self.reserve(&name)?;
        let to = name.clone();
        let renamed = self
            .inner
            .change(&entry, move |desired| desired.blueprint.name = to);
        let desired = renamed.await?;
        drop(reserved);
        let run = entry.observed().run.clone();
        self.inner.networks.edit(entry.id, |network, member| {
            *member = attachments::member(&desired, &run, network);
        });
        self.inner.networks.apply().await;
        let image = self.images().get(&desired.image_id).ok();
        let subject = super::worker::subject(&self.inner, &desired, image.as_deref());
        self.inner.tools.show_log(&subject, &desired.image_id).await;
        self.inner.emit(&entry, EventKind::Renamed { from });
        Ok(())
    }

    /// Removes a container, and waits until its name is free. With `volumes`, also removes its anonymous volumes.
    pub(crate) async fn remove(
        &self,
        entry: Arc<Entry>,
        force: bool,
        volumes: bool,
    ) -> Result<(), EngineError> {
        if !force {
            self.await_exit_report(&entry).await;
        }
        let observed = entry.observed();
        let name = entry.name();
        if !force && observed.status.is_active() {
            let (status, way) = match observed.status {
                Status::Paused => ("paused", "unpause and then stop"),
                Status::Restarting => ("restarting", "stop"),
                _ => ("running", "stop"),
            };
            return Err(EngineError::Conflict(format!(
                "cannot remove container \"/{name}\": container is {status}: {way} the container before removing or force remove"
            )));
        }
        self.inner.execs.forget_ended(entry.id);
        let gone = GoalState::Gone { volumes };
        // Ignore a failure to save the goal, because this function waits until the removal is complete.
        let _ = self.inner.set_goal(&entry, gone).await;
        entry.until(|observed| observed.is_gone).await
    }

    /// If the container's program has exited, waits until the worker has noticed. A client can learn of the exit before the
    /// worker does, by reading the last output or the exit code.
    async fn await_exit_report(&self, entry: &Entry) {
        let runs = |observed: &Arc<Observed>| observed.status == Status::Running;
        if !runs(&entry.observed()) {
            return;
        }
        let state = self.runtime().state(entry.id.as_str()).await;
        if let Ok(Some(state)) = state
            && matches!(state.phase, Phase::Exited(_))
        {
            let mut observed = entry.observed.subscribe();
            let reported = observed.wait_for(|observed| !runs(observed));
            // Limit the wait, because the restart policy may already have started the container again.
            let _ = time::timeout(EXIT_REPORT_TIMEOUT, reported).await;
        }
    }

    /// Returns a future that resolves when `condition` holds. It sees every change after this call, even before it is polled.
    pub(crate) fn wait(
        &self,
        reference: &str,
        condition: WaitFor,
    ) -> Result<impl Future<Output = Ended> + Send + 'static, EngineError> {
        let entry = self.entry(reference)?;
        let observed = entry.observed.subscribe();
        let ends = entry.observed().ends;
        let mut stuck = entry.stuck.subscribe();
        Ok(async move {
            tokio::select! {
                biased;
                ended = ended(observed, condition, ends) => ended,
                Ok(()) = stuck.changed(), if condition == WaitFor::Removed => Ended {
                    code: 125,
                    error: stuck.borrow().clone(),
                },
            }
        })
    }

    /// Changes the limits and the restart policy of a container.
    pub(crate) async fn update(
        &self,
        entry: Arc<Entry>,
        update: Update,
    ) -> Result<(), EngineError> {
        let desired = entry.desired();
        if desired.auto_remove && !matches!(update.restart, None | Some(RestartPolicy::No)) {
            let text =
                "Restart policy cannot be updated because AutoRemove is enabled for the container";
            return Err(EngineError::Conflict(text.to_owned()));
        }
        let mut next = update.apply((*desired).clone());
        make::check(&next.blueprint).map_err(EngineError::invalid)?;
        if entry.observed().pid != 0 {
            let limits = &mut next.blueprint.host.limits;
            limits.lift_rules_of(&desired.blueprint.host.limits);
            let resources = make::resources_of(&next.blueprint).map_err(EngineError::invalid)?;
            let updated = self.runtime().update(entry.id.as_str(), &resources).await;
            updated.map_err(EngineError::failed)?;
        }
        let changed = self.inner.change(&entry, move |desired| {
            *desired = update.apply(desired.clone());
        });
        if let Err(error) = changed.await {
            // Restore the previous limits, so that the failed command has no effect.
            if let Ok(resources) = make::resources_of(&entry.desired().blueprint) {
                let _ = self.runtime().update(entry.id.as_str(), &resources).await;
            }
            return Err(error);
        }
        self.inner.emit(&entry, EventKind::Updated);
        Ok(())
    }

    /// Reserves a name for a container that is being created or renamed.
    pub(crate) fn reserve(&self, name: &str) -> Result<Reserved, EngineError> {
        if !names::is_valid(name) {
            return Err(EngineError::Invalid(format!(
                "Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed, and the name must have at least two characters"
            )));
        }
        // Hold both locks: a new container releases its reserved name only after it is in the table.
        let mut reserved = self.inner.reserved.lock();
        let containers = self.inner.containers();
        let user = containers.standalone(name, Key::Name).next();
        let name = name.to_owned();
        if user.is_some() || !reserved.insert(name.clone()) {
            let user = user.map(|entry| entry.id.to_string()).unwrap_or_default();
            return Err(EngineError::NameInUse { name, user });
        }
        let engine = self.clone();
        Ok(Reserved { engine, name })
    }
}

fn unsaved_stop(error: EngineError) -> EngineError {
    EngineError::Failed(format!(
        "the container is stopping, but saving its state failed, so it may start again when the daemon restarts: {error}"
    ))
}

pub(crate) fn not_running(entry: &Entry) -> EngineError {
    EngineError::Conflict(format!("container {} is not running", entry.id))
}

/// A reserved container name.
pub(crate) struct Reserved {
    engine: Engine,
    pub(crate) name: String,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.engine.inner.reserved.lock().remove(&self.name);
    }
}

impl Update {
    fn apply(&self, mut desired: Desired) -> Desired {
        let blueprint = &mut desired.blueprint;
        if let Some(limits) = &self.limits {
            blueprint.limits.clone_from(limits);
        }
        if let Some(reservations) = &self.reservations {
            blueprint.reservations.clone_from(reservations);
        }
        if let Some(host) = &self.host {
            blueprint.host.limits.clone_from(host);
        }
        if let Some(restart) = self.restart {
            desired.restart = restart;
        }
        if let Some(known) = desired.request["HostConfig"].as_object_mut() {
            known.extend(self.request.clone());
        }
        desired
    }
}

async fn ended(
    mut observed: watch::Receiver<Arc<Observed>>,
    condition: WaitFor,
    ends: u64,
) -> Ended {
    let mut last = Ended::default();
    loop {
        let now = observed.borrow_and_update().clone();
        if let Some(end) = &now.run.end {
            last = Ended {
                code: end.code,
                error: end.error.clone(),
            };
        }
        let is_over = match condition {
            // An exit satisfies this condition even if the container is about to be restarted.
            WaitFor::NotRunning => !now.status.is_active() || now.ends > ends,
            WaitFor::NextExit => now.ends > ends,
            WaitFor::Removed => false,
        };
        if is_over {
            return last;
        }
        // Removal satisfies every condition.
        if now.is_gone || observed.changed().await.is_err() {
            if condition == WaitFor::Removed {
                // The client waited for the removal, which succeeded, so do not report an earlier start error.
                last.error.clear();
            }
            return last;
        }
    }
}

fn number(text: &str) -> Result<i32, EngineError> {
    let found = signal::number(text);
    found.ok_or_else(|| EngineError::InvalidSignal(format!("Invalid signal: {text}")))
}
