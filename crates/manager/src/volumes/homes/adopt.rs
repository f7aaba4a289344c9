//! Claims the volumes of tasks that started without a claim, for example under release 0.2.0.
//!
//! The tasks keep running. The node gives its copy the epoch at the next task or move.

use std::{cell::LazyCell, collections::BTreeMap};

use rand::{Rng, RngExt};
use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, NodeId, Slot, Timestamp,
    anonymous::prefix_in,
    object::{Task, TaskSlot, Volume, VolumeState},
};

use crate::volumes::{
    copies::split,
    lifecycle::claim_epoch,
    mounts,
    nodes::copy_on,
    users::{idle_slot, tasks_using},
};

/// Returns a claim for each unclaimed volume that tasks use on exactly one node.
pub(crate) fn adoptions(state: &State, now: Timestamp, rng: &mut impl Rng) -> Vec<Change> {
    let mut found = BTreeMap::new();
    for service in state
        .services()
        .filter(|s| mounts::claims_volumes(state, &s.spec))
    {
        let tasks = state.tasks_of(service.id);
        for task in
            tasks.filter(|task| task.desired.wants_run() && task.extensions.volumes.is_empty())
        {
            let Some(node) = task.node.and_then(|node| state.node(&node)) else {
                continue;
            };
            for (name, may_claim) in mounts::claimable_by_name(task, service.spec.mode) {
                if may_claim
                    && state.volume(&name).is_none()
                    && copy_on(node, &name).is_some()
                    && !mounts::has_options(state, &name)
                    && split::holders(state, &name)
                        .iter()
                        .all(|holder| *holder == node.id)
                    && let TaskSlot::Slot(slot) = task.slot
                {
                    found.insert(name, (node.id, (task.service_name.clone(), slot)));
                }
            }
        }
    }

    found.extend(
        state
            .tasks()
            .filter_map(|task| unclaimed_anonymous(state, task)),
    );

    found.extend(idle_anonymous(state));

    let claims = found.into_iter().map(|(name, (home, writer))| {
        let others = tasks_using(state, home, &name).filter_map(|task| match task.slot {
            TaskSlot::Slot(slot) => Some((task.service_name.clone(), slot)),
            TaskSlot::Node(_) => None,
        });
        found_volume(
            state,
            &name,
            home,
            others.chain([writer]).collect(),
            now,
            rng,
        )
    });
    claims.collect()
}

/// The name of a volume, its node, and the service and slot that write to it.
type Found = (String, (NodeId, (String, Slot)));

/// Anonymous volumes get their record from the slot's next task, but restore points need it sooner.
fn unclaimed_anonymous(state: &State, task: &Task) -> Option<Found> {
    let TaskSlot::Slot(slot) = task.slot else {
        return None;
    };
    let name = task
        .anonymous_volume()
        .filter(|name| state.volume(name).is_none())?;
    let node = state.node(&task.node?)?;
    let copy = copy_on(node, &name)?;

    let is_current = task.desired.wants_run() && !copy.was_sent && copy.epoch == 0;
    (is_current && !copy.is_empty).then(|| (name, (node.id, (task.service_name.clone(), slot))))
}

/// Without a record, a drain and the backups would miss the anonymous volumes of a stopped service.
fn idle_anonymous(state: &State) -> Vec<Found> {
    let services = LazyCell::new(|| {
        state
            .services()
            .map(|service| (service.anonymous_prefix(), service))
            .collect::<BTreeMap<_, _>>()
    });

    let mut found = Vec::new();
    for node in state.nodes() {
        for (name, copy) in &node.description.extensions.volumes {
            if copy.epoch == 0
                && !copy.is_empty
                && state.volume(name).is_none()
                && let Some(service) = prefix_in(name).and_then(|prefix| services.get(prefix))
                && let Some(slot) = idle_slot(state, service, name)
            {
                found.push((name.clone(), (node.id, (service.spec.name.clone(), slot))));
            }
        }
    }
    found
}

/// Returns the change that creates the record of a volume that is in use on `home`.
pub(crate) fn found_volume(
    state: &State,
    name: &str,
    home: NodeId,
    users: BTreeMap<String, Slot>,
    now: Timestamp,
    rng: &mut impl Rng,
) -> Change {
    let body = VolumeState {
        was_found: state
            .node(&home)
            .is_some_and(|node| copy_on(node, name).is_some()),
        ..VolumeState::new(Some(home), claim_epoch(state, name, now), users, now)
    };
    Change::create_named(Volume::new(Id::from_random(rng.random()), name, body))
}
