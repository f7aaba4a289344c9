//! The end of a container's run, and of the container.

use std::{sync::Arc, time::Duration};

use shoal_runtime::{ExitStatus, Keep, Phase, Signal};
use tokio::time;

use super::{Worker, from_jiff};
use crate::{
    clock,
    container::{StepError, stop_signal},
    events::EventKind,
    files::Priority,
    standalone::{Desired, End, GoalState, Status, restart},
};

impl Worker {
    /// Sends the stop signal once for each order, and SIGKILL after the deadline.
    pub(super) async fn stop(
        &mut self,
        desired: &Desired,
        signal: Option<i32>,
        grace: Option<i64>,
    ) -> Result<(), StepError> {
        let order = desired.goal.state;
        let id = self.entry.id;
        let runtime = self.engine.tools.runtime.clone();
        let until = match &self.stopping {
            Some((known, until)) if *known == order => *until,
            _ => {
                let own = &desired.blueprint.spec;
                let grace = grace.map_or(Some(own.stop_grace), |seconds| {
                    u64::try_from(seconds).ok().map(Duration::from_secs)
                });
                let signal = match signal {
                    // `docker kill` has sent the signal.
                    Some(0) => None,
                    Some(number) => shoal_runtime::signal(number),
                    None => Some(stop_signal(&own.stop_signal, self.image.as_deref())),
                };
                if let Some(signal) = signal {
                    self.engine
                        .signal(&self.entry, &self.container, signal)
                        .await?;
                }
                let until = grace.and_then(|grace| time::Instant::now().checked_add(grace));
                self.stopping = Some((order, until));
                until
            }
        };
        let is_late = async {
            match until {
                Some(until) => time::sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            exit = runtime.wait(id.as_str()) => { exit.map_err(StepError::transient)?; }
            _changed = self.desired.changed() => {}
            () = self.entry.look.notified() => {}
            () = is_late => {
                runtime.kill(id.as_str()).await.map_err(StepError::transient)?;
                let signal = Signal::KILL.as_raw();
                self.container.emit(EventKind::Signalled { signal });
                self.stopping = Some((order, None));
            }
        }
        Ok(())
    }

    /// Saves how the run ended, and removes the container except for its layer and log.
    pub(super) async fn clear(
        &mut self,
        desired: &Arc<Desired>,
        phase: Option<Phase>,
    ) -> Result<(), StepError> {
        let exit = match phase {
            Some(Phase::Exited(exit)) => Some(exit),
            _ => None,
        };
        if self.run.end.is_none() && self.run.start > 0 {
            let end = exit.as_ref().map_or_else(End::default, |exit| End {
                at: from_jiff(exit.at),
                code: exit.code,
                oom_killed: exit.oom_killed,
                error: exit.reason.clone().unwrap_or_default(),
                ..End::default()
            });
            self.end(desired, end, exit.as_ref()).await;
        }
        let keep = Keep {
            log: true,
            layer: desired.blueprint.keeps_layer,
        };
        self.container.delete(keep).await
    }

    /// Ends the run: releases addresses and ports, then publishes the end.
    pub(super) async fn end(&mut self, desired: &Desired, mut end: End, exit: Option<&ExitStatus>) {
        self.give_up_places(desired).await;
        self.entry.input().take();
        let lasted = self
            .run
            .started
            .map_or(Duration::ZERO, |at| end.at.since(at));
        if desired.goal.state == GoalState::Running {
            self.plan_restart(desired, &mut end, lasted);
        }
        let was_stopped = matches!(desired.goal.state, GoalState::Stopped { .. });
        self.finish(end);
        let lost = ExitStatus {
            code: 255,
            oom_killed: false,
            started_at: None,
            at: jiff::Timestamp::now(),
            reason: None,
        };
        self.container.tell_end(exit.unwrap_or(&lost));
        if was_stopped {
            self.container.emit(EventKind::Stopped);
        }
    }

    pub(super) fn plan_restart(&self, desired: &Desired, end: &mut End, lasted: Duration) {
        let last = Duration::from_millis(self.run.pause_ms);
        let restarts = self.run.restarts;
        let pause = restart::pause_after(desired.restart, end.code, restarts, lasted, last);
        end.again = pause.map(|pause| clock::now().after(pause));
        end.pause_ms = pause.map_or(0, |pause| u64::try_from(pause.as_millis()).unwrap_or(0));
    }

    /// Ends a failed start. Only restarts by policy are tried again.
    pub(super) async fn give_up(&mut self, desired: &Desired, error: &str, code: i32) {
        self.give_up_places(desired).await;
        self.entry.waiting().clear();
        self.entry.input().take();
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
                GoalState::Stopped {
                    signal: None,
                    grace: None,
                }
            };
            self.engine
                .set_goal_of_start(&self.entry, self.run.start, next)
                .await;
        }
    }

    pub(super) fn finish(&mut self, end: End) {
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

    pub(super) async fn remove(&mut self, desired: &Arc<Desired>) -> Result<(), StepError> {
        self.show(|observed| observed.status = Status::Removing);
        self.entry.waiting().clear();
        self.entry.input().take();
        self.give_up_places(desired).await;
        let files = self.entry.clone();
        let _files = files.files.acquire(Priority::Lifecycle).await;
        // The event of its end comes before the one of its removal.
        let phase = self.container.phase().await?;
        if matches!(phase, Some(Phase::Running(_))) {
            let id = self.entry.id;
            let runtime = &self.engine.tools.runtime;
            runtime
                .kill(id.as_str())
                .await
                .map_err(StepError::transient)?;
            let exit = runtime
                .wait(id.as_str())
                .await
                .map_err(StepError::transient)?;
            self.end(desired, end_of(&exit), Some(&exit)).await;
        }
        self.container.delete(Keep::default()).await?;
        let volumes = matches!(desired.goal.state, GoalState::Gone { volumes: true });
        self.engine.forget(&self.entry, volumes).await?;
        self.container.emit(EventKind::Removed);
        self.show(|observed| observed.is_gone = true);
        Ok(())
    }
}

fn end_of(exit: &ExitStatus) -> End {
    End {
        at: from_jiff(exit.at),
        code: exit.code,
        oom_killed: exit.oom_killed,
        error: exit.reason.clone().unwrap_or_default(),
        ..End::default()
    }
}
