//! Executes one request.

use std::sync::Arc;

use shoal_engine::{Engine, clock, volumes::VolumeError};
use shoal_storage::restic::{self, Restic, Tags};
use shoal_types::{
    ClusterId, Timestamp,
    wire::backup::{
        Action, Backup, Failure, LIST_LIMIT, Outcome, Phase, Progress, Repository, Request, Source,
    },
};
use tokio::sync::{Semaphore, watch};

use super::{
    capture::{self, Waiting},
    delete, failed,
};
use crate::task::worker::WorkerContext;

/// Restores and short commands have their own queues, because a backup can take hours.
static LONG_JOBS: Semaphore = Semaphore::const_new(1);
static RESTORES: Semaphore = Semaphore::const_new(1);
static SHORT_JOBS: Semaphore = Semaphore::const_new(3);
/// Most of the time of a creation is restic's calibration of its key derivation.
static INITS: Semaphore = Semaphore::const_new(3);
/// Two concurrent `restic init` would give a repository two incompatible keys. A repository takes
/// the lock that its path's hash selects.
static INIT_LOCKS: [Semaphore; 64] = [const { Semaphore::const_new(1) }; 64];

pub(super) struct Worker {
    pub(super) context: Arc<WorkerContext>,
    pub(super) progress: watch::Sender<Progress>,
}

impl Worker {
    pub(super) async fn execute(self, request: Request) -> Result<Outcome, Failure> {
        // Captured copies must not expire while the job is queued.
        let mut captured = Vec::new();
        if let Action::Upload {
            volumes, snapshot, ..
        } = &request.action
        {
            captured.extend(
                volumes
                    .iter()
                    .map(|source| capture::take(&source.volume, snapshot)),
            );
        }

        let queue = match request.action {
            Action::Prepare { .. }
            | Action::Withdraw { .. }
            | Action::Probe { .. }
            | Action::List { .. } => &SHORT_JOBS,
            Action::Init { .. } => &INITS,
            Action::Stage { .. } => &RESTORES,
            _ => &LONG_JOBS,
        };
        let turn = queue.acquire().await.map_err(failed)?;
        self.report(Phase::Running, "");

        let mut outcome = Outcome::default();
        match request.action {
            Action::Prepare { target } => outcome.host_keys = restic::prepare(&target).await?,
            Action::Withdraw { target } => restic::withdraw(&target).await?,
            Action::Init {
                repository,
                second_password,
            } => {
                let restic = self.open(&repository).await?;
                let hash = repository.path.bytes().fold(0, |sum, byte| {
                    (sum * 31 + usize::from(byte)) % INIT_LOCKS.len()
                });
                let lock = INIT_LOCKS[hash].acquire().await.map_err(failed)?;

                // A cancelled `init` could leave a key without its repository.
                let init = tokio::spawn(async move {
                    let _held = (turn, lock);
                    restic.init(second_password.as_ref()).await
                });
                init.await.map_err(failed)??;
            }
            Action::Probe { repository } => self.open(&repository).await?.probe().await?,
            Action::Backup { cluster, volumes } => {
                outcome = self.back_up(cluster, &request.run, &volumes).await?;
            }
            Action::Upload {
                cluster,
                volumes,
                time,
                ..
            } => {
                for (source, waiting) in volumes.into_iter().zip(captured) {
                    let pause = waiting.as_ref().map(|waiting| waiting.pause);
                    outcome.pause = outcome.pause.max(pause.unwrap_or_default());

                    let tags = tags(cluster, &source, &request.run, time);
                    let result = self.upload_captured(&source, waiting.as_ref(), &tags).await;
                    outcome.volumes.insert(source.volume, result);
                    delete(waiting).await;
                }
            }
            Action::List { repository } => {
                let mut all = self.open(&repository).await?.list().await?;
                outcome.backups = all.split_off(all.len().saturating_sub(LIST_LIMIT));
            }
            Action::Forget { repository, ids } => {
                self.open(&repository).await?.forget(&ids).await?;
            }
            Action::Prune { repository } => self.open(&repository).await?.prune().await?,
            Action::Check {
                repository,
                part,
                parts,
            } => {
                self.open(&repository).await?.check(part, parts).await?;
            }
            Action::Stage {
                from,
                epoch,
                is_image,
            } => self.stage(&from, epoch, is_image).await?,
            Action::Verify { volumes, start } => {
                outcome.is_healthy = self.verify(&volumes, start).await?;
            }
        }
        Ok(outcome)
    }

    pub(super) fn report(&self, phase: Phase, volume: &str) {
        let volume = volume.to_owned();
        self.progress.send_replace(Progress {
            phase,
            volume,
            ..Progress::default()
        });
    }

    pub(super) async fn open(&self, repository: &Repository) -> Result<Restic, Failure> {
        let mut restic = super::open(&self.context.engine, repository).await?;
        restic.progress = self.progress.clone();
        Ok(restic)
    }

    async fn back_up(
        &self,
        cluster: ClusterId,
        run: &str,
        sources: &[Source],
    ) -> Result<Outcome, Failure> {
        let (mut outcome, mut ready) = (Outcome::default(), Vec::new());
        for source in sources {
            match self.open_source(source, sources.len() > 1).await {
                Ok(restic) => ready.push((source, restic)),
                Err(failure) => drop(outcome.volumes.insert(source.volume.clone(), Err(failure))),
            }
        }

        self.report(Phase::Copying, "");
        let names: Vec<String> = ready
            .iter()
            .map(|(source, _)| source.volume.clone())
            .collect();
        let (copies, pause) = self
            .context
            .engine
            .copy_volumes(&names)
            .await
            .map_err(failed)?;
        let time = clock::now();
        outcome.pause = pause;
        // A restore, move or removal may have replaced a volume during the copy.
        for (source, _) in &ready {
            self.check_epoch(source)?;
        }

        for ((source, restic), copy) in ready.into_iter().zip(copies) {
            self.report(Phase::Uploading, &source.volume);
            let result = restic
                .backup(copy.path(), &tags(cluster, source, run, time))
                .await;
            outcome.volumes.insert(source.volume.clone(), result);
            delete(copy).await;
        }
        Ok(outcome)
    }

    async fn upload_captured(
        &self,
        source: &Source,
        waiting: Option<&Waiting>,
        tags: &Tags,
    ) -> Result<Backup, Failure> {
        let waiting = waiting.filter(|found| found.epoch.is_none_or(|epoch| epoch == source.epoch));
        let lost = || Failure::other("the node no longer has the captured data; try again");
        let copy = &waiting.ok_or_else(lost)?.copy;

        self.report(Phase::Uploading, &source.volume);
        self.open(&source.repository)
            .await?
            .backup(copy.path(), tags)
            .await
    }

    async fn open_source(&self, source: &Source, is_in_group: bool) -> Result<Restic, Failure> {
        self.check_epoch(source)?;
        let restic = self.open(&source.repository).await?;

        // Containers must not be paused for each attempt to use a broken target.
        if is_in_group || !self.context.engine.volumes().is_image(&source.volume) {
            restic.probe().await?;
        }
        Ok(restic)
    }

    fn check_epoch(&self, source: &Source) -> Result<(), Failure> {
        let epoch = (!source.is_adopted).then_some(source.epoch);
        check_epoch(&self.context.engine, &source.volume, epoch)
    }
}

fn tags(cluster: ClusterId, source: &Source, run: &str, time: Timestamp) -> Tags {
    Tags {
        cluster,
        epoch: source.epoch,
        run: run.to_owned(),
        time,
    }
}

/// Fails unless the node has the volume's current data.
pub(super) fn check_epoch(engine: &Engine, name: &str, epoch: Option<u64>) -> Result<(), Failure> {
    let volume = engine.volumes().get(name).map_err(failed)?;
    let (name, found) = (name.to_owned(), volume.epoch);

    match epoch {
        _ if volume.has_options() => Err(failed(VolumeError::NotLocal { name })),
        Some(expected) if found != expected => Err(failed(VolumeError::Stale {
            name,
            found,
            expected,
        })),
        _ => Ok(()),
    }
}
