//! Ends the record of a volume that a user has removed.

use shoal_raft_store::{State, VolumeChange};
use shoal_types::{
    Timestamp,
    object::{FirstUse, NodeState, Volume},
};

use crate::volumes::{
    lifecycle::{self, Action},
    mounts,
    nodes::{REPORT_TIMEOUT, copy_on},
    users::tasks_using,
};

/// Ends the claim of a volume that no service uses, once a user has removed it from its home.
pub(crate) fn retire(state: &State, volume: &Volume, now: Timestamp) -> Option<VolumeChange> {
    let (body, name) = (&volume.body, volume.name.clone());
    // The replicas are removed first, because only the record lists them.
    if volume.extensions.replication.is_some() || !lifecycle::permits(state, volume, Action::Remove)
    {
        return None;
    }

    // A client has yet to read the error of a restore, or tasks must not start without the data.
    let outcome = volume.extensions.outcome.as_deref();
    if outcome.is_some_and(|last| last.error.is_some() && now.since(last.at) < REPORT_TIMEOUT)
        || (volume.extensions.awaits_restore && (body.has_data || is_awaited(state, &name)))
    {
        return None;
    }

    if let Some(home) = body.home {
        let home = state.node(&home)?;
        let has_just_moved =
            body.epoch != body.first_epoch && now.since(body.since) < REPORT_TIMEOUT;
        if home.status.state != NodeState::Ready
            || has_just_moved
            || (volume.extensions.host_path.is_some() && !body.users.is_empty())
            || copy_on(home, &name).is_some()
            || tasks_using(state, home.id, &name).next().is_some()
            || (body.first_use() == FirstUse::Adopt && is_awaited(state, &name))
        {
            return None;
        }
    }
    let epoch = body.epoch;
    if state.volume_copies(&name).next().is_none() {
        return Some(VolumeChange::Forget { name, epoch });
    }
    // The record stays, so that the next task does not adopt an outdated copy.
    body.home.map(|_| VolumeChange::Release { name, epoch })
}

/// Returns whether a task that should run mounts the volume. A task is recorded as a user only once it has a node.
fn is_awaited(state: &State, name: &str) -> bool {
    let mut wanted = state.tasks().filter(|task| task.desired.wants_run());
    wanted.any(|task| mounts::names(task).any(|mounted| mounted == name))
}
