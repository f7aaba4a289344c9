//! The state machine that returns a project to a restore point.
//!
//! ```text
//! Staging ──► Stopping ──► Installing ──► Ended
//!    all are staged   no task runs   all are replaced
//! ```
//! The step to `Installing` is one command. It saves the current objects as a point, stores the
//! restored ones, and lets the volumes' operations continue. Any earlier failure leaves the project
//! as it was. After a later one, it stays stopped until another restore succeeds.

use std::collections::BTreeMap;

use rand::{Rng, RngExt as _};
use shoal_raft_store::{Change, State};
use shoal_types::{
    HistoryCause, Id, ObjectId, Timestamp, anonymous, host_path,
    object::{
        Deployer, HistoryEntry, HistoryResult, Kind, OperationPhase, OperationSource, Pause, Point,
        PointCause, PointSource, PointState, RestorePhase, RestoreProgress, RestoredVolume,
        SavedProject, Volume, VolumeState,
        project::{Action, Restore},
    },
    spec::stack_of,
    wire::SnapshotKind,
};

use super::{local, project};
use crate::{
    control::ControlError,
    draft::Draft,
    projects::{activity, following, stacks::is_down},
    volumes,
};

/// A request to return `stack` to a point.
pub(crate) struct Start<'a> {
    pub(crate) stack: &'a str,
    pub(crate) point: &'a Point,
    pub(crate) project: &'a SavedProject,
    /// The objects in the point's backup, if it is one.
    pub(crate) backup: Option<&'a State>,
    /// Set for a copy of another project's data, and for its undo. It has the volume that holds
    /// the snapshot for a volume of the point, if that is another one.
    pub(crate) copy: Option<&'a BTreeMap<String, String>>,
    pub(crate) requester: Deployer,
}

pub(crate) struct Started {
    pub(crate) changes: Vec<Change>,
    pub(crate) id: ObjectId,
    pub(crate) volumes: BTreeMap<String, RestoredVolume>,
    /// The volumes of the point that will not be restored, each with the reason.
    pub(crate) missing: BTreeMap<String, String>,
    pub(crate) is_copy: bool,
    /// The state with the restored objects.
    pub(crate) forecast: State,
}

/// Returns the command that starts a restore. Fails if the cluster would refuse a later step.
pub(crate) fn start(
    state: &State,
    request: &Start<'_>,
    now: Timestamp,
    rng: &mut impl Rng,
) -> Result<Started, ControlError> {
    let (stack, project) = (request.stack, request.project);
    check_idle(state, stack, now)?;

    let mut draft = Draft::new(state.clone(), now);
    if let Some(backup) = request.backup {
        project::import(&mut draft, backup, &project.secrets)?;
        project::import(&mut draft, backup, &project.configs)?;
    }

    // The restored services decide where a volume without a home goes, and whether it is an image.
    let mut forecast = Draft::new(draft.state.clone(), now);
    project::install(&mut forecast, stack, project, HistoryEntry::default(), rng)?;
    let (mut volumes, mut missing) = (BTreeMap::new(), request.point.missing.clone());
    for (name, source) in &request.point.volumes {
        if !local::may_replace(&forecast.state, stack, name) {
            missing.insert(name.clone(), "it belongs to another project now".to_owned());
            continue;
        }

        let holder = request.copy.and_then(|all| all.get(name)).unwrap_or(name);
        let mut restore = volume_request(state, name, holder, source, request.point.at);
        // After `project rm --volumes`, only the backup knows the path of a host directory.
        let saved = request.backup.and_then(|backup| backup.volume(name));
        if let Some(saved) =
            saved.filter(|own| own.extensions.host_path.is_some() && state.volume(name).is_none())
        {
            restore.node = saved.body.home.filter(|home| !is_down(state, *home));
            let body = VolumeState::new(None, saved.body.last_epoch, saved.body.users.clone(), now);
            let mut record = Volume::new(Id::from_random(rng.random()), name.as_str(), body);
            record
                .extensions
                .host_path
                .clone_from(&saved.extensions.host_path);
            forecast.push(Change::create_named(record))?;
        }

        let change = volumes::start_restore(
            &forecast.state,
            &restore,
            Id::from_random(rng.random()),
            now,
        )?;
        forecast.push(change.clone())?;
        let created = forecast
            .state
            .volume(&restore.name)
            .filter(|_| state.volume(&restore.name).is_none());
        draft.push(created.map_or(change, |record| Change::create_named(Volume::clone(record))))?;
        volumes.extend(
            started_part(state, &draft.state, &restore.name).map(|part| (restore.name, part)),
        );
    }

    // A restore that repairs a failed one keeps the project stopped, and keeps the same way back.
    let last = state.restore_of(stack).map(|last| &last.progress);
    let failed = last.filter(|last| last.is_mixed);
    let progress = RestoreProgress {
        point: request.point.id.clone(),
        requester: request.requester.clone(),
        volumes: volumes.clone(),
        skipped: missing.keys().cloned().collect(),
        is_mixed: failed.is_some(),
        is_copy: request.copy.is_some(),
        undo: failed.and_then(|last| last.undo.clone()),
        ..RestoreProgress::default()
    };
    let id = ObjectId::from_random(rng.random());
    let restore = Box::new(Restore {
        id,
        updated_at: Timestamp::EPOCH,
        progress,
        project: project.clone(),
    });
    if let Some(change) = state.edit_project(stack, |own| own.restore = Some(restore)) {
        draft.push(change)?;
    }
    // A copy leaves the services at their commit.
    if request.copy.is_none() {
        for change in following::pause(&draft.state, stack, Pause::Restore) {
            draft.push(change)?;
        }
    }

    Ok(Started {
        changes: draft.into_changes(),
        id,
        volumes,
        missing,
        is_copy: request.copy.is_some(),
        forecast: forecast.state,
    })
}

fn check_idle(state: &State, stack: &str, now: Timestamp) -> Result<(), ControlError> {
    activity::check(state, stack, Action::Restore, now).map_err(|error| match error {
        ControlError::NameConflict { .. } => ControlError::precondition(format!(
            "project {stack} is being deployed: try again when that has ended"
        )),
        error => error,
    })
}

fn volume_request(
    state: &State,
    name: &str,
    holder: &str,
    source: &PointSource,
    data_at: Timestamp,
) -> volumes::Restore {
    let volume = holder.to_owned();
    let (source, node) = match source.clone() {
        PointSource::Backup { id: snapshot } => {
            (OperationSource::Backup { volume, snapshot }, None)
        }
        PointSource::Snapshot {
            node,
            name: snapshot,
        } => (OperationSource::Snapshot { volume, snapshot }, Some(node)),
    };

    // A task inherits the newest generation of its slot's anonymous volumes.
    let slot = anonymous::generation(name).and_then(|_| name.get(..=name.rfind('.')?));
    let generations = slot
        .into_iter()
        .flat_map(|slot| volumes::anonymous::copies(state, slot));
    let name = generations
        .map(|(other, ..)| other.as_str())
        .fold(name, Ord::max)
        .to_owned();

    // The volume stays on its home, so the snapshot's node may be drained.
    let home = state.volume(&name).and_then(|record| record.body.home);
    let node = node.map(|holder| home.unwrap_or(holder));
    volumes::Restore {
        name,
        source,
        data_at: Some(data_at),
        node,
    }
}

fn started_part(before: &State, after: &State, name: &str) -> Option<RestoredVolume> {
    let operation = after.volume(name)?.extensions.operation.as_deref()?;
    let record = before.volume(name);
    let is_home = record.is_some_and(|own| {
        own.body.home == Some(operation.node)
            && own.body.must_exist()
            && !own.extensions.awaits_restore
    });

    Some(RestoredVolume {
        epoch: operation.epoch,
        node: operation.node,
        // A host directory outlasts its volume.
        replaces_data: is_home
            || host_path::is_reserved(name)
            || before
                .volume_copies(name)
                .any(|(node, _)| node.id == operation.node),
        is_new: record.is_none(),
    })
}

/// The state of one volume's operation.
#[derive(Debug, PartialEq, Eq)]
enum Part {
    Running(OperationPhase),
    Installed,
    Failed(String),
}

fn part_of(state: &State, name: &str, part: RestoredVolume) -> Part {
    let record = state.volume(name).map(|volume| &volume.extensions);
    let operation = record.and_then(|own| own.operation.as_deref());
    if let Some(operation) = operation.filter(|own| own.epoch == part.epoch) {
        return Part::Running(operation.phase);
    }

    let outcome = record.and_then(|own| own.outcome.as_deref());
    let error = match outcome.filter(|own| own.epoch == part.epoch) {
        Some(outcome) => outcome.error.as_deref(),
        // The record of a volume without services does not outlast its operation.
        None if state
            .volume_copies(name)
            .any(|(_, copy)| copy.epoch == part.epoch) =>
        {
            None
        }
        None => Some("it was changed meanwhile"),
    };
    error.map_or(Part::Installed, |error| {
        Part::Failed(format!("failed to restore volume {name}: {error}"))
    })
}

/// Returns the next command of a restore, which is empty while it waits.
pub(crate) fn advance(
    state: &State,
    stack: &str,
    record: &Restore,
    now: Timestamp,
    rng: &mut impl Rng,
) -> Vec<Change> {
    let progress = &record.progress;
    match progress.phase {
        RestorePhase::Ended => return Vec::new(),
        RestorePhase::Installing => return collect(state, stack, record),
        RestorePhase::Staging | RestorePhase::Stopping => {}
    }

    let mut is_staged = true;
    for (name, part) in &progress.volumes {
        match part_of(state, name, *part) {
            Part::Failed(error) => return abort(state, stack, record, error, now),
            part => is_staged &= part == Part::Running(OperationPhase::Staged),
        }
    }

    match progress.phase {
        RestorePhase::Staging if is_staged => update(state, stack, |body| {
            body.progress.phase = RestorePhase::Stopping;
        }),
        RestorePhase::Stopping if has_stopped(state, stack) => {
            switch(state, stack, record, now, rng)
                .unwrap_or_else(|error| abort(state, stack, record, error.to_string(), now))
        }
        _ => Vec::new(),
    }
}

fn has_stopped(state: &State, stack: &str) -> bool {
    let mut tasks = state
        .tasks()
        .filter(|task| stack_of(&task.service_labels) == Some(stack));
    tasks.all(|task| {
        task.status.state.is_terminal()
            || (!task.desired.wants_run() && task.node.is_some_and(|node| is_down(state, node)))
    })
}

fn switch(
    state: &State,
    stack: &str,
    record: &Restore,
    now: Timestamp,
    rng: &mut impl Rng,
) -> Result<Vec<Change>, ControlError> {
    let (progress, project) = (&record.progress, &record.project);
    let mut draft = Draft::new(state.clone(), now);

    let mut undo = progress.undo.clone();
    let replaced = project::save(state, stack, progress.volumes.keys());
    let has_state = !replaced.services.is_empty()
        || !replaced.secrets.is_empty()
        || progress.volumes.values().any(|part| part.replaces_data);
    if has_state && !progress.is_mixed {
        let id = undo
            .insert(local::new_id(SnapshotKind::Restore.prefix(), now))
            .clone();
        // Such a volume has no snapshot, and soon has later writes.
        let skipped = |name: &String| {
            (
                name.clone(),
                "the partial restore did not replace it".to_owned(),
            )
        };
        let mut body = PointState {
            point: Point {
                id,
                at: now,
                missing: progress.skipped.iter().map(skipped).collect(),
                precedes_copy: progress.is_copy,
                ..Point::default()
            },
            cause: PointCause::Restore,
            project: replaced,
        };
        mark_unreachable(state, progress, &mut body.point);
        draft.push(local::create(stack, Id::from_random(rng.random()), body))?;
    } else if let Some(mut kept) = undo
        .as_ref()
        .and_then(|id| local::find(state, stack, id))
        .cloned()
    {
        mark_unreachable(state, progress, &mut kept.body.point);
        draft.push(Change::update_named(kept.meta.version, kept.into()))?;
    }

    let lines: Vec<_> = progress
        .volumes
        .keys()
        .map(|name| format!("Restore volume {name}"))
        .collect();
    let entry = HistoryEntry {
        started_at: now,
        ended_at: Some(now),
        deployer: progress.requester.clone(),
        commit: project.commit.clone(),
        cause: HistoryCause::Restore.describe(&progress.point),
        changes: lines.join("\n"),
        result: HistoryResult::Deployed,
        ..HistoryEntry::default()
    };
    project::install(&mut draft, stack, project, entry, rng)?;

    // The first edit of the project checks that the restore has not been cancelled meanwhile.
    let mut changes = vec![state.keep_project(stack)];
    changes.extend(draft.into_changes());
    changes.extend(
        progress
            .volumes
            .keys()
            .filter_map(|name| volumes::operations::continue_restore(state, name)),
    );
    changes.extend(update(state, stack, |body| {
        body.project = SavedProject::default();
        body.progress = RestoreProgress {
            phase: RestorePhase::Installing,
            is_mixed: true,
            undo,
            ..progress.clone()
        };
    }));
    Ok(changes)
}

/// Marks the volumes whose replaced data stays on a lost home. An undo would otherwise look
/// complete, and leave them restored beside the others.
fn mark_unreachable(state: &State, progress: &RestoreProgress, undo: &mut Point) {
    for (name, part) in &progress.volumes {
        let volume = state
            .volume(name)
            .filter(|own| own.body.must_exist() && !own.extensions.awaits_restore);
        if let Some(home) = volume
            .and_then(|own| own.body.home)
            .filter(|home| *home != part.node)
            && !undo.volumes.contains_key(name)
        {
            let home = volumes::nodes::node_name(state, home);
            undo.missing.insert(
                name.clone(),
                format!("its data is on its former home, {home}"),
            );
        }
    }
}

/// Adds the data that nodes have replaced to the point for an undo, and ends with the last volume.
fn collect(state: &State, stack: &str, record: &Restore) -> Vec<Change> {
    let mut progress = record.progress.clone();
    let mut undo = progress
        .undo
        .as_ref()
        .and_then(|id| local::find(state, stack, id))
        .cloned();

    progress.volumes.retain(|volume, part| {
        match (part_of(state, volume, *part), &mut undo) {
            (Part::Running(_), _) => return true,
            (Part::Failed(error), _) => progress.error = Some(error),
            (Part::Installed, Some(undo))
                if part.replaces_data && !undo.body.point.missing.contains_key(volume) =>
            {
                let (node, name) = (
                    part.node,
                    format!("{}{}", SnapshotKind::Restore.prefix(), part.epoch),
                );
                // After a failed restore, the first snapshot has the original data.
                undo.body
                    .point
                    .volumes
                    .entry(volume.clone())
                    .or_insert(PointSource::Snapshot { node, name });
            }
            (Part::Installed, _) => {}
        }
        false
    });
    if progress.volumes.is_empty() {
        progress.phase = RestorePhase::Ended;
        progress.is_mixed = progress.error.is_some();
    }
    if progress == record.progress {
        return Vec::new();
    }

    let mut changes = update(state, stack, |body| body.progress = progress);
    changes.extend(undo.map(|undo| Change::update_named(undo.meta.version, undo.into())));
    changes
}

/// Returns the command that ends a restore which has not replaced anything yet.
pub(crate) fn abort(
    state: &State,
    stack: &str,
    record: &Restore,
    error: String,
    now: Timestamp,
) -> Vec<Change> {
    let progress = &record.progress;
    if !matches!(
        progress.phase,
        RestorePhase::Staging | RestorePhase::Stopping
    ) {
        return Vec::new();
    }

    let mut changes = Vec::new();
    for (name, part) in &progress.volumes {
        match state.volume(name) {
            // Tasks would wait for the data of such a record.
            Some(volume) if part.is_new && volume.body.home.is_none() => {
                changes.push(Change::remove_named(Kind::Volume, volume.id.erase()));
            }
            _ if matches!(part_of(state, name, *part), Part::Running(_)) => {
                changes.extend(volumes::cancel_restore(state, name, now));
            }
            _ => {}
        }
    }

    changes.extend(update(state, stack, |body| {
        body.project = SavedProject::default();
        body.progress.volumes.clear();
        (body.progress.phase, body.progress.error) = (RestorePhase::Ended, Some(error));
    }));
    changes
}

fn update(state: &State, stack: &str, edit: impl FnOnce(&mut Restore)) -> Vec<Change> {
    let change = state.edit_project(stack, |own| {
        if let Some(restore) = &mut own.restore {
            restore.updated_at = Timestamp::EPOCH;
            edit(restore);
        }
    });
    Vec::from_iter(change)
}
