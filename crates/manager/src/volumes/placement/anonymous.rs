//! Decides how a task inherits the [anonymous volumes](shoal_types::anonymous) of its slot.
//!
//! No spec names them, so the managers learn of them from the nodes' reports. Unlike a named
//! volume, they follow their task: it prefers their node, and if it goes elsewhere, they move.

use std::{collections::BTreeSet, ops::Bound};

use rand::Rng;
use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, Slot, Timestamp,
    object::{Node, NodeState, Service, Task, TaskSlot, Volume, VolumeClaim, VolumeCopy},
    spec::{VolumePolicy, stack_of},
};

use crate::volumes::{
    copies::{outage, outdated::outdated, split::has_started},
    homes::adopt::found_volume,
    mounts,
    moves::plan::{Step, delay, start_move},
    nodes::{REPORT_TIMEOUT, copy_on, node_name},
    sets,
};

/// Returns the reported volumes whose names start with `prefix`.
pub(crate) fn copies<'a>(
    state: &'a State,
    prefix: &str,
) -> impl Iterator<Item = (&'a String, &'a Node, &'a VolumeCopy)> {
    state.nodes().flat_map(move |node| {
        let volumes = &node.description.extensions.volumes;
        volumes
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
            .take_while(move |(name, _)| name.starts_with(prefix))
            .map(move |(name, copy)| (name, &**node, copy))
    })
}

/// Returns the volume's home if that node was removed. Only the record then remembers the data.
fn removed_home(state: &State, volume: &Volume) -> Option<NodeId> {
    volume.body.home.filter(|home| state.node(home).is_none())
}

/// Returns whether the tasks of `service` pass anonymous volumes on.
pub(crate) fn are_inherited(state: &State, service: &Service) -> bool {
    let spec = &service.spec;
    if !spec.extensions.compose && stack_of(&spec.labels).is_none() {
        return false;
    }
    let prefix = service.anonymous_prefix();
    copies(state, &prefix).next().is_some()
        || state
            .volumes_with_prefix(&prefix)
            .any(|volume| removed_home(state, volume).is_some())
        || (spec.extensions.compose && state.nodes().any(|node| has_task_volumes(node, service)))
}

/// Returns whether the tasks of a slot must not overlap, because of the data that they pass on.
pub(crate) fn are_exclusive(state: &State, service: &Service) -> bool {
    are_inherited(state, service)
        && (copies(state, &service.anonymous_prefix()).any(|(_, _, copy)| !copy.allows_overlap)
            || state.nodes().any(|node| has_task_volumes(node, service)))
}

/// Returns whether new tasks of `service` keep their anonymous volumes. A rollback to a spec of
/// release 0.3.0 does not end that.
pub(crate) fn are_kept(state: &State, service: &Service) -> bool {
    !service.spec.mode.is_job()
        && (service.spec.extensions.compose || are_inherited(state, service))
}

/// Returns whether the anonymous volumes of `service` may have its only data. Those of several
/// replicas are caches.
fn is_essential(state: &State, service: &Service) -> bool {
    service.replicas() == Some(1) && state.volume_policy(&service.spec) != VolumePolicy::Any
}

/// Returns the anonymous volume for which the task of `service` waits if `node` is lost.
pub(crate) fn awaited_on<'a>(
    state: &'a State,
    service: &Service,
    node: NodeId,
) -> Option<&'a String> {
    let prefix = mounts::next_task(service, Slot(1)).anonymous_prefix();
    let newest = copies(state, &prefix).max_by_key(|(name, _, copy)| (*name, copy.epoch));
    let (name, holder, copy) = newest?;
    (is_essential(state, service) && holder.id == node && !copy.is_expendable()).then_some(name)
}

fn has_task_volumes(node: &Node, service: &Service) -> bool {
    node.description
        .extensions
        .task_volumes
        .contains(&service.id)
}

/// Returns the slot's last task that had anonymous volumes of its own, if its node still has them.
pub(crate) fn last_owner<'a>(
    state: &'a State,
    service: &Service,
    slot: &TaskSlot,
) -> Option<&'a Task> {
    state.nodes().find(|node| has_task_volumes(node, service))?;

    let owners = state
        .tasks_in_slot(service.id, slot)
        .filter(|task| !task.extensions.keeps_anonymous && has_started(task));
    let last = owners.max_by_key(|task| task.meta.created_at)?;
    has_task_volumes(state.node(&last.node?)?, service).then_some(last)
}

/// What a task that is being placed can inherit.
pub(crate) struct Inheritance<'a> {
    pub(crate) state: &'a State,
    pub(crate) service: &'a Service,
    pub(crate) task: &'a Task,
    pub(crate) now: Timestamp,
}

/// The step that brings the slot's volume and its task together.
pub(crate) enum Handover {
    Claim(VolumeClaim),
    /// The task starts a new generation.
    Abandon,
    Wait {
        reason: String,
        step: Step,
    },
}

impl<'a> Inheritance<'a> {
    /// Returns the name of the slot's newest generation, and the node with its newest copy.
    fn newest(&self) -> Option<(&'a String, &'a Node)> {
        let prefix = self.task.anonymous_prefix();
        let newest = copies(self.state, &prefix).max_by_key(|(name, _, copy)| (*name, copy.epoch));

        // A volume that the spec mounts by its name follows the rules of named volumes.
        newest
            .filter(|(name, ..)| !mounts::names(self.task).any(|named| named == **name))
            .map(|(name, node, _)| (name, node))
    }

    /// Returns the change that creates the volume's record, if it has none.
    pub(crate) fn discovery(&self, rng: &mut impl Rng) -> Option<Change> {
        let (name, node) = self
            .newest()
            .filter(|(name, _)| self.state.volume(name).is_none())
            .filter(|(name, node)| copy_on(node, name).is_some_and(|copy| !copy.was_sent))?;
        let TaskSlot::Slot(slot) = self.task.slot else {
            return None;
        };
        let users = [(self.task.service_name.clone(), slot)].into();
        Some(found_volume(
            self.state, name, node.id, users, self.now, rng,
        ))
    }

    /// Returns the volume and its home, if the data is reachable, or else why the task waits.
    pub(crate) fn volume(&self) -> Result<Option<(&'a Volume, &'a Node)>, String> {
        let state = self.state;
        if let Some((volume, home)) = self.on_removed_node() {
            return Err(outage::wait(state, &volume.name, home, "was removed"));
        }
        let Some((name, _)) = self.newest() else {
            return Ok(None);
        };
        // The managers were restored from a backup that precedes the volume's first move.
        let volume: &Volume = state.volume(name).ok_or_else(|| {
            format!("its volume {name} has moved to a node that has not reported it yet. To select a copy: shoal volume home {name} NODE")
        })?;
        let Some(home) = volume.body.home.and_then(|home| state.node(&home)) else {
            return Ok(None);
        };

        if let Some(moving) = volume.body.moving {
            return Err(outage::moving(name, &node_name(state, moving.to)));
        }
        if let Some(reason) = outdated(state, volume) {
            return Err(reason);
        }

        let copy = copy_on(home, name);
        // An empty volume does not keep its slot on a node that cannot start the task.
        if crate::schedule::is_broken(home)
            && copy.is_some_and(|copy| copy.is_empty)
            && !self.is_essential()
        {
            return Ok(None);
        }
        if home.status.state == NodeState::Down {
            let may_wait = self.is_essential() && !copy.is_some_and(|copy| copy.is_expendable());
            let reason = may_wait.then(|| outage::wait(state, name, home.id, "is down"));
            return reason.map_or(Ok(None), Err);
        }
        if home.status.state != NodeState::Ready {
            return Err(format!(
                "{}, which is not ready",
                outage::location(state, name, home.id)
            ));
        }

        let exists = copy.is_some() || self.now.since(volume.body.since) < REPORT_TIMEOUT;
        Ok(exists.then_some((volume, home)))
    }

    /// Returns the slot's newest generation and its home, if the task waits for that removed node.
    fn on_removed_node(&self) -> Option<(&'a Volume, NodeId)> {
        let state = self.state;
        let volume: &Volume = state
            .volumes_with_prefix(&self.task.anonymous_prefix())
            .last()?;
        let home = removed_home(state, volume)?;

        let is_needed = self.is_essential()
            && !volume.extensions.is_expendable
            && self.newest().is_none_or(|(name, _)| *name <= volume.name);
        is_needed.then_some((volume, home))
    }

    /// Returns the node whose per-task volumes the slot's first generation can take over.
    pub(crate) fn earlier_node(&self) -> Option<NodeId> {
        let owner = last_owner(self.state, self.service, &self.task.slot)?;
        owner.node.filter(|_| self.newest().is_none())
    }

    /// Returns whether an update should move the replica from `home` to `other`, to spread the
    /// service. A task causes at most one such move.
    pub(crate) fn should_spread(&self, volume: &Volume, home: NodeId, other: NodeId) -> bool {
        let replicas_on = |node| {
            let tasks = self.state.tasks_of(self.service.id);
            let others = tasks.filter(|task| {
                task.node == Some(node) && task.desired.wants_run() && task.slot != self.task.slot
            });
            others.map(|task| &task.slot).collect::<BTreeSet<_>>().len()
        };
        let is_first_attempt = self.state.task(&self.task.id).is_none();
        is_first_attempt
            && self.task.not_before == Timestamp::EPOCH
            && self.can_move()
            && volume.body.failure.is_none()
            && replicas_on(home) > replicas_on(other)
    }

    /// Decides what happens to the volume if the task runs on `node`.
    pub(crate) fn handover(&self, volume: &'a Volume, home: &Node, node: NodeId) -> Handover {
        let (state, name) = (self.state, &volume.name);
        if node == home.id {
            return Handover::Claim(VolumeClaim {
                name: name.clone(),
                epoch: volume.body.epoch,
                first_use: volume.body.first_use(),
            });
        }
        if !self.can_move() {
            return Handover::Abandon;
        }

        let cargo = sets::of_tasks(state, volume);
        let step = delay(state, &cargo, home, true, self.now).unwrap_or_else(|| {
            start_move(state, &cargo, home.id, node).map_or(Step::Nothing, Step::Propose)
        });
        let location = outage::location(state, name, home.id);
        let reason = match &step {
            Step::Blocked { .. } if !self.is_essential() => return Handover::Abandon,
            Step::Blocked { reason, .. } => format!(
                "{location}, and it cannot move: {reason}. To start without the data: shoal volume release {name}"
            ),
            _ => format!("{location} and is about to move"),
        };
        Handover::Wait { reason, step }
    }

    fn can_move(&self) -> bool {
        self.state.volume_policy(&self.service.spec) != VolumePolicy::Any
    }

    /// Returns whether the volume may have the service's only data.
    fn is_essential(&self) -> bool {
        is_essential(self.state, self.service)
    }
}
