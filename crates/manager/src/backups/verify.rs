//! The request that tests a backup by restoring it.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    NodeId, TaskId, TaskState,
    object::{BackupState, PROJECT_BACKUP, PointSource},
    wire::backup::{Action, Backup, Progress, Request, Restore},
};

use super::{
    jobs::Worker,
    node, points, records, repository,
    requests::{Backups, Reply, check_writable, failed, select, working_node},
    subject, volume_repository,
};
use crate::{ControlError, volumes::used_volumes};

/// A request to test the backups of a volume, a project or the cluster.
#[derive(Debug, Clone)]
pub struct Verification {
    pub name: String,
    /// The start of the backup's ID. Empty selects the newest backup.
    pub id: String,
    /// Also starts a task's image on the restored data.
    pub starts: bool,
    /// Also reads the data of all other backups.
    pub reads_all: bool,
}

impl Backups {
    /// Restores a backup as a test. Returns a description of what was proved.
    pub fn verify<'a>(
        &'a self,
        request: &'a Verification,
        on_progress: Box<dyn FnMut(Progress) + Send>,
    ) -> Reply<'a, String> {
        Box::pin(async move {
            let (state, leader) = self.lead().await?;
            let worker = self.worker(&state, leader)?;
            let (name, names) = (request.name.as_str(), [request.name.clone()]);
            let node = working_node(&state, name, leader);
            let backups = self.list(name).await?;
            let backup = match request.id.as_str() {
                "" => newest(&state, name, &backups)?,
                id => select(name, &backups, id)?,
            };

            let is_damaged = state
                .backup_record(name)
                .is_some_and(|r| r.body.damage.is_some());
            if request.reads_all
                || !repository::is_volume(name)
                || (is_damaged && request.id.is_empty())
            {
                // A check locks the repository, which is a write.
                check_writable(&state)?;
                check_all(worker, node, name).await?;
            }

            let mut proof = "is intact";
            if name.starts_with(PROJECT_BACKUP) {
                self.verify_volumes(worker, request, &backup.id, on_progress)
                    .await?;
                proof = "is intact, and the backups of its volumes were verified";
            } else if repository::is_volume(name) {
                let (volumes, start) = self.restores(&state, node, request, backup).await?;
                let is_alone = volumes.len() == 1;
                let (run, action) = (String::new(), Action::Verify { volumes, start });
                let result =
                    node::call(&self.0.hub, node, Request { run, action }, on_progress).await;
                let result = result.map_err(|failure| worker.on_node(node, &failure));
                if is_alone && let Err(failure) = &result {
                    let note = |_: &str, r: &mut BackupState| records::note_damage(r, failure);
                    worker.update(&names, &note).await?;
                }

                let outcome = result.map_err(failed("verify the backup", name))?;
                proof = match (start, outcome.is_healthy) {
                    (None, _) => "was restored",
                    (Some(_), true) => "was restored, and the service passed its health check",
                    (Some(_), false) => {
                        "was restored, and the service started; it has no health check"
                    }
                };
            }

            let note = |_: &str, record: &mut BackupState| {
                if record
                    .verified
                    .as_ref()
                    .is_none_or(|old| old.time <= backup.time)
                {
                    record.verified = Some(backup.clone());
                }
            };
            worker.update(&names, &note).await?;
            Ok(format!("backup {:.12} {proof}", backup.id))
        })
    }

    /// Verifies each backup that the restore point `id` names.
    async fn verify_volumes(
        &self,
        worker: Worker<'_>,
        request: &Verification,
        id: &str,
        on_progress: Box<dyn FnMut(Progress) + Send>,
    ) -> Result<(), ControlError> {
        let invalid = |problem: String| {
            ControlError::precondition(format!("restore point {id:.12} {problem}"))
        };
        let repository = repository::named(&worker.config.body, &request.name);
        let read = points::read(&self.0.hub, worker.leader, repository, id).await;
        let (point, _) = read.map_err(|error| invalid(format!("is unreadable: {error}")))?;
        if let Some((volume, reason)) = point.missing.first_key_value() {
            return Err(invalid(format!("lacks volume {volume}: {reason}")));
        }

        let on_progress = Arc::new(Mutex::new(on_progress));
        for (name, source) in point.volumes {
            if let PointSource::Backup { id } = source {
                let (part, shared) = (
                    Verification {
                        name,
                        id,
                        ..*request
                    },
                    on_progress.clone(),
                );
                let report = move |progress: Progress| (*shared.lock())(progress);
                self.verify(&part, Box::new(report)).await?;
            }
        }
        Ok(())
    }

    /// Returns what a verification restores, and the task that it starts.
    async fn restores(
        &self,
        state: &State,
        node: NodeId,
        request: &Verification,
        backup: &Backup,
    ) -> Result<(Vec<Restore>, Option<TaskId>), ControlError> {
        let restore = |volume: &str, backup: &Backup| {
            Some(Restore {
                volume: volume.to_owned(),
                repository: volume_repository(state, volume)?,
                id: backup.id.clone(),
            })
        };
        let mut volumes: Vec<Restore> = restore(&request.name, backup).into_iter().collect();
        if !request.starts {
            return Ok((volumes, None));
        }

        let (task, others) = user(state, node, &request.name)?;
        for other in others {
            let backups = self.list(&other).await?;
            let same_run = backups.iter().find(|other| other.run == backup.run);
            let selected = same_run.map_or_else(|| newest(state, &other, &backups), Ok)?;
            volumes.extend(restore(&other, selected));
        }
        Ok((volumes, Some(task)))
    }
}

/// Reads all data of a repository, and records whether it is damaged.
async fn check_all(worker: Worker<'_>, node: NodeId, name: &str) -> Result<(), ControlError> {
    let _lock = worker.control.hub.backups.lock(name).await;
    let check = Action::Check {
        repository: repository::named(&worker.config.body, name),
        part: 1,
        parts: 1,
    };
    let result = worker.perform(node, check).await;

    let end = |_: &str, record: &mut BackupState| {
        records::end_check(record, (1, 1), result.as_ref().err(), clock::now());
    };
    worker.update(&[name.to_owned()], &end).await?;
    result.map(drop).map_err(failed("check the backups", name))
}

/// Returns a running task that uses the volume, and its other volumes that have backups.
fn user(
    state: &State,
    node: NodeId,
    name: &str,
) -> Result<(TaskId, BTreeSet<String>), ControlError> {
    let used = |task: &shoal_types::object::Task| -> Vec<String> {
        used_volumes(task)
            .chain(crate::volumes::directories::reached_by(state, task))
            .collect()
    };

    // The volume's writer is a better test than a task that only reads it.
    let task = state
        .tasks_on(node)
        .filter(|task| task.status.state == TaskState::Running)
        .filter(|task| used(task).iter().any(|volume| volume == name))
        .max_by_key(|task| task.spec.container.mounts.iter().any(|m| !m.read_only));
    let Some(task) = task else {
        let message = format!("no running task uses volume {name}: verify it without --start");
        return Err(ControlError::precondition(message));
    };

    let others = used(task).into_iter().filter(|other| {
        other != name && subject::named(state, other).is_some_and(|s| s.last().is_some())
    });
    Ok((task.id, others.collect()))
}

/// Returns the backup that the status reports, or else the newest one of the highest epoch.
fn newest<'a>(
    state: &State,
    name: &str,
    backups: &'a [Backup],
) -> Result<&'a Backup, ControlError> {
    let last = state.backup_record(name).and_then(|r| r.body.last.as_ref());
    let newest = backups.iter().max_by_key(|b| (b.epoch, b.time));
    let found = match last {
        Some(last) => backups.iter().find(|backup| backup.id == last.id),
        None => newest,
    };
    found.ok_or_else(|| {
        let what = if last.is_some() { "the last" } else { "a" };
        ControlError::precondition(format!(
            "the target does not have {what} backup of {name}: run \"shoal backup run {name}\""
        ))
    })
}
