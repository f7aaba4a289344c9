//! Sets the cluster's clock back, after a leader's clock was ahead.
//!
//! Many decisions compare timestamps, for example to find a slot's newest task. The timestamps in
//! the future therefore keep their order: they become consecutive nanoseconds after the new time.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use shoal_types::{
    Timestamp,
    object::{AnyNamed, Meta, Service, Task},
    spec::Role,
};

use super::{cluster::update_status, transaction::Transaction};
use crate::{ObjectChange, State};

pub(super) fn reset(tx: &mut Transaction<'_>, to: Timestamp) {
    let offset = tx.now().since(to);
    let managers = tx
        .nodes()
        .filter(|node| node.spec.role == Role::Manager && node.manager.is_some());
    let managers: BTreeSet<_> = managers.map(|node| node.id).collect();
    update_status(tx, |cluster| {
        cluster.extensions.clock_set_back += offset;
        // Such a revocation would also cover the certificate from the node's later promotion.
        cluster
            .trust
            .revoked
            .retain(|old| old.at <= to || !managers.contains(&old.node));
    });

    let mut future = Vec::new();
    rewrite(tx, |time| future.extend((*time > to).then_some(*time)));
    future.sort_unstable();
    future.dedup();

    let after = |count: usize| to.after(Duration::from_nanos(count as u64));
    let changes = rewrite(tx, |time| {
        if let Ok(index) = future.binary_search(time) {
            *time = after(index + 1);
        }
    });
    for change in changes {
        tx.set(change);
    }
    tx.set_clock(after(future.len() + 1));
}

/// Returns the generation of a new task's anonymous volumes, unless it is the creation time.
pub(super) fn new_generation(tx: &Transaction<'_>, task: &Task) -> Option<Timestamp> {
    let offset = tx.cluster()?.extensions.clock_set_back;
    (task.extensions.keeps_anonymous && !offset.is_zero()).then(|| tx.now().after(offset))
}

/// Passes the timestamps that follow the cluster's clock to `edit`, and returns the resulting
/// changes. The expiry of tokens and certificates follows the wall clock, and is not included.
fn rewrite(state: &State, mut edit: impl FnMut(&mut Timestamp)) -> Vec<ObjectChange> {
    let edit: Edit<'_> = &mut edit;
    let mut changes = Vec::new();
    changes.extend(edited(state.cluster(), ObjectChange::cluster, |cluster| {
        let cluster = Arc::make_mut(cluster);
        edit_meta(&mut cluster.meta, edit);
        for revocation in &mut cluster.trust.revoked {
            edit(&mut revocation.at);
        }
    }));
    changes.extend(edited(state.nodes(), ObjectChange::node, |node| {
        let node = Arc::make_mut(node);
        edit_meta(&mut node.meta, edit);
        edit(&mut node.status.since);
        for at in node.extensions.missed_removals.values_mut() {
            edit(at);
        }
    }));
    changes.extend(edited(state.networks(), ObjectChange::network, |network| {
        edit_meta(&mut Arc::make_mut(network).meta, edit);
    }));
    changes.extend(edited(
        state.named.values(),
        ObjectChange::named,
        |object| {
            edit_named(object, edit);
        },
    ));
    changes.extend(edited(state.services(), ObjectChange::service, |service| {
        edit_service(Arc::make_mut(service), edit);
    }));
    changes.extend(edited(state.tasks(), ObjectChange::task, |task| {
        edit_task(Arc::make_mut(task), edit);
    }));
    changes
}

type Edit<'a> = &'a mut dyn FnMut(&mut Timestamp);

/// Returns a change for each of `objects` that `edit` modifies.
fn edited<'a, T: Clone + PartialEq + 'a>(
    objects: impl IntoIterator<Item = &'a T>,
    change: fn(Option<T>, Option<T>) -> ObjectChange,
    mut edit: impl FnMut(&mut T),
) -> Vec<ObjectChange> {
    let changes = objects.into_iter().filter_map(|before| {
        let mut after = before.clone();
        edit(&mut after);
        (after != *before).then(|| change(Some(before.clone()), Some(after)))
    });
    changes.collect()
}

fn edit_meta(meta: &mut Meta, edit: Edit<'_>) {
    edit(&mut meta.created_at);
    edit(&mut meta.updated_at);
}

fn edit_named(object: &mut AnyNamed, edit: Edit<'_>) {
    edit_meta(object.meta_mut(), edit);
    if let AnyNamed::Project(project) = object {
        Arc::make_mut(project).body.times_mut().for_each(&mut *edit);
    }
    if let AnyNamed::Volume(volume) = object {
        let volume = Arc::make_mut(volume);
        edit(&mut volume.body.since);
        let failed_at = volume
            .body
            .failure
            .iter_mut()
            .map(|failure| &mut failure.at);
        failed_at
            .chain(&mut volume.extensions.selected_at)
            .for_each(edit);
    }
}

fn edit_service(service: &mut Service, edit: Edit<'_>) {
    edit_meta(&mut service.meta, edit);

    let runs = &mut service.extensions.runs;
    let mut times = vec![&mut runs.handled_until];
    times.extend(&mut runs.skipped);
    for run in &mut runs.history {
        times.push(&mut run.started_at);
        times.extend(&mut run.due);
        times.extend(run.ended.as_mut().map(|(at, _)| at));
    }
    if let Some(update) = &mut service.update {
        times.push(&mut update.started_at);
        times.extend(&mut update.completed_at);
    }
    times.into_iter().for_each(edit);
}

fn edit_task(task: &mut Task, edit: Edit<'_>) {
    let created_at = task.meta.created_at;
    edit_meta(&mut task.meta, edit);
    edit(&mut task.not_before);
    edit(&mut task.status.at);

    if task.extensions.keeps_anonymous && task.meta.created_at != created_at {
        task.extensions
            .anonymous_generation
            .get_or_insert(created_at);
    }
}
