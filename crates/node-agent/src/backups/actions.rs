//! Executes one request.

use std::sync::Arc;

use shoal_engine::volumes::VolumeError;
use shoal_storage::restic::{self, Restic, Tags};
use shoal_types::{
    ClusterId,
    wire::backup::{
        Action, Failure, LIST_LIMIT, Outcome, Phase, Progress, Repository, Request, Source,
    },
};
use tokio::sync::{Semaphore, watch};

use super::{delete, failed};
use crate::task::worker::WorkerContext;

/// Restores and short commands have their own queues, because a backup can take hours.
static LONG_JOBS: Semaphore = Semaphore::const_new(1);
static RESTORES: Semaphore = Semaphore::const_new(1);
static SHORT_JOBS: Semaphore = Semaphore::const_new(2);
/// Two concurrent `restic init` would give a repository two incompatible keys.
static INITS: Semaphore = Semaphore::const_new(1);

pub(super) struct Worker {
    pub(super) context: Arc<WorkerContext>,
    pub(super) progress: watch::Sender<Progress>,
}

impl Worker {
    pub(super) async fn execute(self, request: Request) -> Result<Outcome, Failure> {
        let queue = match request.action {
            Action::Prepare { .. } | Action::Probe { .. } | Action::List { .. } => &SHORT_JOBS,
            Action::Init { .. } => &INITS,
            Action::Stage { .. } => &RESTORES,
            _ => &LONG_JOBS,
        };
        let turn = queue.acquire().await.map_err(failed)?;
        self.report(Phase::Running, "");

        let mut outcome = Outcome::default();
        match request.action {
            Action::Prepare { target } => outcome.host_keys = restic::prepare(&target).await?,
            Action::Init {
                repository,
                second_password,
            } => {
                let restic = self.open(&repository).await?;
                // A cancelled `init` could leave a key without its repository.
                let init = tokio::spawn(async move {
                    let _turn = turn;
                    restic.init(second_password.as_ref()).await
                });
                init.await.map_err(failed)??;
            }
            Action::Probe { repository } => self.open(&repository).await?.probe().await?,
            Action::Backup { cluster, volumes } => {
                outcome = self.back_up(cluster, &request.run, &volumes).await?;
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
        let copied = self
            .context
            .engine
            .copy_volumes(&names)
            .await
            .map_err(failed)?;
        outcome.pause = copied.pause;
        // A restore, move or removal may have replaced a volume during the copy.
        for (source, _) in &ready {
            self.check_epoch(source)?;
        }

        for ((source, restic), copy) in ready.into_iter().zip(copied.copies) {
            self.report(Phase::Uploading, &source.volume);
            let tags = Tags {
                cluster,
                epoch: source.epoch,
                run: run.to_owned(),
                time: copied.at,
            };
            let result = restic.backup(copy.path(), &tags).await;
            outcome.volumes.insert(source.volume.clone(), result);
            delete(copy).await;
        }
        Ok(outcome)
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

    /// Fails unless the node has the volume's current data.
    fn check_epoch(&self, source: &Source) -> Result<(), Failure> {
        let (volumes, name) = (self.context.engine.volumes(), source.volume.clone());
        let volume = volumes.get(&name).map_err(failed)?;
        if volume.has_options() {
            return Err(failed(VolumeError::NotLocal { name }));
        }

        let (found, expected) = (volume.epoch, source.epoch);
        if found == expected || source.is_adopted {
            return Ok(());
        }
        Err(failed(VolumeError::Stale {
            name,
            found,
            expected,
        }))
    }
}
