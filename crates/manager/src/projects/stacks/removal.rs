//! Decides the steps of a stack's removal.

use std::{collections::BTreeMap, path::Path, time::Duration};

use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    KeptCause, NodeId,
    object::{
        Fork, ForkPhase, Homes, Kind, NamedKind, OperationPhase, OperationSource, Project,
        PurgeReport, StackRemoval, Volume, kind,
        project::{Action, ProjectState},
    },
    spec::stack_of,
};

use super::inventory;
use crate::{
    ControlError,
    draft::Draft,
    orchestrate::stop_order,
    projects::{
        activity, holds,
        stack_record::{check_room, epoch, expires, forget, in_progress, is_down, update},
    },
    volumes::cancel_restore,
};

/// How long clients can read the result of a removal.
const RESULT_KEPT: Duration = Duration::from_mins(10);
/// A waiting client gets the result even if the clock jumps.
const MIN_RESULT_KEPT: Duration = Duration::from_secs(10);
/// The most objects that a record lists as removed.
const MAX_LISTED: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remover {
    Admin,
    Token,
    /// A token whose stacks must expire.
    PreviewToken,
}

/// Fails unless `remover` may delete the data of `stack`.
pub fn check_remover(state: &State, stack: &str, remover: Remover) -> Result<(), ControlError> {
    activity::check_apart_from_lease(state, stack, Action::Remove)?;

    // The stack may have become permanent after the backup from which its record was restored.
    if remover == Remover::Admin || expires(state, stack) || in_progress(state, stack).is_some() {
        return Ok(());
    }
    check_room(state, stack)?;

    let doomed = doomed_volumes(state, stack);
    let is_protected = |name: &String| {
        state
            .volume(name)
            .is_some_and(|volume| volume.extensions.protect.is_some())
    };
    let reason = if remover == Remover::PreviewToken
        && (inventory::has_services(state, stack) || !doomed.is_empty())
    {
        "has no expiry"
    } else if doomed.iter().any(is_protected) {
        "has a protected volume"
    } else {
        return Ok(());
    };
    Err(ControlError::precondition(format!(
        "access denied: stack {stack} {reason}, so this token cannot delete its volumes: ask an administrator"
    )))
}

/// Returns the losses that a removal must accept, by the ID that accepts each.
pub fn hazards(state: &State, stack: &str) -> BTreeMap<String, String> {
    let is_undone = holds::is_undone(state, stack);
    let mut volumes = doomed_volumes(state, stack);
    volumes.retain(|name| {
        let marked = state
            .volume(name)
            .and_then(|own| own.extensions.undone_in.as_deref());
        is_undone || marked == Some(stack)
    });
    if volumes.is_empty() || in_progress(state, stack).is_some() {
        return BTreeMap::new();
    }

    let text = format!(
        "the only copy of what {stack} wrote before its rename was undone is in {}",
        volumes.join(", ")
    );
    [(format!("detach:{stack}"), text)].into()
}

/// Fails unless `accepted` has each of the [`hazards`].
pub(super) fn check_accepted(
    state: &State,
    stack: &str,
    accepted: &[String],
) -> Result<(), ControlError> {
    let mut all = hazards(state, stack).into_iter();
    match all.find(|(id, _)| !accepted.contains(id)) {
        None => Ok(()),
        Some((id, text)) => Err(ControlError::precondition(format!(
            "nothing was removed, because {text}. To delete it: shoal project -p {stack} rm --volumes --accept {id}"
        ))),
    }
}

fn doomed_volumes(state: &State, stack: &str) -> Vec<String> {
    let all = inventory::forecast(state, stack).into_iter();
    all.filter_map(|(name, obstacle)| obstacle.is_none().then_some(name))
        .collect()
}

/// Fails while a new stack of this name could get the old one's data, or lose its own.
pub(crate) fn check_free(state: &State, stack: &str) -> Result<(), ControlError> {
    activity::require(activity::removal(state, stack), stack, Action::Deploy)
}

/// Returns the command that starts a removal. For one in progress, it clears the nodes' errors.
pub(crate) fn start(state: &State, stack: &str, cause: Option<String>) -> Vec<Change> {
    if let Some((_, removal)) = in_progress(state, stack) {
        let mut removal = removal.clone();
        removal.pending.values_mut().for_each(String::clear);
        return update(state, stack, |own| own.removal = Some(Box::new(removal)));
    }

    let (doomed, fork) = (doomed_volumes(state, stack), state.fork_of(stack));
    // A node may have a copy that it has not reported yet.
    let copies = fork.into_iter().flat_map(|fork| fork.volumes.values());
    let mut step = Step::new(
        state,
        StackRemoval {
            data: inventory::data(state, stack),
            holders: doomed
                .iter()
                .flat_map(|name| inventory::holders(state, name))
                .chain(copies.map(|copy| copy.node))
                .collect(),
            cause,
            ..StackRemoval::default()
        },
    );
    step.remove_services(state, stack);
    step.remove_all::<kind::Lease>(state, stack);
    step.remove_all::<kind::LocalPoint>(state, stack);
    // The next preview may use the same host paths.
    if expires(state, stack) {
        step.forget_paths(state, stack, Path::is_absolute);
    }

    // The removal of the services ends the hold, which may also change the other name of a rename.
    let mut changes = update(state, stack, |own| {
        *own = ProjectState {
            hold: own.hold.take(),
            origin: fork.cloned().map(Box::new),
            removal: Some(Box::new(step.removal)),
            epoch: epoch(state),
            ..ProjectState::default()
        };
    });
    changes.extend(step.draft.into_changes());
    if expires(state, stack) {
        changes.extend(crate::certify::previews::mark(state, stack));
    }
    changes
}

/// Returns the next command of a removal whose record has not changed for `idle`.
pub(super) fn advance(
    state: &State,
    stored: &Project,
    removal: &StackRemoval,
    idle: Duration,
) -> Vec<Change> {
    let stack = stored.name.as_str();
    if removal.has_services && in_progress(state, stack).is_some() {
        let mut step = Step::new(state, removal.clone());
        step.remove_services(state, stack);
        let mut changes = update(state, stack, |own| {
            own.removal = Some(Box::new(step.removal));
        });
        changes.extend(step.draft.into_changes());
        return changes;
    }

    let is_fork = state.fork_of(stack).is_some();
    if is_fork && inventory::has_services(state, stack) {
        // A write has raced with the removal.
        return start(state, stack, removal.cause.clone());
    }
    if removal.is_finished && !is_fork {
        // Only the record still says that such a volume is external.
        let is_needed = removal
            .kept
            .values()
            .any(|reason| KeptCause::from_text(reason) == Some(KeptCause::External));
        // Each new leader measures `idle` from zero, so frequent elections would keep all records.
        let is_old = idle >= RESULT_KEPT
            || (idle >= MIN_RESULT_KEPT
                && state.clock().since(stored.meta.updated_at) >= RESULT_KEPT);
        return if !is_old || is_needed {
            Vec::new()
        } else {
            forget(state, stack)
        };
    }
    if in_progress(state, stack).is_none() && !is_fork {
        return forget(state, stack);
    }

    let mut step = Step::new(state, removal.clone());
    if removal.sweep == 0 {
        let mut tasks = state
            .tasks()
            .filter(|task| stack_of(&task.service_labels) == Some(stack));
        if tasks.any(|task| task.node.is_none_or(|node| !is_down(state, node))) {
            return Vec::new();
        }
        let fork = state.fork_of(stack);
        if let Some(changes) = fork.and_then(|fork| settle_restores(state, fork)) {
            return changes;
        }
        for network in state
            .networks()
            .filter(|own| stack_of(&own.spec.labels) == Some(stack))
        {
            step.remove(
                format!("network {}", network.spec.name),
                Change::RemoveNetwork { id: network.id },
            );
        }
        step.start_sweep(state);
    }

    step.removal
        .pending
        .retain(|node, _| state.node(node).is_some());
    let pending = &step.removal.pending;
    if pending
        .keys()
        .all(|node| is_down(state, *node) && !removal.holders.contains(node))
    {
        step.removal.is_finished = pending.is_empty();
        step.forget_homes(state, stack);
        step.frees_name = state.fork_of(stack).is_some_and(|fork| {
            removal.data.is_restored_fork || !inventory::has_data(&step.draft.state, stack, fork)
        });
    }
    step.into_changes(state, stack)
}

/// Returns `None` once the volumes of an ended fork can be deleted, and until then the changes that
/// cancel their restores. A volume that appeared later would stay forever, and one that is deleted
/// while another project stages its data would be copied only in part.
fn settle_restores(state: &State, fork: &Fork) -> Option<Vec<Change>> {
    let (mut is_busy, mut changes) = (false, Vec::new());
    for volume in state.volumes() {
        let Some(operation) = volume.extensions.operation.as_deref() else {
            continue;
        };
        if fork.volumes.contains_key(&volume.name) {
            is_busy = true;
            changes.extend(cancel_restore(state, &volume.name, state.clock()));
        } else if let OperationSource::Snapshot { volume, .. } = &operation.source {
            is_busy |=
                operation.phase == OperationPhase::Staging && fork.volumes.contains_key(volume);
        }
    }
    is_busy.then_some(changes)
}

/// Returns the command that records a node's answer in the sweep `sweep`.
pub(crate) fn answered(
    state: &State,
    stored: &Project,
    node: NodeId,
    sweep: u32,
    report: &PurgeReport,
) -> Vec<Change> {
    let Some(removal) = stored.body.removal.as_deref() else {
        return Vec::new();
    };
    let mut step = Step::new(state, removal.clone());
    for name in &report.removed {
        step.list(format!("volume {name}"));
    }
    for (name, reason) in &report.kept {
        step.removal
            .kept
            .insert(format!("volume {name}"), reason.clone());
    }

    if let Some(error) = &report.error {
        step.removal
            .pending
            .insert(node, error.chars().take(500).collect());
    } else if sweep == removal.sweep {
        step.removal.pending.remove(&node);
    }

    let request = inventory::request(state, &stored.name, removal.data.clone());
    for volume in state
        .volumes()
        .filter(|volume| volume.body.home == Some(node))
    {
        let name = &volume.name;
        let is_absent = report.error.is_none()
            && removal.data.declared.contains(name)
            && !report.kept.contains_key(name)
            && request.obstacle(name).is_none();
        if report.removed.contains(name) || is_absent {
            step.forget_volume(volume);
            // Until now, the home could send the volume to a node that had already answered.
            step.start_sweep(state);
        }
    }
    step.into_changes(state, &stored.name)
}

/// One command in preparation.
struct Step {
    draft: Draft,
    removal: StackRemoval,
    /// The stack stops being a fork, because the copied data is gone.
    frees_name: bool,
}

impl Step {
    fn new(state: &State, removal: StackRemoval) -> Self {
        let draft = Draft::new(state.clone(), state.clock());
        Self {
            draft,
            removal,
            frees_name: false,
        }
    }

    fn list(&mut self, object: String) {
        if self.removal.removed.len() < MAX_LISTED {
            self.removal.removed.insert(object);
        }
    }

    /// Removes an object unless it is in use. The reason does not name another stack's service.
    fn remove(&mut self, object: String, change: Change) {
        if self.draft.push(change).is_err() {
            self.removal
                .kept
                .insert(object, "it is still in use".to_owned());
        } else {
            self.list(object);
        }
    }

    /// Removes the services that no running task depends on. The history, which has the
    /// dependencies, and the files of the tasks follow the last service.
    fn remove_services(&mut self, state: &State, stack: &str) {
        self.removal.has_services = false;
        for service in inventory::services(state, stack) {
            if stop_order::is_needed(state, service) {
                self.removal.has_services = true;
                continue;
            }
            let change = Change::RemoveService { id: service.id };
            self.remove(format!("service {}", service.spec.name), change);
        }
        if self.removal.has_services {
            return;
        }

        self.remove_all::<kind::Deployment>(state, stack);
        // A failed copy has created none, and the next attempt needs the preview's own values.
        let is_copying = state
            .fork_of(stack)
            .is_some_and(|fork| fork.phase == ForkPhase::Copying);
        if self.removal.cause.is_none() || !is_copying {
            self.remove_all::<kind::Secret>(state, stack);
            self.remove_all::<kind::Config>(state, stack);
        }
    }

    fn remove_all<K: NamedKind>(&mut self, state: &State, stack: &str) {
        for object in state.list_in_stack::<K>(stack) {
            let change = Change::remove_named(K::KIND, object.id.erase());
            match &object.extensions.variable {
                Some(variable) => self.remove(format!("variable {}", variable.name), change),
                None if matches!(K::KIND, Kind::Secret | Kind::Config) => {
                    self.remove(format!("{} {}", K::KIND, object.name), change);
                }
                // No service refers to the other kinds.
                None => drop(self.draft.push(change)),
            }
        }
    }

    fn start_sweep(&mut self, state: &State) {
        self.removal.sweep += 1;
        for node in state.nodes() {
            self.removal.pending.entry(node.id).or_default();
        }
    }

    fn forget_volume(&mut self, volume: &Volume) {
        let (name, epoch) = (volume.name.clone(), volume.body.epoch);
        // The record is from the draft's own state, so the change applies.
        let _ = self
            .draft
            .push(Change::Volume(VolumeChange::Forget { name, epoch }));
    }

    /// Removes the records that would make a later stack wait for volumes that no node has.
    fn forget_homes(&mut self, state: &State, stack: &str) {
        let request = inventory::request(state, stack, self.removal.data.clone());
        let removed = self.removal.removed.clone();
        let is_gone = |name: &str| {
            (request.data.declared.contains(name) || removed.contains(&format!("volume {name}")))
                && request.obstacle(name).is_none()
                && inventory::holders(state, name).is_empty()
        };
        for volume in state.volumes().filter(|volume| is_gone(&volume.name)) {
            self.forget_volume(volume);
        }
        self.forget_paths(state, stack, |path| is_gone(&path.to_string_lossy()));
    }

    fn forget_paths(&mut self, state: &State, stack: &str, is_gone: impl Fn(&Path) -> bool) {
        if let Some(stored) = state.get_by_name::<kind::Homes>(stack) {
            let mut homes = Homes::clone(stored);
            homes.body.paths.retain(|path, _| !is_gone(path));
            if homes.body != stored.body {
                let _ = self
                    .draft
                    .push(Change::update_named(stored.meta.version, homes.into()));
            }
        }
    }

    fn into_changes(self, state: &State, stack: &str) -> Vec<Change> {
        let mut changes = self.draft.into_changes();
        let mut edit = state.edit_project(stack, |own| {
            own.removal = Some(Box::new(self.removal));
            if let Some(fork) = own.origin.as_mut().filter(|_| self.frees_name) {
                fork.phase = ForkPhase::Removed;
            }
        });

        // The objects may belong to a new stack of this name by the time that the command applies.
        if !changes.is_empty() {
            edit.get_or_insert_with(|| state.keep_project(stack));
        }
        changes.extend(edit);
        changes
    }
}
