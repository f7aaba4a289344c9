//! The lifecycle driver: the one loop that runs tasks, standalone containers and build steps.
//!
//! ```text
//!  refresh → observe → decide → act ─┬─ success: next pass
//!                                    └─ failure: back off, then next pass
//! ```
//!
//! The driver inspects the container, retries failed steps, runs health checks, stops the container and waits for changes. A
//! [`Workload`] supplies the decision and the actions of its kind of container. A pass has no effect before `decide` returns,
//! and every step is idempotent, so a new daemon continues where the previous one stopped.

use std::{future::pending, time::Duration};

use shoal_runtime::{ExitStatus, Phase, Signal, Started};
use tokio::time::{self, Instant};
use tracing::{info, warn};

use crate::{
    container::{
        Container, StepError,
        health::{Check, Health, Monitor},
        signal::is_handled,
    },
    events::EventKind,
};

/// The backoff after a failed step. It grows by this much with each further failure, up to [`MAX_ATTEMPTS`].
const BACKOFF: Duration = Duration::from_millis(200);
/// The number of failures after which a transient error counts as final.
const MAX_ATTEMPTS: u32 = 8;
/// The polling interval for a container that is paused, or that could not be attached to its networks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of a container's lifecycle that differ between tasks, standalone containers and build steps.
pub trait Workload: Send {
    /// A step that the workload performs itself.
    type Action: Send;

    fn container(&mut self) -> &mut Container;

    /// Reads the desired state for the next pass. Returns `true` if the goal has changed, which resets the failure count.
    fn refresh(&mut self) -> bool {
        false
    }

    /// Chooses the next step. Has no side effects.
    fn decide(&self, observed: &Observation) -> Plan<Self::Action>;

    /// Performs the action of [`Step::Act`].
    fn act(
        &mut self,
        action: Self::Action,
        observed: &Observation,
    ) -> impl Future<Output = Result<Flow, StepError>> + Send;

    /// Handles a failed step. `is_final` is set if the error is permanent or all attempts are used up.
    fn failed(&mut self, error: &str, is_final: bool) -> impl Future<Output = Recovery> + Send;

    /// Keeps the networks and ports of an existing container up to date, including one that a previous daemon created. An error
    /// is only logged, because the container keeps working with the connections that it has.
    fn maintain(
        &mut self,
        _observed: &Observation,
    ) -> impl Future<Output = Result<(), StepError>> + Send {
        async { Ok(()) }
    }

    /// Returns the container's health check, if it has one, and the health to assume until the first probe.
    fn health_check(&self) -> Option<(Check, Health)> {
        None
    }

    /// Returns whether only the health check keeps the container from counting as started. The check then runs early.
    fn awaits_health(&self) -> bool {
        false
    }

    /// Publishes a new health check result.
    fn set_health(&mut self, _health: &Health) {}

    /// Called before the driver waits.
    fn settled(&mut self, _observed: &Observation) {}

    /// Resolves when `decide` may choose differently for a reason other than an exit or a health result. Must be cancel-safe.
    fn changed(&mut self) -> impl Future<Output = ()> + Send {
        pending()
    }
}

/// The state of a container at the start of a pass.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// `None` if the container does not exist.
    pub phase: Option<Phase>,
    pub paused: bool,
    /// The latest health status, which is kept after the container exits. It is `None` if there is no health check.
    pub health: Option<Health>,
    /// An exit for which no `die` event was emitted yet.
    pub new_exit: Option<ExitStatus>,
    /// Whether the exit followed a [`Step::Stop`].
    pub was_stopped: bool,
    /// Set if the container was killed at the end of a grace period.
    pub overdue: Option<Overdue>,
    /// The stop in progress, while the container still runs.
    pub stopping: Option<Stop>,
}

/// Why a container still ran at the end of its grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overdue {
    /// Its first process handles the stop signal.
    Busy,
    IgnoresSignal,
}

impl Observation {
    /// Returns the container's first process if it is running.
    pub fn running(&self) -> Option<Started> {
        match self.phase {
            Some(Phase::Running(started)) => Some(started),
            _ => None,
        }
    }
}

/// The work of one pass, in the order in which it is done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan<A> {
    /// Whether the health check runs. It is always suspended while the container is paused or being stopped.
    pub probe: bool,
    /// Whether to call [`Workload::maintain`].
    pub maintain: bool,
    pub step: Step<A>,
}

impl<A> From<Step<A>> for Plan<A> {
    fn from(step: Step<A>) -> Self {
        Self {
            probe: false,
            maintain: false,
            step,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step<A> {
    Act(A),
    Stop(Stop),
    /// Waits for an exit, a health result or [`Workload::changed`].
    Wait {
        timeout: Option<Duration>,
    },
}

/// A request to stop the container gracefully. Repeating the same request does not resend the signal or extend the timeout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stop {
    /// `None` if the signal was already sent.
    pub signal: Option<Signal>,
    /// The time until SIGKILL, or `None` to wait forever. It starts again if the daemon restarts.
    pub timeout: Option<Duration>,
}

/// The outcome of a successful action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// The container may have changed, so the next pass inspects it.
    Inspect,
    /// The action left the container alone, so the next pass reuses the last inspection.
    Unchanged,
    /// The lifecycle is over.
    Done,
}

/// The reaction to a failed step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    /// Back off, then decide again.
    Retry,
    /// The workload has recorded the failure. Reset the failure count, and decide again without a delay.
    Reset,
    /// End the lifecycle.
    Abort,
}

/// Runs a workload until an action returns [`Flow::Done`], or until the workload answers a failure with [`Recovery::Abort`].
pub async fn drive<W: Workload>(workload: &mut W) {
    let mut driver = Driver {
        workload,
        failures: 0,
        last_error: String::new(),
        monitor: None,
        health: None,
        stopping: None,
        handles_signal: false,
        overdue: None,
    };
    let mut observed = Observation::default();
    let mut flow = Flow::Inspect;
    while flow != Flow::Done {
        if driver.workload.refresh() {
            driver.failures = 0;
        }
        flow = match driver.pass(&mut observed, flow).await {
            Ok(flow) => flow,
            Err(error) => driver.recover(error).await,
        };
    }
}

struct Driver<'a, W> {
    workload: &'a mut W,
    /// The number of failed steps since the goal was set or last reached. A successful step does not reset the count, because
    /// that step might just be the cleanup after a failure.
    failures: u32,
    /// The last error that was logged, so that a persistent one does not flood the log.
    last_error: String,
    monitor: Option<Monitor>,
    /// The health that the workload last published.
    health: Option<Health>,
    /// The stop in progress, and the deadline for SIGKILL.
    stopping: Option<(Stop, Option<Instant>)>,
    /// Read before the signal is sent, because a handler may remove itself.
    handles_signal: bool,
    overdue: Option<Overdue>,
}

impl<W: Workload> Driver<'_, W> {
    async fn pass(&mut self, observed: &mut Observation, last: Flow) -> Result<Flow, StepError> {
        self.observe(observed, last).await?;
        let plan = self.workload.decide(observed);
        let is_stopping = matches!(plan.step, Step::Stop(_));
        // Suspend health checks while the container is paused, because the check's process would be frozen too.
        self.update_health(observed, plan.probe && !observed.paused && !is_stopping);
        // Poll while the container is paused, because `docker commit` resumes it without waking this driver.
        let mut poll = observed.paused && self.health.is_some();
        if plan.maintain {
            poll |= !self.maintain(observed).await;
        }
        match plan.step {
            Step::Act(action) => return self.workload.act(action, observed).await,
            Step::Stop(stop) => self.stop(stop, observed).await?,
            Step::Wait { timeout } => {
                let timeout = timeout.or_else(|| poll.then_some(POLL_INTERVAL));
                if let Some(exit) = self.wait(observed, timeout).await {
                    // An inspection would wait while the supervisor removes the cgroups.
                    (observed.phase, observed.paused) = (Some(Phase::Exited(exit)), false);
                    return Ok(Flow::Unchanged);
                }
            }
        }
        Ok(Flow::Inspect)
    }

    async fn observe(&mut self, observed: &mut Observation, last: Flow) -> Result<(), StepError> {
        let container = self.workload.container();
        if last == Flow::Inspect {
            (observed.phase, observed.paused) = container.inspect().await?;
        }
        observed.new_exit = container.events.new_exit(observed.phase.as_ref());
        let is_running = observed.running().is_some();
        observed.was_stopped = !is_running && self.stopping.take().is_some();
        observed.stopping = self.stopping.map(|(stop, _)| stop);
        if matches!(observed.phase, Some(Phase::Created { .. })) {
            // The health of an earlier run says nothing about this one.
            self.health = None;
            self.overdue = None;
        }
        observed.overdue = self.overdue;
        observed.health = match &mut self.monitor {
            Some(monitor) if is_running => Some(monitor.latest()),
            None if is_running && self.health.is_none() => self.check().map(|(_, health)| health),
            // A probe that failed because the container exited says nothing about its health.
            _ => self.health.clone(),
        };
        Ok(())
    }

    fn check(&mut self) -> Option<(Check, Health)> {
        let can_probe = !self.workload.container().runtime().is_fake();
        self.workload.health_check().filter(|_| can_probe)
    }

    /// Starts or stops the health monitor, and publishes the latest result.
    fn update_health(&mut self, observed: &Observation, probe: bool) {
        let mut health = observed.health.clone();
        let process = observed.running().filter(|_| probe && health.is_some());
        match process {
            None => self.monitor = None,
            Some(process) if self.monitor.is_none() => {
                if let Some((check, initial)) = self.check() {
                    let container = self.workload.container();
                    let (runtime, id) = (container.runtime().clone(), container.id());
                    health = Some(initial.clone());
                    self.monitor = Some(Monitor::start(runtime, id, check, process, initial));
                }
            }
            Some(_) => {}
        }
        if let Some(monitor) = &self.monitor
            && self.workload.awaits_health()
        {
            monitor.hurry();
        }

        let Some(health) = health.filter(|health| self.health.as_ref() != Some(health)) else {
            return;
        };
        self.workload.set_health(&health);
        let status = health.status;
        // The initial health status is assumed rather than measured, so no event is emitted for it.
        let previous = self.health.replace(health);
        if previous.is_some_and(|previous| previous.status != status) {
            let events = &self.workload.container().events;
            events.emit(EventKind::Health(status));
        }
    }

    /// Returns `false` if the container could not be attached. After a restart of the daemon, for example, the swarm's networks
    /// exist only once a manager has sent them.
    async fn maintain(&mut self, observed: &Observation) -> bool {
        let Err(error) = self.workload.maintain(observed).await else {
            if self.failures == 0 {
                self.last_error.clear();
            }
            return true;
        };
        let (container, error) = (self.workload.container(), error.into_text());
        if self.last_error != error {
            warn!(container.id = %container.id(), error, "failed to update the container's networks");
            self.last_error = error;
        }
        container.is_attached()
    }

    async fn stop(&mut self, stop: Stop, observed: &Observation) -> Result<(), StepError> {
        let container = self.workload.container();
        let id = container.id();
        let Some((_, deadline)) = self.stopping.filter(|(current, _)| *current == stop) else {
            if let Some(signal) = stop.signal {
                info!(container.id = %id, signal = signal.as_raw(), timeout = ?stop.timeout, "stopping the container");
                self.handles_signal = observed
                    .running()
                    .is_some_and(|process| is_handled(process.pid, signal.as_raw()));
                container.signal(signal, observed.paused).await?;
            }
            self.stopping = Some((stop, stop.timeout.and_then(deadline_after)));
            return Ok(());
        };
        let exited = container.exited();
        tokio::select! {
            exit = exited => { exit?; }
            () = self.workload.changed() => {}
            () = sleep_until(deadline) => {
                warn!(container.id = %id, timeout = ?stop.timeout, "the container did not stop in time; killing it");
                self.workload.container().kill().await?;
                self.stopping = Some((stop, None));
                // Without a grace period, the owner has asked for the kill.
                if stop.timeout != Some(Duration::ZERO) && stop.signal != Some(Signal::KILL) {
                    self.overdue = Some(if self.handles_signal { Overdue::Busy } else { Overdue::IgnoresSignal });
                }
            }
        }
        Ok(())
    }

    /// Waits for any change. Returns the exit status if the container's exit ended the wait.
    async fn wait(
        &mut self,
        observed: &Observation,
        timeout: Option<Duration>,
    ) -> Option<ExitStatus> {
        self.failures = 0;
        self.workload.settled(observed);
        let exited = self.workload.container().exited();
        let exited = async {
            // The error can be ignored here. If it persists, the next inspection of the container reports it.
            let exit = exited.await.ok();
            if exit.is_none() {
                time::sleep(BACKOFF).await;
            }
            exit
        };
        let probed = async {
            match &mut self.monitor {
                Some(monitor) => monitor.changed().await,
                None => pending().await,
            }
        };
        // Every branch is cancel-safe. The next pass checks all of these conditions, whichever branch completes.
        tokio::select! {
            exit = exited, if observed.running().is_some() => exit,
            () = probed => None,
            () = sleep_until(timeout.and_then(deadline_after)) => None,
            () = self.workload.changed() => None,
        }
    }

    async fn recover(&mut self, error: StepError) -> Flow {
        self.failures = self.failures.saturating_add(1);
        let failures = self.failures;
        let is_final = matches!(error, StepError::Permanent(_)) || failures >= MAX_ATTEMPTS;
        let error = error.into_text();
        let recovery = self.workload.failed(&error, is_final).await;
        if recovery == Recovery::Abort {
            return Flow::Done;
        }
        if failures <= MAX_ATTEMPTS || self.last_error != error {
            let id = self.workload.container().id();
            warn!(container.id = %id, error, failures, "failed to bring the container to its desired state");
            self.last_error = error;
        }
        if recovery == Recovery::Reset {
            self.failures = 0;
        } else {
            // A new goal ends the backoff early.
            let backoff = BACKOFF * failures.min(MAX_ATTEMPTS);
            let _ = time::timeout(backoff, self.workload.changed()).await;
        }
        Flow::Inspect
    }
}

fn deadline_after(timeout: Duration) -> Option<Instant> {
    Instant::now().checked_add(timeout)
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => time::sleep_until(deadline).await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests;
