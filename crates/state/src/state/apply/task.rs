//! Applies changes to tasks.

use std::sync::Arc;

use shoal_types::{
    Desired, NodeId, TaskId, TaskState, TaskStatus,
    object::{Kind, NetworkAttachment, Task, VolumeClaim},
    spec::GenericResource,
};

use super::{transaction::Transaction, volume};
use crate::{ObjectChange, Rejection};

pub(super) fn create(tx: &mut Transaction<'_>, task: &Task) -> Result<(), Rejection> {
    if tx.task_services.contains_key(&task.id) {
        return Err(Rejection::exists(Kind::Task, task.id));
    }
    tx.accepts(task)?;
    let mut task = task.clone();
    task.meta = tx.created();
    task.extensions.anonymous_generation = super::clock::new_generation(tx, &task);
    tx.share_spec(&mut task);
    volume::add_user(tx, &task, &task.extensions.volumes);
    tx.set(ObjectChange::task(None, Some(Arc::new(task))));
    Ok(())
}

pub(super) fn allocate(
    tx: &mut Transaction<'_>,
    id: TaskId,
    attachments: &[NetworkAttachment],
) -> Result<(), Rejection> {
    let (task, now) = (existing(tx, id)?, tx.now());
    if task.status.state == TaskState::New {
        tx.check_attachments(id, attachments)?;
        update(tx, task, |task| {
            task.attachments = attachments.to_vec();
            task.status.state = TaskState::Pending;
            task.status.at = now;
            task.status.message = "pending task scheduling".into();
            task.status.err.clear();
        });
    }
    Ok(())
}

pub(super) fn assign(
    tx: &mut Transaction<'_>,
    id: TaskId,
    node: NodeId,
    generic: &[GenericResource],
    volumes: &[VolumeClaim],
) -> Result<(), Rejection> {
    let (task, now) = (existing(tx, id)?, tx.now());
    tx.existing_node(node)?;
    if task.node.is_none() && task.status.state <= TaskState::Pending {
        tx.check_claims(node, volumes)?;
        volume::add_user(tx, &task, volumes);
        update(tx, task, |task| {
            task.node = Some(node);
            task.extensions.volumes = volumes.to_vec();
            task.generic = generic.to_vec();
            task.status.state = TaskState::Assigned;
            task.status.at = now;
            task.status.message = "scheduler assigned task to node".into();
            task.status.err.clear();
        });
    }
    Ok(())
}

pub(super) fn explain(tx: &mut Transaction<'_>, id: TaskId, err: &str) -> Result<(), Rejection> {
    let task = existing(tx, id)?;
    if task.status.state <= TaskState::Pending && task.status.err != err {
        update(tx, task, |task| err.clone_into(&mut task.status.err));
    }
    Ok(())
}

pub(super) fn set_desired(tx: &mut Transaction<'_>, id: TaskId, desired: Desired) {
    if let Some(task) = tx.task(&id).filter(|task| task.desired < desired).cloned() {
        update(tx, task, |task| task.desired = desired);
    }
}

pub(super) fn set_status(
    tx: &mut Transaction<'_>,
    id: TaskId,
    reporter: Option<NodeId>,
    status: &TaskStatus,
) {
    let Some(task) = tx.task(&id).cloned() else {
        return;
    };
    let is_owner = reporter.is_none() || reporter == task.node;
    if is_owner && task.status.state <= status.state && task.status != *status {
        if matches!(status.state, TaskState::Running | TaskState::Complete) {
            volume::mark_used(tx, &task);
        }
        update(tx, task, |task| task.status.clone_from(status));
    }
}

pub(super) fn remove(tx: &mut Transaction<'_>, id: TaskId) {
    if let Some(task) = tx.task(&id).cloned() {
        tx.set(ObjectChange::task(Some(task), None));
    }
}

pub(super) fn update(tx: &mut Transaction<'_>, before: Arc<Task>, edit: impl FnOnce(&mut Task)) {
    let mut after = (*before).clone();
    edit(&mut after);
    after.meta = tx.updated(&before.meta);
    tx.set(ObjectChange::task(Some(before), Some(Arc::new(after))));
}

fn existing(tx: &Transaction<'_>, id: TaskId) -> Result<Arc<Task>, Rejection> {
    let task = tx.task(&id).cloned();
    task.ok_or_else(|| Rejection::not_found(Kind::Task, id))
}
