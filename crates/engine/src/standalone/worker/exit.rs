//! Ends a container's run, and removes the container.

use std::time::Duration;

use shoal_runtime::{ExitStatus, Keep, Phase};

use super::Worker;
use crate::{
    clock,
    container::{StepError, reporter::unknown_exit, stop_signal},
    driver::Stop,
    events::EventKind,
    files::access::Priority,
    standalone::{Desired, End, GoalState, Status, restart},
};

impl Worker {
    /// Builds a stop request from the fields of [`GoalState::Stopped`], using the container's defaults for unset fields.
    pub(super) fn stop_request(&self, signal: Option<i32>, grace: Option<i64>) -> Stop {
        let spec = &self.desired.blueprint.spec;
        Stop {
            signal: match signal {
                // `docker kill` has already sent the signal.
                Some(0) => None,
                Some(number) => shoal_runtime::signal(number),
                None => Some(stop_signal(&spec.stop_signal, self.image.as_deref())),
            },
            timeout: grace.map_or(Some(spec.stop_grace), |seconds| {
                u64::try_from(seconds).ok().map(Duration::from_secs)
            }),
        }
    }

    /// Saves how the run ended, and deletes the container except for its layer and log.
    pub(super) async fn clear(
        &mut self,
        desired: &Desired,
        phase: Option<&Phase>,
    ) -> Result<(), StepError> {
        let exit = match phase {
            Some(Phase::Exited(exit)) => Some(exit),
            _ => None,
        };
        if self.run.end.is_none() && self.run.start > 0 {
            self.end(desired, exit).await;
        }
        let keep = Keep {
            log: true,
            layer: desired.blueprint.keeps_layer,
        };
        self.container.delete(keep).await
    }

    /// Ends the run: releases its addresses and ports, then publishes the exit. `exit` is `None` if the program never started.
    pub(super) async fn end(&mut self, desired: &Desired, exit: Option<&ExitStatus>) {
        let mut end = exit.map_or_else(End::default, |exit| End {
            at: clock::from_jiff(exit.at),
            code: exit.code,
            oom_killed: exit.oom_killed,
            error: exit.reason.clone().unwrap_or_default(),
            ..End::default()
        });
        self.release_networks(desired).await;
        self.entry.input.lock().take();
        if desired.goal.state == GoalState::Running {
            let lasted = self.run.started.map(|at| end.at.since(at));
            self.plan_restart(desired, &mut end, lasted.unwrap_or_default());
        }
        self.finish(end);
        let events = &mut self.container.events;
        let unknown = unknown_exit();
        events.exited(exit.unwrap_or(&unknown));
        if matches!(desired.goal.state, GoalState::Stopped { .. }) {
            events.emit(EventKind::Stopped);
        }
    }

    fn plan_restart(&self, desired: &Desired, end: &mut End, lasted: Duration) {
        let last = Duration::from_millis(self.run.pause_ms);
        let restarts = self.run.restarts;
        let pause = restart::pause_after(desired.restart, end.code, restarts, lasted, last);
        end.again = pause.map(|pause| clock::now().after(pause));
        end.pause_ms = pause.map_or(0, |pause| u64::try_from(pause.as_millis()).unwrap_or(0));
    }

    /// Records that a start has failed. The start is retried only if the restart policy requested it.
    pub(super) async fn fail_start(&mut self, desired: &Desired, error: &str, code: i32) {
        self.release_networks(desired).await;
        self.entry.waiting.lock().clear();
        self.entry.input.lock().take();
        let is_restart = self.run.restarts > 0 || desired.goal.by_boot;
        let mut end = End {
            at: clock::now(),
            code,
            error: error.to_owned(),
            ..End::default()
        };
        if is_restart {
            self.plan_restart(desired, &mut end, Duration::ZERO);
        }
        self.finish(end);
        if !is_restart {
            let next = if desired.auto_remove {
                GoalState::Gone { volumes: true }
            } else {
                GoalState::STOPPED
            };
            self.engine
                .set_goal_of_start(&self.entry, self.run.start, next)
                .await;
        }
    }

    pub(super) fn cancel_restart(&mut self) {
        if let Some(end) = &mut self.run.end {
            end.again = None;
        }
        self.save();
        let run = self.run.clone();
        self.show(|observed| {
            (observed.status, observed.run, observed.pid) = (Status::Exited, run, 0);
        });
    }

    fn finish(&mut self, end: End) {
        let status = if end.again.is_some() {
            Status::Restarting
        } else {
            Status::Exited
        };
        self.run.end = Some(end);
        self.save();
        let run = self.run.clone();
        self.show(|observed| {
            (observed.status, observed.run, observed.pid) = (status, run, 0);
            observed.ends += 1;
        });
        self.engine.wake_linked(&self.entry);
    }

    pub(super) async fn remove(&mut self, desired: &Desired) -> Result<(), StepError> {
        self.show(|observed| observed.status = Status::Removing);
        self.entry.waiting.lock().clear();
        self.entry.input.lock().take();
        self.release_networks(desired).await;
        let files = self.entry.clone();
        let _files = files.files.acquire(Priority::Lifecycle).await;
        // The `die` event must be emitted before the `destroy` event.
        if let (Some(Phase::Running(_)), _) = self.container.inspect().await? {
            let killed = self.engine.tools.runtime.kill(self.entry.id.as_str());
            killed.await.map_err(StepError::transient)?;
            let exit = self.container.exited().await?;
            self.end(desired, Some(&exit)).await;
        }
        self.container.delete(Keep::default()).await?;
        let volumes = matches!(desired.goal.state, GoalState::Gone { volumes: true });
        self.engine.forget(&self.entry, volumes).await?;
        self.container.events.emit(EventKind::Removed);
        self.show(|observed| observed.is_gone = true);
        Ok(())
    }
}
