//! Performs the jobs that `plan` selects, and commits their results.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::BoxFuture;
use shoal_transport::clock;
use shoal_types::{
    ClusterId, NodeId,
    object::{BackupConfig, BackupRun, BackupState, CLUSTER_BACKUP},
    wire::backup::{Action, Failure, FailureKind, Outcome, Progress, Request, Source},
};
use tracing::{info, warn};

use super::{
    call, list, node,
    plan::{Job, Work},
    records, repository, retention,
    subject::{self, Subject},
};
use crate::{Control, ControlError, error_chain, recovery};

/// The delay before a job is selected again if its result could not be committed.
const COMMIT_RETRY: Duration = Duration::from_secs(10);
/// The number of IDs in one request, which become arguments of restic.
pub(super) const FORGET_BATCH: usize = 500;

type Results = BTreeMap<String, records::RunResult>;

#[derive(Clone, Copy)]
pub(super) struct Worker<'a> {
    pub(super) control: &'a Control,
    pub(super) leader: NodeId,
    pub(super) config: &'a BackupConfig,
}

impl<'a> Worker<'a> {
    pub(super) fn run(self, job: Job) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let result = match job.work {
                Work::Backup => self.start(&job.names).await,
                Work::Resume => self.complete(&job.names).await,
                Work::Forget | Work::Check | Work::Prune => self.maintain(&job).await,
            };

            if let Err(error) = result {
                let (names, error) = (job.names.join(", "), error_chain(&error));
                warn!(names, error, "failed to store the state of a backup");
                tokio::time::sleep(COMMIT_RETRY).await;
            }
        })
    }

    /// Runs an action, and adds the node's name to a failure.
    pub(super) async fn perform(self, node: NodeId, action: Action) -> Result<Outcome, Failure> {
        let result = node::perform(&self.control.hub, node, action).await;
        result.map_err(|failure| self.on_node(node, &failure))
    }

    pub(super) fn on_node(self, node: NodeId, failure: &Failure) -> Failure {
        let message = node::describe(&self.control.store.state(), node, failure);
        Failure::new(failure.kind, message)
    }

    pub(super) async fn update(
        self,
        names: &[String],
        edit: &(dyn Fn(&str, &mut BackupState) + Sync),
    ) -> Result<(), ControlError> {
        records::update(&self.control.store, self.config, names, edit).await
    }

    /// Commits a run. The next plan resumes it.
    async fn start(self, names: &[String]) -> Result<(), ControlError> {
        let state = self.control.store.state();
        let is_requested = names.iter().any(|name| {
            let record = state.backup_record(name);
            record.is_some_and(|record| record.body.is_requested)
        });
        let suffix = if is_requested {
            retention::REQUESTED
        } else {
            ""
        };
        let id = format!("{:016x}{suffix}", rand::random::<u64>());
        let started_at = clock::now();

        let start = |name: &str, record: &mut BackupState| {
            record.is_requested = false;
            record.run = subject::named(&state, name).map(|subject| BackupRun {
                id: id.clone(),
                node: subject.node(self.leader),
                revision: subject
                    .volume
                    .map_or_else(|| recovery::fingerprint(&state), |v| v.body.epoch),
                started_at,
            });
        };
        self.update(names, &start).await
    }

    /// Performs a committed run.
    async fn complete(self, names: &[String]) -> Result<(), ControlError> {
        let state = self.control.store.state();
        let cluster = state.cluster().ok_or(ControlError::NoCluster)?.id;
        let settings = &self.config.body;
        let mut results = Results::new();
        let (mut volumes, mut common_run) = (Vec::new(), None);

        for name in names {
            let record = state.backup_record(name).map(|record| &record.body);
            let Some((record, run)) = record.and_then(|r| Some((r, r.run.as_ref()?))) else {
                continue;
            };

            let repository = repository::named(settings, name);
            let _lock = self.control.hub.backups.lock(name).await;
            if !record.is_created {
                let creation = repository::creation(settings, repository.clone());
                if let Err(failure) = self.perform(self.leader, creation).await {
                    results.insert(name.clone(), Err(failure));
                    continue;
                }
                let created = |_: &str, record: &mut BackupState| record.is_created = true;
                self.update(std::slice::from_ref(name), &created).await?;
            }

            if name == CLUSTER_BACKUP {
                let saved = recovery::back_up(
                    &self.control.hub,
                    &state,
                    self.leader,
                    repository,
                    &run.id,
                    None,
                );
                results.insert(name.clone(), saved.await.map_err(Failure::other));
            } else {
                common_run = Some(run);
                volumes.push(Source {
                    volume: name.clone(),
                    epoch: run.revision,
                    is_adopted: state.volume(name).is_some_and(|v| !v.body.has_data),
                    repository,
                });
            }
        }
        if let Some(run) = common_run {
            results.extend(self.save_volumes(cluster, run, volumes).await);
        }

        for (name, result) in &results {
            match result {
                Ok((id, _)) => info!(name, id, "completed a backup"),
                Err(error) => warn!(name, %error, "failed to take a backup"),
            }
        }
        let end = |name: &str, record: &mut BackupState| {
            if let Some(result) = results.get(name) {
                records::end_run(record, result, clock::now());
            }
        };
        self.update(names, &end).await
    }

    /// Returns a result for each of `volumes`, whatever the node answers.
    async fn save_volumes(
        self,
        cluster: ClusterId,
        run: &BackupRun,
        volumes: Vec<Source>,
    ) -> Results {
        let names: Vec<String> = volumes.iter().map(|v| v.volume.clone()).collect();
        let request = Request {
            run: run.id.clone(),
            action: Action::Backup { cluster, volumes },
        };
        let progress = &self.control.hub.backups.progress;
        let report = |new: Progress| {
            progress.lock().insert(run.id.clone(), new);
        };

        let mut states = self.control.store.watch();
        let is_lost = async {
            let down = states.wait_for(|state| node::is_down(state, run.node));
            down.await.is_ok()
        };
        let outcome = tokio::select! {
            outcome = call(&self.control.hub, run.node, request, report) => outcome,
            true = is_lost => Err(Failure::other("the volume's home is down")),
        };
        progress.lock().remove(&run.id);

        let results = names.into_iter().map(|name| {
            let result = match &outcome {
                Ok(outcome) => outcome.volumes.get(&name).cloned(),
                Err(failure) => Some(Err(failure.clone())),
            };
            let result = result.unwrap_or_else(|| Err(Failure::other("no result was reported")));
            let result = result.map(|backup| (backup.id, backup.bytes));
            (name, result.map_err(|error| self.on_node(run.node, &error)))
        });
        results.collect()
    }

    /// Removes old backups, prunes or checks.
    async fn maintain(self, job: &Job) -> Result<(), ControlError> {
        let state = self.control.store.state();
        let cluster = state.cluster().ok_or(ControlError::NoCluster)?.id;
        let Some(subject) = job
            .names
            .first()
            .and_then(|name| subject::named(&state, name))
        else {
            return Ok(());
        };

        let node = subject.node(self.leader);
        let repository = repository::named(&self.config.body, subject.name);
        let (part, parts) = records::next_check(&subject.record);
        let failure = match job.work {
            Work::Check => {
                let check = Action::Check {
                    repository,
                    part,
                    parts,
                };
                self.perform(node, check).await.err()
            }
            Work::Prune => self.perform(node, Action::Prune { repository }).await.err(),
            _ => self.forget(&subject, cluster).await.err(),
        };
        if let Some(error) = &failure {
            warn!(name = subject.name, %error, "failed to maintain a backup repository");
        }

        let (failure, now) = (failure.as_ref(), clock::now());
        let end = |_: &str, record: &mut BackupState| match job.work {
            Work::Check => records::end_check(record, (part, parts), failure, now),
            work => records::end_retention(record, work == Work::Prune, failure, now),
        };
        self.update(&job.names, &end).await
    }

    async fn forget(self, subject: &Subject<'_>, cluster: ClusterId) -> Result<(), Failure> {
        let node = subject.node(self.leader);
        let repository = repository::named(&self.config.body, subject.name);
        let listed = list(&self.control.hub, node, repository.clone()).await;
        let backups = listed.map_err(|failure| self.on_node(node, &failure))?;

        let expired = retention::expired(subject, cluster, &backups, clock::now());
        let message = "the last backup is no longer in the repository";
        let expired = expired.ok_or_else(|| Failure::new(FailureKind::Missing, message))?;
        for ids in expired.chunks(FORGET_BATCH) {
            let (repository, ids) = (repository.clone(), ids.to_vec());
            self.perform(node, Action::Forget { repository, ids })
                .await?;
        }
        Ok(())
    }
}
