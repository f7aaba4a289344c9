//! Pauses the containers that write to some volumes, and proves that they stood still.

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use shoal_runtime::Phase;
use shoal_types::ContainerId;
use tokio::{
    sync::oneshot,
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::Volumes;
use crate::{
    blueprint::{Blueprint, MountPoint},
    containers::Selection,
    engine::Engine,
    error::EngineError,
    owner::Command,
    snapshot::Snapshot,
    standalone::Status,
};

/// How long a pause waits for a container that a snapshot, an export or a commit has paused.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
const HOLD_RETRY: Duration = Duration::from_millis(20);
/// How long a pause waits for the system calls that are in progress.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(2);
const FREEZE_RETRY: Duration = Duration::from_millis(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Snapshots on one node. Replication takes them every few seconds, so this pause emits no
    /// events, and does not restart the timers of health checks.
    Snapshots,
    /// Snapshots on several nodes.
    Point,
    Directories,
}

impl Purpose {
    fn limit(self) -> Duration {
        match self {
            Self::Snapshots => Duration::from_secs(1),
            Self::Point => Duration::from_secs(20),
            Self::Directories => Duration::from_hours(1),
        }
    }
}

/// A separate task resumes the containers when this is dropped, or at the pause's limit. After a
/// crash, the next daemon does.
#[derive(Debug)]
pub struct Pause {
    /// `None` if no container had to be paused.
    pub since: Option<Instant>,
    release: oneshot::Sender<()>,
    task: JoinHandle<Result<(), EngineError>>,
}

impl Pause {
    /// Resumes the containers, and returns how long they were paused. Fails if one may have run.
    pub(super) async fn end(self) -> Result<Duration, EngineError> {
        drop(self.release);
        self.task.await.map_err(EngineError::failed)??;
        Ok(self.since.map(|since| since.elapsed()).unwrap_or_default())
    }
}

impl Volumes {
    /// Delays the start of a container while the other writers of its volumes are paused.
    pub(crate) async fn await_resumption(&self, written: &[MountPoint]) {
        let is_over = |paused: &BTreeSet<String>| {
            !paused
                .iter()
                .any(|name| written.iter().any(self.mount_test(name)))
        };
        // The sender outlives this call.
        let _ = self.paused.subscribe().wait_for(is_over).await;
    }
}

impl Blueprint {
    pub(crate) fn written_mounts(&self) -> impl Iterator<Item = &MountPoint> {
        self.mounts.iter().filter(|mount| !mount.read_only)
    }
}

impl Engine {
    /// Returns the running and paused containers that mount one of the volumes writable.
    pub(crate) async fn writers(&self, names: &[String]) -> Result<Vec<Snapshot>, EngineError> {
        let mut containers = self.containers(Selection::Active).await?;
        let volumes = self.volumes();
        let tests: Vec<_> = names.iter().map(|name| volumes.mount_test(name)).collect();
        containers.retain(|container| {
            let mut written = container.desired.blueprint.written_mounts();
            matches!(container.status(), Status::Running | Status::Paused)
                && written.any(|mount| tests.iter().any(|uses| uses(mount)))
        });
        Ok(containers)
    }

    pub(super) async fn pause_writers(
        &self,
        names: Vec<String>,
        purpose: Purpose,
    ) -> Result<Pause, EngineError> {
        let ((report, paused), (release, released)) = (oneshot::channel(), oneshot::channel());
        let mut writers = Writers {
            engine: self.clone(),
            names,
            purpose,
            all: BTreeSet::new(),
            held: Vec::new(),
        };

        let task = tokio::spawn(async move {
            let engine = writers.engine.clone();
            let turn = writers.reserve(&engine).await?;
            let held = writers.hold().await;
            drop(turn);

            let result = match held {
                Ok(()) => writers.keep_paused(report, released).await,
                failed => failed,
            };
            writers.resume().await.and(result)
        });

        let Ok(since) = paused.await else {
            task.await.map_err(EngineError::failed)??;
            return Err(conflict("was not paused"));
        };
        Ok(Pause {
            since,
            release,
            task,
        })
    }
}

struct Writers {
    engine: Engine,
    names: Vec<String>,
    purpose: Purpose,
    all: BTreeSet<ContainerId>,
    /// Those that this pause must resume. A user has paused the others.
    held: Vec<ContainerId>,
}

impl Writers {
    /// Waits until no other pause has one of the volumes or writers, and then delays new writers.
    async fn reserve<'a>(
        &self,
        engine: &'a Engine,
    ) -> Result<tokio::sync::MutexGuard<'a, ()>, EngineError> {
        let (volumes, began) = (engine.volumes(), Instant::now());
        while began.elapsed() < HOLD_TIMEOUT {
            let turn = volumes.pausing.lock().await;
            let (writers, held) = (self.list().await?, engine.inner.records.held());
            let is_taken = held.iter().any(|id| writers.contains(id))
                || self
                    .names
                    .iter()
                    .any(|name| volumes.paused.borrow().contains(name));
            if !is_taken {
                volumes
                    .paused
                    .send_modify(|all| all.extend(self.names.clone()));
                return Ok(turn);
            }

            drop(turn);
            sleep(HOLD_RETRY).await;
        }
        Err(conflict("is paused for a backup, an export or a commit"))
    }

    /// Records the running writers, so that the next daemon resumes them after a crash.
    async fn hold(&mut self) -> Result<(), EngineError> {
        self.all = self.list().await?;
        for id in &self.all {
            if self.is_paused(*id).await? == Some(false) {
                if !self
                    .engine
                    .inner
                    .records
                    .hold(id)
                    .map_err(EngineError::failed)?
                {
                    return Err(conflict("is paused for an export or a commit"));
                }
                self.held.push(*id);
            }
        }
        Ok(())
    }

    async fn keep_paused(
        &mut self,
        report: oneshot::Sender<Option<Instant>>,
        released: oneshot::Receiver<()>,
    ) -> Result<(), EngineError> {
        let since = (!self.held.is_empty()).then(Instant::now);
        let frozen = join_all(self.held.iter().map(|id| self.freeze(*id))).await;
        for id in self.all.clone() {
            match self.is_paused(id).await? {
                Some(true) => {}
                // It has exited before the pause.
                None => drop(self.all.remove(&id)),
                Some(false) => {
                    let error = frozen.into_iter().find_map(Result::err);
                    return Err(error.unwrap_or_else(|| conflict("was resumed")));
                }
            }
        }

        // A caller that is gone has also dropped the sender of `released`.
        let _ = report.send(since);
        let limit = since.map_or(Purpose::Directories, |_| self.purpose).limit();
        if timeout(limit, released).await.is_err() {
            let seconds = limit.as_secs();
            return Err(conflict(&format!(
                "was resumed, because the disk needed more than {seconds}s"
            )));
        }

        let mut stood_still = self.list().await?.is_subset(&self.all);
        for id in &self.all {
            stood_still &= self.is_paused(*id).await? == Some(true);
        }
        if !stood_still {
            return Err(conflict("was started, resumed or stopped during the copy"));
        }
        Ok(())
    }

    async fn freeze(&self, id: ContainerId) -> Result<(), EngineError> {
        let runtime = self.engine.runtime();
        if self.purpose == Purpose::Snapshots {
            return runtime
                .pause(id.as_str())
                .await
                .map_err(EngineError::failed);
        }

        // The command also abandons a running health check, which would time out.
        self.engine.execute(id, Command::Pause).await?;

        // Nobody sees the result of a system call that is still in progress, so a snapshot may or
        // may not include it. It would fail the copy of a directory, though.
        let began = Instant::now();
        while self.purpose == Purpose::Directories
            && began.elapsed() < FREEZE_TIMEOUT
            && matches!(runtime.is_frozen(id.as_str()).await, Ok(false))
        {
            sleep(FREEZE_RETRY).await;
        }
        Ok(())
    }

    async fn resume(&self) -> Result<(), EngineError> {
        let mut result = Ok(());
        for id in &self.held {
            result = result.and(match self.purpose {
                Purpose::Snapshots => self.engine.inner.resume(*id).await,
                Purpose::Point | Purpose::Directories => self.engine.resume_writer(*id).await,
            });
        }

        let paused = &self.engine.volumes().paused;
        paused.send_modify(|all| all.retain(|name| !self.names.contains(name)));
        result
    }

    /// Returns `None` if the container has no process.
    async fn is_paused(&self, id: ContainerId) -> Result<Option<bool>, EngineError> {
        let state = self.engine.runtime().state(id.as_str()).await;
        let state = state.map_err(EngineError::failed)?;
        Ok(
            state
                .and_then(|state| matches!(state.phase, Phase::Running(_)).then_some(state.paused)),
        )
    }

    async fn list(&self) -> Result<BTreeSet<ContainerId>, EngineError> {
        let containers = self.engine.writers(&self.names).await?;
        Ok(containers.iter().map(Snapshot::id).collect())
    }
}

fn conflict(reason: &str) -> EngineError {
    EngineError::Conflict(format!(
        "a container that writes to the volume {reason}; try again"
    ))
}
