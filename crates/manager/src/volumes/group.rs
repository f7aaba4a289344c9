//! The services that use a volume, and the volumes that must stay on the same node because of them.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Slot, TaskId, Timestamp,
    object::{
        EndpointAtBirth, Move, MoveFailure, MovePhase, Node, Service, Task, TaskSlot, Volume,
        VolumeCopy,
    },
    spec::{Availability, VolumePolicy},
};

use super::mounts;
use crate::schedule::Request;

/// A slot of a service whose current spec mounts a volume.
#[derive(Clone)]
pub(super) struct User<'a> {
    pub(super) service: &'a Service,
    pub(super) policy: VolumePolicy,
    pub(super) request: Request,
    volumes: Vec<String>,
}

impl<'a> User<'a> {
    pub(super) fn new(state: &State, service: &'a Service, slot: Slot) -> Self {
        let next_task = next_task(service, slot);
        Self {
            service,
            policy: state.volume_policy(&service.spec),
            request: Request::of(&next_task),
            volumes: mounts::names(&next_task).collect(),
        }
    }
}

/// Returns a task like the one that the service would create in `slot`.
pub(super) fn next_task(service: &Service, slot: Slot) -> Task {
    let mut task = Task {
        service_name: service.spec.name.clone(),
        slot: TaskSlot::Slot(slot),
        service_labels: service.spec.labels.clone(),
        spec_version: service.spec_version,
        endpoint: EndpointAtBirth {
            mode: service.spec.endpoint.mode,
            ports: service.spec.endpoint.ports.clone(),
        },
        ..Task::new(TaskId::MIN, service.id, service.spec.task.clone())
    };
    task.extensions.compose = service.spec.extensions.compose;
    task
}

/// Returns the recorded users of `volume` that still mount it.
fn current_users<'a>(state: &'a State, volume: &Volume) -> impl Iterator<Item = User<'a>> {
    let recorded = volume.body.users.iter();
    recorded
        .filter_map(|(name, slot)| Some(User::new(state, state.service_named(name)?, *slot)))
        .filter(|user| user.volumes.contains(&volume.name))
}

/// Returns the recorded users of `volume` that still mount it and follow its home.
pub(super) fn users<'a>(state: &'a State, volume: &Volume) -> Vec<User<'a>> {
    let users = current_users(state, volume);
    users
        .filter(|user| user.policy != VolumePolicy::Any)
        .collect()
}

/// Returns the names of the services that have used `volume` and still mount it.
pub fn volume_services(state: &State, volume: &Volume) -> Vec<String> {
    let users = current_users(state, volume);
    let services = users
        .map(|user| user.service)
        .chain(super::anonymous::user(state, volume));
    services.map(|service| service.spec.name.clone()).collect()
}

/// Volumes with the same home that move together, because tasks mount several of them.
pub(super) struct Group<'a> {
    pub(super) volumes: Vec<&'a Volume>,
    pub(super) users: Vec<User<'a>>,
}

impl<'a> Group<'a> {
    pub(super) fn of(state: &'a State, volume: &'a Volume) -> Self {
        Self::of_all(state, vec![volume], |_| true)
    }

    /// Extends `volumes` with the other volumes of their users that pass `may_join`.
    pub(super) fn of_all(
        state: &'a State,
        volumes: Vec<&'a Volume>,
        may_join: impl Fn(&Volume) -> bool,
    ) -> Self {
        let mut found: BTreeMap<_, _> = volumes.iter().map(|v| (v.name.as_str(), *v)).collect();
        let mut unvisited = volumes;
        let mut all_users = Vec::new();
        while let Some(next) = unvisited.pop() {
            for user in users(state, next) {
                for other in user.volumes.iter().filter_map(|name| state.volume(name)) {
                    let other: &Volume = other;
                    if other.body.home == next.body.home
                        && !found.contains_key(other.name.as_str())
                        && may_join(other)
                    {
                        found.insert(other.name.as_str(), other);
                        unvisited.push(other);
                    }
                }
                all_users.push(user);
            }
        }
        Self {
            volumes: found.into_values().collect(),
            users: all_users,
        }
    }

    /// Returns the strictest policy of the users.
    pub(super) fn policy(&self) -> VolumePolicy {
        let policies = self.users.iter().map(|user| user.policy);
        policies.max().unwrap_or_default()
    }

    /// Returns whether a user can no longer run on `home`, for a reason that does not pass by itself.
    pub(super) fn must_leave(&self, home: &Node) -> bool {
        let mut users = self.users.iter();
        users.any(|user| is_drained(home) || !user.request.suits(home))
    }

    /// Returns a volume whose copy on `node` holds other data, which a move must not overwrite.
    pub(super) fn conflict_on(&self, node: &Node) -> Option<&'a Volume> {
        self.volumes.iter().copied().find(|volume| {
            let copy = copy_on(node, &volume.name);
            copy.is_some_and(|copy| {
                let is_blank = copy.is_empty && copy.epoch <= volume.body.last_epoch;
                copy.has_options || !(is_blank || volume.body.supersedes(copy.epoch))
            })
        })
    }

    pub(super) fn last_failure(&self) -> Option<&'a MoveFailure> {
        let failures = self.volumes.iter().filter_map(|v| v.body.failure.as_ref());
        failures.max_by_key(|failure| failure.at)
    }

    pub(super) fn names(&self) -> Vec<String> {
        let names = self.volumes.iter().map(|volume| volume.name.clone());
        names.collect()
    }

    /// Returns a queued move with an epoch that none of the volumes has used.
    pub(super) fn new_move(&self, from: NodeId, to: NodeId, is_requested: bool) -> Move {
        let used = self.volumes.iter().map(|volume| volume.body.last_epoch);
        Move {
            epoch: used.max().unwrap_or(0) + 1,
            from,
            to,
            phase: MovePhase::Queued,
            is_requested,
        }
    }
}

/// Returns the epoch for a new claim of the volume.
pub(super) fn claim_epoch(state: &State, name: &str, now: Timestamp) -> u64 {
    let millis = u64::try_from(now.0 / 1_000_000).unwrap_or(0);
    let used = state.volume(name).map_or(0, |v| v.body.last_epoch);
    // Restored managers may not know the newest epoch.
    let reported = state.volume_copies(name).map(|(_, copy)| copy.epoch);
    let replicas = state
        .nodes()
        .filter_map(|node| node.description.extensions.replicas.get(name));
    let reported = reported.chain(replicas.map(|replica| replica.epoch));
    millis.max(reported.fold(used, u64::max).saturating_add(1))
}

pub(super) fn copy_on(node: &Node, name: &str) -> Option<VolumeCopy> {
    node.description.extensions.volumes.get(name).copied()
}

/// Returns whether the volume may have local data on `home`. A node's reports lag, so an unreported volume counts too.
pub(super) fn is_local(home: &Node, volume: &Volume) -> bool {
    copy_on(home, &volume.name).is_none_or(|copy| !copy.has_options)
}

pub(super) fn is_drained(node: &Node) -> bool {
    node.spec.availability == Availability::Drain
}

/// Returns the name that users know the node by, or its id if it was removed.
pub(super) fn node_name(state: &State, id: NodeId) -> String {
    match state.node(&id) {
        Some(node) if !node.spec.name.is_empty() => node.spec.name.clone(),
        Some(node) => node.description.hostname.clone(),
        None => id.to_string(),
    }
}
