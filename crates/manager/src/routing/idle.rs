//! Decides when a service with idle routes is scaled to zero, and when it starts again.
//!
//! Request times stay in the leader's memory, so a new leader starts every idle period again.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use shoal_raft_store::{Change, State};
use shoal_types::{
    ServiceId, TaskState, Timestamp, Version,
    object::{NodeState, Service, UpdateState},
};

#[derive(Debug, Default)]
pub struct IdleServices {
    /// The services that routers have reported since the last decision.
    wanted: BTreeSet<ServiceId>,
    /// The start of each running service's idle period, and the spec that it applies to.
    idle_since: BTreeMap<ServiceId, (Version, Timestamp)>,
}

impl IdleServices {
    /// Records that a router has had requests for `services`.
    pub fn note_wanted(&mut self, services: Vec<ServiceId>) {
        self.wanted.extend(services);
    }

    /// Returns the changes that are due at the monotonic time `now`, and the time of the next decision.
    pub fn decide(&mut self, state: &State, now: Timestamp) -> (Vec<Change>, Option<Timestamp>) {
        let (wanted, before) = (mem::take(&mut self.wanted), mem::take(&mut self.idle_since));
        let (mut changes, mut due_times) = (Vec::new(), Vec::new());
        // A router whose daemon is disconnected may be serving requests that it cannot report.
        let is_silent = state.nodes().any(|node| {
            !matches!(node.status.state, NodeState::Ready | NodeState::Down)
                && state.is_router(node)
        });
        for service in state.routed_services() {
            let Some(period) = idle_period(service) else {
                continue;
            };
            let (id, spec_version) = (service.id, service.spec_version);
            let set = |asleep| Change::SetServiceAsleep {
                id,
                spec_version,
                asleep,
            };
            if service.extensions.asleep {
                changes.extend(wanted.contains(&id).then(|| set(false)));
            } else if !is_silent
                && is_settled(state, service)
                && crate::projects::checks::unmounted::database(state, service).is_none()
            {
                let kept = before
                    .get(&id)
                    .filter(|(version, _)| *version == spec_version && !wanted.contains(&id));
                let since = kept.map_or(now, |(_, since)| *since);
                self.idle_since.insert(id, (spec_version, since));
                let due = since.after(period);
                if due <= now {
                    changes.push(set(true));
                } else {
                    due_times.push(due);
                }
            }
        }
        (changes, due_times.into_iter().min())
    }
}

/// Returns the longest `idle` of the routes that send requests to tasks.
fn idle_period(service: &Service) -> Option<Duration> {
    let routes = service.spec.extensions.routes.iter();
    let forwarding = routes.filter(|route| route.redirect.is_none());
    forwarding.filter_map(|route| route.idle).max()
}

/// Returns whether the service has finished starting and updating.
fn is_settled(state: &State, service: &Service) -> bool {
    let update = service.update.as_ref().map(|update| update.state);
    let mut live = state
        .tasks_of(service.id)
        .filter(|task| task.desired.wants_run())
        .peekable();
    !matches!(
        update,
        Some(UpdateState::Updating | UpdateState::RollbackStarted)
    ) && live.peek().is_some()
        && live.all(|task| task.status.state == TaskState::Running)
}
