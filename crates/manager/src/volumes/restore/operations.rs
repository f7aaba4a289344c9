//! The state machine of restores and conversions, and its effect on tasks.
//!
//! ```text
//! Staging ──► Stopping ──► Installing ──► the volume has the new epoch
//!        node         here           node
//! ```
//! The volumes of a project's restore wait in `Staged` before `Stopping`; see `points::restore`.
//! A failure leaves the volume's home and data unchanged.

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, TaskStatus, Timestamp,
    object::{OperationPhase, OperationSource, PointSource, Task, Volume, VolumeOperation, kind},
};

use crate::volumes::{
    copies::{outage, split},
    directories,
    lifecycle::edited,
    mounts,
    nodes::{is_ready, node_name},
};

/// The work that one phase of an operation needs from its node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Job {
    pub(crate) name: String,
    pub(crate) operation: VolumeOperation,
}

impl Job {
    /// Returns the jobs that should be running.
    pub(crate) fn all(state: &State) -> Vec<Self> {
        let jobs = state.volumes().filter_map(|volume| {
            let operation = current(volume)?;
            let is_due = matches!(
                operation.phase,
                OperationPhase::Staging | OperationPhase::Installing
            ) && is_ready(state, operation.node);
            is_due.then(|| Self {
                name: volume.name.clone(),
                operation: operation.clone(),
            })
        });
        jobs.collect()
    }

    /// Returns the former home that must send the snapshot to the operation's node, if any.
    pub(crate) fn sender(&self, state: &State) -> Option<NodeId> {
        let OperationSource::Snapshot { volume, snapshot } = &self.operation.source else {
            return None;
        };

        // No point of a project expires during its restore.
        let mut points = state.list::<kind::LocalPoint>();
        let holder = points.find_map(|record| match record.body.point.volumes.get(volume)? {
            PointSource::Snapshot { node, name } if name == snapshot => Some(*node),
            _ => None,
        });
        let in_fork = || {
            state
                .forks()
                .find_map(|(_, fork)| Some(fork.volumes.get(volume)?.node))
        };
        holder
            .or_else(in_fork)
            .filter(|holder| *holder != self.operation.node)
    }

    /// Returns the change that records the node's answer, or `None` if the job is obsolete.
    pub(crate) fn ended(
        &self,
        state: &State,
        result: Result<(), String>,
        now: Timestamp,
    ) -> Option<Change> {
        let volume = state.volume(&self.name)?;
        let operation = current(volume).filter(|operation| **operation == self.operation)?;

        Some(match (result, operation.phase) {
            (Err(error), _) => failed(volume, error, now),
            (Ok(()), OperationPhase::Installing) => edited(volume, |v| v.finish_operation(now)),
            (Ok(()), _) if state.is_restored_with_project(&self.name, operation.epoch) => {
                entered(volume, OperationPhase::Staged)
            }
            (Ok(()), _) => entered(volume, OperationPhase::Stopping),
        })
    }
}

/// Returns the volume's operation, unless a failover has made it void.
fn current(volume: &Volume) -> Option<&VolumeOperation> {
    let operation = volume.extensions.operation.as_deref();
    operation.filter(|operation| operation.previous_epoch == volume.body.epoch)
}

/// Returns the change that lets a staged restore replace its volume.
pub(crate) fn continue_restore(state: &State, name: &str) -> Option<Change> {
    Some(entered(state.volume(name)?, OperationPhase::Stopping))
}

fn entered(volume: &Volume, phase: OperationPhase) -> Change {
    edited(volume, |volume| {
        if let Some(operation) = &mut volume.extensions.operation {
            operation.phase = phase;
        }
    })
}

pub(crate) fn failed(volume: &Volume, error: String, now: Timestamp) -> Change {
    edited(volume, |volume| volume.fail_operation(error, now))
}

/// Returns the next step of the volume's operation that needs no work from its node.
pub(crate) fn advance(state: &State, volume: &Volume, now: Timestamp) -> Option<Change> {
    let operation = volume.extensions.operation.as_deref()?;
    if current(volume).is_none() {
        let error = "the volume got another home".to_owned();
        return Some(failed(volume, error, now));
    }

    if let Some(error) = lost_node(state, operation.node) {
        // The home may have replaced its copy already, so only its answer can end the operation.
        let is_undecided = operation.phase == OperationPhase::Installing
            && volume.body.home == Some(operation.node)
            && state.node(&operation.node).is_some();
        return (!is_undecided).then(|| failed(volume, error, now));
    }

    let has_stopped = operation.phase == OperationPhase::Stopping
        && obstructing_tasks(state, volume).next().is_none();
    has_stopped.then(|| entered(volume, OperationPhase::Installing))
}

/// Describes a node that is down or was removed.
pub(crate) fn lost_node(state: &State, node: NodeId) -> Option<String> {
    let problem = outage::problem(state, node)?;
    Some(format!("node {} {problem}", node_name(state, node)))
}

/// Returns the name of a volume that is being restored from this snapshot of `volume`.
pub(crate) fn reader_of(state: &State, volume: &str, snapshot: &str) -> Option<String> {
    let (volume, snapshot) = (volume.to_owned(), snapshot.to_owned());
    let source = OperationSource::Snapshot { volume, snapshot };

    let mut volumes = state.volumes();
    let reader =
        volumes.find(|v| current(v).is_some_and(|operation| operation.source == source))?;
    Some(reader.name.clone())
}

/// Returns the nodes on which no task may use the volume at present.
fn fenced_nodes(volume: &Volume) -> impl Iterator<Item = NodeId> {
    let operation = current(volume).filter(|_| volume.is_being_replaced());
    let nodes = operation.map(|operation| [Some(operation.node), volume.body.home]);
    nodes.into_iter().flatten().flatten()
}

/// Returns the tasks that must end before the volume is replaced. The node itself refuses while any
/// other container uses the volume.
pub(crate) fn obstructing_tasks<'a>(
    state: &'a State,
    volume: &'a Volume,
) -> impl Iterator<Item = &'a Task> {
    let nodes = fenced_nodes(volume).filter(move |node| outage::problem(state, *node).is_none());
    let tasks = nodes.flat_map(move |node| state.tasks_on(node));
    tasks.map(|task| &**task).filter(move |task| {
        !task.status.state.is_terminal() && names(state, task).any(|name| name == volume.name)
    })
}

fn names(state: &State, task: &Task) -> impl Iterator<Item = String> {
    mounts::used(task)
        .chain(mounts::shared_names(task))
        .chain(directories::reached_by(state, task))
}

/// Returns whether a task on `node` must stop, because one of its volumes is being replaced.
pub(crate) fn evicts(state: &State, task: &Task, node: NodeId) -> bool {
    names(state, task)
        .filter_map(|name| state.volume(&name))
        .any(|volume| fenced_nodes(volume).any(|fenced| fenced == node))
}

/// Returns why a new task must wait for the data of one of its volumes.
pub(crate) fn hold(state: &State, task: &Task) -> Option<String> {
    let named = names(state, task).filter_map(|name| state.volume(&name));
    let mut volumes = named.map(|v| &**v).chain(inherited_volume(state, task));
    volumes.find_map(|volume| {
        let operation = current(volume);
        let mut fenced = fenced_nodes(volume);
        let is_fenced = fenced.any(|node| task.meant_node().is_none_or(|own| own == node));
        let lacks_data = volume.extensions.awaits_restore
            || operation.is_some_and(|operation| volume.body.home != Some(operation.node));

        let has_own_copy = volume.extensions.host_path.is_none() && split::is_per_node(state, task);
        let must_wait = is_fenced || (lacks_data && !has_own_copy);
        must_wait.then(|| waiting_reason(state, volume))
    })
}

/// Returns the newest record of the anonymous volumes of the task's slot.
fn inherited_volume<'a>(state: &'a State, task: &Task) -> Option<&'a Volume> {
    if !task.extensions.keeps_anonymous {
        return None;
    }

    let prefix = task.anonymous_prefix();
    Some(&**state.volumes_with_prefix(&prefix).last()?)
}

pub(crate) fn waiting_reason(state: &State, volume: &Volume) -> String {
    let name = &volume.name;
    let Some(operation) = current(volume) else {
        return format!(
            "its volume {name} has not been restored. To restore it: shoal volume restore {name} \
             --from latest. To start without the data: shoal volume release {name}"
        );
    };

    let activity = match operation.source {
        OperationSource::Conversion => TaskStatus::CONVERTING,
        _ => TaskStatus::RESTORING,
    };
    match outage::problem(state, operation.node) {
        None => format!("its volume {name}{activity}"),
        Some(problem) => {
            let node = node_name(state, operation.node);
            format!("its volume {name}{activity} on {node}, which {problem}")
        }
    }
}
