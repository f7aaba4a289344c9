//! Performs the jobs that `plan` selects, and commits their results.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::BoxFuture;
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    ClusterId, NodeId, Timestamp,
    object::{BackupConfig, BackupRun, BackupState, CLUSTER_BACKUP},
    wire::backup::{
        Action, Backup, Failure, FailureKind, LIST_LIMIT, Outcome, Progress, Request, Source,
    },
};
use tracing::{info, warn};

use super::{
    call, list, node,
    plan::{Job, Work},
    points, project, records, repository, retention,
    run_id::{self, Scope},
    subject::{self, Subject},
};
use crate::{Control, ControlError, error_chain, recovery};

/// The delay before a job is selected again if its result could not be committed.
const COMMIT_RETRY: Duration = Duration::from_secs(10);
/// The number of IDs in one request, which become arguments of restic.
pub(super) const FORGET_BATCH: usize = 500;

pub(super) type Results = BTreeMap<String, records::RunResult>;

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
                Work::Backup => match &job.stack {
                    Some(stack) => Box::pin(self.save_project(stack, &job.names)).await,
                    None => self.start(&job.names, Scope::Single).await,
                },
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

    /// Commits a run. It replaces an unfinished one, and serves the same requests.
    pub(super) async fn start(
        self,
        names: &[String],
        scope: Scope<'_>,
    ) -> Result<(), ControlError> {
        let state = self.control.store.state();
        let mut records = names.iter().filter_map(|name| state.backup_record(name));
        let earlier = records.clone().find_map(|record| record.body.run.as_ref());
        let is_requested = earlier.is_some_and(|run| run_id::is_requested(&run.id))
            || records.any(|record| record.body.is_requested);
        let id = run_id::new(rand::random(), scope, is_requested);
        let started_at = earlier.map_or_else(clock::now, |run| run.started_at);

        let start = |name: &str, record: &mut BackupState| {
            // A request that arrived during the unfinished run waits for the next run's number.
            record.is_requested &= record.run.is_some();
            record.run = subject::named(&state, name).map(|subject| BackupRun {
                id: id.clone(),
                node: subject.node(self.leader),
                revision: revision(&state, &subject),
                started_at,
            });
        };
        self.update(names, &start).await
    }

    /// Creates the repositories that are new. Returns the failures.
    pub(super) async fn create(
        self,
        state: &State,
        names: &[String],
    ) -> Result<Results, ControlError> {
        let (settings, mut failures) = (&self.config.body, Results::new());
        for name in names {
            let record = state.backup_record(name).map(|record| &record.body);
            if record.is_none_or(|record| record.is_created || record.run.is_none()) {
                continue;
            }

            let _lock = self.control.hub.backups.lock(name).await;
            let creation = repository::creation(settings, repository::named(settings, name));
            if let Err(failure) = self.perform(self.leader, creation).await {
                failures.insert(name.clone(), Err(failure));
                continue;
            }

            // A user has replaced a damaged repository if it has no backups now.
            let is_replaced = record.is_some_and(|record| record.damage.is_some())
                && list(
                    &self.control.hub,
                    self.leader,
                    repository::named(settings, name),
                )
                .await
                .is_ok_and(|backups| backups.is_empty());
            let created = |_: &str, record: &mut BackupState| {
                record.is_created = true;
                record.damage.take_if(|_| is_replaced);
            };
            self.update(std::slice::from_ref(name), &created).await?;
        }
        Ok(failures)
    }

    /// Performs a committed run of the cluster, or of one node's volumes.
    async fn complete(self, names: &[String]) -> Result<(), ControlError> {
        let (hub, state) = (&self.control.hub, self.control.store.state());
        let cluster = state.cluster().ok_or(ControlError::NoCluster)?.id;
        let mut results = self.create(&state, names).await?;
        let (mut volumes, mut common_run) = (Vec::new(), None);

        for name in names {
            let Some(run) = run_of(&state, name).filter(|_| !results.contains_key(name)) else {
                continue;
            };

            if name == CLUSTER_BACKUP {
                let _lock = hub.backups.lock(name).await;
                let repository = repository::named(&self.config.body, name);
                let saved =
                    recovery::back_up(self.control, &state, self.leader, repository, &run.id, None);
                results.insert(name.clone(), saved.await.map_err(Failure::other));
            } else {
                common_run = Some(run);
                volumes.push(self.source(&state, name, run.revision));
            }
        }
        if let Some(run) = common_run {
            let action = |volumes| Action::Backup { cluster, volumes };
            results.extend(self.save_volumes(run.node, &run.id, volumes, action).await);
        }
        self.finish(&results, None).await
    }

    /// Ends a run in one command. `capture` has the state and the time of a project's capture.
    pub(super) async fn finish(
        self,
        results: &Results,
        capture: Option<(&State, Timestamp)>,
    ) -> Result<(), ControlError> {
        for (name, result) in results {
            self.control.hub.backups.progress.lock().remove(name);
            match result {
                Ok((id, _)) => info!(name, id, "completed a backup"),
                Err(error) => warn!(name, %error, "failed to take a backup"),
            }
        }

        let end = |name: &str, record: &mut BackupState| {
            if let (Some((state, at)), Some(run)) = (capture, &mut record.run)
                && let Some(subject) = subject::named(state, name)
            {
                (run.revision, run.started_at) = (revision(state, &subject), at);
            }
            if let Some(result) = results.get(name) {
                records::end_run(record, result, clock::now());
            }
        };
        self.update(&results.keys().cloned().collect::<Vec<_>>(), &end)
            .await
    }

    pub(super) fn source(self, state: &State, name: &str, epoch: u64) -> Source {
        Source {
            volume: name.to_owned(),
            epoch,
            is_adopted: state.volume(name).is_some_and(|v| !v.body.has_data),
            repository: repository::named(&self.config.body, name),
        }
    }

    /// Returns a result for each of `volumes`, whatever the node answers.
    pub(super) async fn save_volumes(
        self,
        home: NodeId,
        run: &str,
        volumes: Vec<Source>,
        action: impl FnOnce(Vec<Source>) -> Action,
    ) -> Results {
        let names: Vec<String> = volumes.iter().map(|v| v.volume.clone()).collect();
        let request = Request {
            run: run.to_owned(),
            action: action(volumes),
        };
        let report = |new: Progress| self.control.hub.backups.report(&names, &new);

        let mut states = self.control.store.watch();
        let is_lost = async {
            let down = states.wait_for(|state| node::is_down(state, home));
            down.await.is_ok()
        };
        let outcome = tokio::select! {
            outcome = call(&self.control.hub, home, request, report) => outcome,
            true = is_lost => Err(Failure::other("the volume's home is down")),
        };

        let results = names.into_iter().map(|name| {
            let result = match &outcome {
                Ok(outcome) => outcome.volumes.get(&name).cloned(),
                Err(failure) => Some(Err(failure.clone())),
            };
            let result = result.unwrap_or_else(|| Err(Failure::other("no result was reported")));
            let result = result.map(|backup| (backup.id, backup.bytes));
            (name, result.map_err(|error| self.on_node(home, &error)))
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
        let repository = repository::named(&self.config.body, &subject.name);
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
            warn!(name = &*subject.name, %error, "failed to maintain a backup repository");
        }

        let (failure, now) = (failure.as_ref(), clock::now());
        let end = |_: &str, record: &mut BackupState| match job.work {
            Work::Check => records::end_check(record, (part, parts), failure, now),
            work => records::end_retention(record, work == Work::Prune, failure, now),
        };
        self.update(&job.names, &end).await
    }

    /// Returns the runs that restore points refer to, also those of projects that were removed.
    async fn runs_with_points(self, backups: &[Backup]) -> Result<BTreeSet<String>, Failure> {
        let mut stacks = BTreeSet::new();
        for backup in backups {
            if let Scope::Project(stack) = run_id::scope(&backup.run) {
                stacks.insert(stack);
            }
        }

        let mut runs = BTreeSet::new();
        for stack in stacks {
            let repository = repository::named(&self.config.body, &project::record_name(stack));
            let listed = points::list(&self.control.hub, self.leader, repository).await;
            let listed = listed.map_err(|failure| {
                // Damage of the project's repository must not be recorded for the volume's.
                Failure::other(format!(
                    "failed to list the restore points of {stack}: {failure}"
                ))
            })?;

            // A full list may omit older points.
            if let Some(oldest) = listed.first().filter(|_| listed.len() >= LIST_LIMIT) {
                let older = backups.iter().filter(|own| own.time < oldest.backup.time);
                runs.extend(older.map(|own| own.run.clone()));
            }
            runs.extend(listed.into_iter().map(|point| point.backup.run));
        }
        Ok(runs)
    }

    async fn forget(self, subject: &Subject<'_>, cluster: ClusterId) -> Result<(), Failure> {
        let node = subject.node(self.leader);
        let repository = repository::named(&self.config.body, &subject.name);
        let listed = list(&self.control.hub, node, repository.clone()).await;
        let backups = listed.map_err(|failure| self.on_node(node, &failure))?;

        let select = |points| retention::expired(subject, cluster, &backups, &points, clock::now());
        let mut expired = select(BTreeSet::new());
        if subject.volume.is_some() && expired.as_ref().is_some_and(|ids| !ids.is_empty()) {
            expired = select(self.runs_with_points(&backups).await?);
        }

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

pub(super) fn run_of<'a>(state: &'a State, name: &str) -> Option<&'a BackupRun> {
    state.backup_record(name)?.body.run.as_ref()
}

pub(super) fn revision(state: &State, subject: &Subject<'_>) -> u64 {
    match (subject.volume, &subject.project) {
        (Some(volume), _) => volume.body.epoch,
        (None, Some(project)) => project.generation,
        (None, None) => recovery::fingerprint(state),
    }
}
