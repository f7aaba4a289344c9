//! Requests that run, list and remove backups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId,
    object::{BackupConfig, BackupState, CLUSTER_BACKUP, Kind, PROJECT_BACKUP},
    spec::{BackupTimes, check_stack_name},
    wire::backup::{Action, Backup, Failure, FailureKind, Phase, Progress},
};

use super::{
    jobs::{FORGET_BATCH, Worker},
    node, plan, project, records, repository, subject,
};
use crate::{Control, ControlError};

/// The shortest start of an ID that selects a backup. restic prints this many digits.
const MIN_ID: usize = 8;

pub(super) type Reply<'a, T> = BoxFuture<'a, Result<T, ControlError>>;

/// The backup requests of the control API. They work only on the leader.
pub struct Backups(pub(super) Control);

impl Backups {
    pub fn new(control: Control) -> Self {
        Self(control)
    }

    /// Returns the progress of one of a run's repositories.
    pub fn progress(&self, name: &str) -> Progress {
        let last = self.0.hub.backups.progress.lock().get(name).cloned();
        let own = last.filter(|last| last.volume.is_empty() || last.volume == name);
        own.unwrap_or_else(|| Progress {
            phase: Phase::Running,
            ..Progress::default()
        })
    }

    /// Requests backups of `names`, or of everything. Returns the number of each one's new run,
    /// and of the run of each project that they belong to.
    pub fn request(
        &self,
        names: Vec<String>,
        accepts_size: bool,
    ) -> Reply<'_, BTreeMap<String, u64>> {
        Box::pin(async move {
            let (state, leader) = self.lead().await?;
            let worker = self.worker(&state, leader)?;
            let reported = requested(&state, names)?;
            let names = with_members(&state, &reported);
            if accepts_size {
                self.accept_sizes(&reported).await?;
            }

            let numbers = Mutex::new(BTreeMap::new());
            let request = |name: &str, record: &mut BackupState| {
                record.is_requested = true;
                // A run that has already started lacks the newest writes.
                let number = record.ended_runs + 1 + u64::from(record.run.is_some());
                if reported.contains(name) {
                    numbers.lock().insert(name.to_owned(), number);
                }
            };
            worker.update(&names, &request).await?;
            Ok(numbers.into_inner())
        })
    }

    async fn accept_sizes(&self, names: &BTreeSet<String>) -> Result<(), ControlError> {
        let changes = |state: &State| -> Result<Vec<Change>, ControlError> {
            Ok(names
                .iter()
                .filter_map(|name| records::accept_size(state, name))
                .collect())
        };
        records::commit(&self.0.store, &changes).await
    }

    /// Returns the backups of a volume, a project or the cluster, oldest first.
    pub fn list<'a>(&'a self, name: &'a str) -> Reply<'a, Vec<Backup>> {
        Box::pin(async move {
            check_name(name)?;
            let (state, leader) = self.lead().await?;
            let repository = repository::named(&config(&state)?.body, name);
            let record = state.backup_record(name);
            let had_backups = record.is_some_and(|record| record.body.last.is_some());

            let listed = node::list(&self.0.hub, leader, repository).await;
            listed.map_err(|failure| {
                let cause = node::describe(&state, leader, &failure);
                ControlError::precondition(match failure.kind {
                    FailureKind::Missing if !had_backups => {
                        format!("found no backups of {name} ({failure})")
                    }
                    _ => format!("failed to list the backups of {name} on {cause}"),
                })
            })
        })
    }

    /// Removes the backups that `ids` select, or all with `None`. Returns their IDs.
    pub fn remove<'a>(&'a self, name: &'a str, ids: Option<Vec<String>>) -> Reply<'a, Vec<String>> {
        Box::pin(async move {
            let (state, leader) = self.lead().await?;
            let worker = self.worker(&state, leader)?;
            check_writable(&state)?;
            if plan::read_by_restores(&state).contains(name) {
                let message = format!("a restore is reading the backups of {name}: wait for it");
                return Err(ControlError::precondition(message));
            }

            let _lock = self.0.hub.backups.lock(name).await;
            let node = working_node(&state, name, leader);
            let repository = repository::named(&worker.config.body, name);
            let (mut backups, mut removed) = (self.list(name).await?, Vec::new());
            loop {
                let mut selected = BTreeSet::new();
                let listed: Vec<String> = backups.iter().map(|b| b.id.clone()).collect();
                for id in ids.as_ref().unwrap_or(&listed) {
                    selected.insert(select(name, &backups, id)?.id.clone());
                }

                // The record changes first, so that it never names a backup that is gone.
                let is_emptied = selected.len() == backups.len();
                let changes = |state: &State| -> Result<Vec<Change>, ControlError> {
                    Ok(removal(state, name, &selected, is_emptied)
                        .into_iter()
                        .collect())
                };
                records::commit(&self.0.store, &changes).await?;
                let loss = subject::named(&state, name).and_then(|own| own.shrinkage);
                if loss.is_some_and(|loss| selected.contains(&loss.before.id)) {
                    self.accept_sizes(&[name.to_owned()].into()).await?;
                }

                let selected: Vec<String> = selected.into_iter().collect();
                for ids in selected.chunks(FORGET_BATCH) {
                    let (repository, ids) = (repository.clone(), ids.to_vec());
                    let result = worker
                        .perform(node, Action::Forget { repository, ids })
                        .await;
                    result.map_err(failed("remove the backups", name))?;
                }
                removed.extend(selected);

                // A list has only the newest backups, so older ones may remain.
                let Some(oldest) = backups.first().map(|b| b.time).filter(|_| ids.is_none()) else {
                    break;
                };
                backups = self.list(name).await?;
                backups.retain(|backup| backup.time < oldest);
            }

            let pruned = worker.perform(node, Action::Prune { repository }).await;
            pruned.map_err(failed("delete the data of the removed backups", name))?;
            Ok(removed)
        })
    }

    /// Returns whether a quorum confirms that this manager is still the leader.
    pub fn is_leading(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.lead().await.is_ok() })
    }

    /// Returns the current state and this node, if this manager is the leader.
    pub(super) async fn lead(&self) -> Result<(Arc<State>, NodeId), ControlError> {
        let state = self.0.state().await?;
        let is_leader = self.0.store.leadership().borrow().is_leader();
        let node = self.0.hub.backups.node().filter(|_| is_leader);
        Ok((state, node.ok_or(ControlError::NoLeader { leader: None })?))
    }

    pub(super) fn worker<'a>(
        &'a self,
        state: &'a State,
        leader: NodeId,
    ) -> Result<Worker<'a>, ControlError> {
        Ok(Worker {
            control: &self.0,
            leader,
            config: config(state)?,
        })
    }
}

pub(super) fn failed<'a>(
    action: &'a str,
    name: &'a str,
) -> impl FnOnce(Failure) -> ControlError + 'a {
    move |failure| ControlError::precondition(format!("failed to {action} of {name} on {failure}"))
}

pub(super) fn config(state: &State) -> Result<&BackupConfig, ControlError> {
    let message = "the cluster has no backup target: run \"shoal backup init\"";
    let config = state.backup_config().map(Arc::as_ref);
    config.ok_or_else(|| ControlError::precondition(message))
}

pub(super) fn check_writable(state: &State) -> Result<(), ControlError> {
    let message = if state.is_drill() {
        "this cluster is a drill, so it never writes to a backup target"
    } else if state.is_importing() {
        "this cluster is being recovered: complete \"shoal recover\" first"
    } else {
        return Ok(());
    };
    Err(ControlError::precondition(message))
}

/// The name becomes part of a path at the target.
fn check_name(name: &str) -> Result<(), ControlError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_volume = name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.len() <= 255;
    let is_project = name
        .strip_prefix(PROJECT_BACKUP)
        .is_some_and(|stack| check_stack_name(stack).is_ok());
    if name == CLUSTER_BACKUP || is_project || (is_volume && name.chars().all(is_allowed)) {
        return Ok(());
    }

    let message =
        format!("invalid name: expected the name of a volume or project, or {CLUSTER_BACKUP}");
    Err(ControlError::invalid("Name", message))
}

/// Returns `names` with their projects. No names select everything that has a schedule.
pub(super) fn requested(
    state: &State,
    names: Vec<String>,
) -> Result<BTreeSet<String>, ControlError> {
    check_writable(state)?;
    if subject::active_config(state).is_none() {
        let message = "backups are off: turn them on with \"shoal backup init\"";
        return Err(ControlError::precondition(message));
    }

    if names.is_empty() {
        let scheduled = subject::all(state).into_iter();
        let scheduled = scheduled.filter(|subject| subject.times != BackupTimes::Off);
        return Ok(scheduled.map(|subject| subject.name.into_owned()).collect());
    }

    let mut selected = BTreeSet::new();
    for name in names {
        check_name(&name)?;
        let Some(subject) =
            subject::named(state, &name).or_else(|| project::of_stack(state, &name))
        else {
            return Err(ControlError::precondition(format!(
                "no volume named {name} has a home and data, and no such project has restore points: see \"shoal backup ls\""
            )));
        };

        let whole = subject
            .stack
            .as_ref()
            .and_then(|stack| project::of_stack(state, stack));
        let all = subject.members().iter().chain([&subject]).chain(&whole);
        selected.extend(all.map(|own| own.name.clone().into_owned()));
    }
    Ok(selected)
}

/// Returns `names`, and the volumes of the projects among them.
fn with_members(state: &State, names: &BTreeSet<String>) -> Vec<String> {
    let projects = names
        .iter()
        .filter_map(|name| subject::named(state, name)?.project);
    let mut all = names.clone();
    all.extend(
        projects
            .flat_map(|own| own.members)
            .map(|own| own.name.into_owned()),
    );
    Vec::from_iter(all)
}

/// Returns the repository's writer, so that the work waits for its backups, or else the leader.
pub(super) fn working_node(state: &State, name: &str, leader: NodeId) -> NodeId {
    let writer = subject::named(state, name).map(|subject| subject.node(leader));
    let writer = writer.filter(|node| !node::is_down(state, *node));
    writer.unwrap_or(leader)
}

pub(super) fn select<'a>(
    name: &str,
    backups: &'a [Backup],
    id: &str,
) -> Result<&'a Backup, ControlError> {
    let mut matches = backups.iter().filter(|backup| backup.id.starts_with(id));
    let problem = match (matches.next(), matches.next()) {
        (Some(backup), None) if id.len() >= MIN_ID => return Ok(backup),
        (Some(_), _) => format!("backup ID {id:?} is too short"),
        (None, _) => format!("{name} has no backup {id:.64}"),
    };

    let message = format!("{problem}: see \"shoal backup ls {name}\"");
    Err(ControlError::invalid("ID", message))
}

/// Returns the change that removes all references to the backups `ids`.
fn removal(state: &State, name: &str, ids: &BTreeSet<String>, is_emptied: bool) -> Option<Change> {
    if is_emptied && subject::named(state, name).is_none() {
        let id = state.backup_record(name)?.id.erase();
        return Some(Change::remove_named(Kind::BackupRecord, id));
    }

    records::edited(state, name, |record| {
        record.last.take_if(|last| ids.contains(&last.id));
        record.verified.take_if(|backup| ids.contains(&backup.id));
    })
}
