//! Predicts the volumes of a deployment, so that its plan can ask the functions that later decide.

use std::collections::BTreeMap;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, NodeId, Slot,
    object::{FirstUse, Node, Service, Task, TaskSlot, Volume, VolumeClaim, VolumeState},
    spec::{Failover, Protect, ServiceMode},
};

use super::{record::requested_protection, strength::strongest};
use crate::{
    draft::Draft,
    schedule::Request,
    volumes::{
        groups::forecast::GroupForecast,
        lifecycle::claim_epoch,
        mounts::{self, next_task},
        replicas::unit::failover_obstacle_with,
    },
};

/// The number of a service's slots whose own volumes are described.
const MAX_SLOTS: u64 = 10;

/// A volume with the tasks that a deployment would start on it.
#[derive(Default)]
pub(super) struct Planned<'a> {
    pub(super) protect: Option<Protect>,
    pub(super) users: Vec<(&'a Service, Task)>,
}

pub(super) fn planned<'a>(state: &'a State, services: &[String]) -> BTreeMap<String, Planned<'a>> {
    let mut volumes = BTreeMap::<String, Planned<'a>>::new();
    for service in services.iter().filter_map(|name| state.service_named(name)) {
        let slots = match service.spec.mode {
            _ if !mounts::has_named_volumes(&service.spec.task) => continue,
            ServiceMode::Replicated { replicas } => replicas.clamp(1, MAX_SLOTS),
            _ => 1,
        };

        for task in (1..=slots).map(|slot| next_task(service, Slot(slot))) {
            let requests = mounts::protected(&task);
            for name in mounts::names(&task) {
                let requested = requests.get(&name).copied();
                let planned = volumes.entry(name).or_default();
                let both = planned.protect.into_iter().chain(requested);
                planned.protect = both.reduce(|own, other| strongest(state, own, other));
                planned.users.push((&**service, task.clone()));
            }
        }
    }
    volumes
}

/// Returns why `failover: auto` will have no effect, by volume. `state` has the new specs.
pub(crate) fn failover_obstacles(
    state: &State,
    services: &[String],
    groups: &[GroupForecast],
) -> BTreeMap<String, String> {
    let volumes = planned(state, services);
    let is_automatic =
        |own: &Planned<'_>| own.protect.is_some_and(|p| p.failover == Failover::Auto);
    if !volumes.values().any(is_automatic) {
        return BTreeMap::new();
    }

    let future = with_records(state, groups, &volumes);
    let automatic = volumes.iter().filter(|(_, own)| is_automatic(own));
    let obstacles = automatic.filter_map(|(name, _)| {
        let volume = future.volume(name)?;
        let tasks = future_tasks(&future, future.node(&volume.body.home?)?);
        let obstacle = failover_obstacle_with(&future, volume, &Vec::from_iter(&tasks))?;
        Some((name.clone(), obstacle))
    });
    obstacles.collect()
}

/// Returns the state once the volumes are claimed on their homes, and their replication has begun.
fn with_records(
    state: &State,
    groups: &[GroupForecast],
    volumes: &BTreeMap<String, Planned<'_>>,
) -> State {
    let mut draft = Draft::new(state.clone(), state.clock());
    let mut rng = StdRng::seed_from_u64(state.version().0);

    for (name, planned) in volumes {
        let group = groups.iter().find(|group| group.volumes.contains_key(name));
        let is_tracked =
            group.is_some() || state.volume(name).is_some() || planned.protect.is_some();
        let home = group
            .and_then(|group| {
                group
                    .node
                    .or_else(|| first_home(&draft.state, group.volumes.keys().cloned()))
            })
            .or_else(|| planned.likely_home(&draft.state));
        let Some(home) = home.filter(|_| is_tracked) else {
            continue;
        };

        let body = VolumeState::new(None, 0, BTreeMap::new(), draft.now);
        let new = Volume::new(Id::from_random(rng.random()), name.as_str(), body);
        let old = state.volume(name);
        let mut volume = old.map_or(new, |old| Volume::clone(old));
        volume.claim(home, claim_epoch(state, name, draft.now), false, draft.now);
        planned.apply_to(state, &mut volume);

        // The version is from the draft's own state, so the change applies.
        let _ = draft.push(match old {
            Some(old) => Change::update_named(old.meta.version, volume.into()),
            None => Change::create_named(volume),
        });
    }
    draft.state
}

/// Returns one node for volumes that will meet, although it is not known yet where.
fn first_home(state: &State, mut names: impl Iterator<Item = String>) -> Option<NodeId> {
    names.find_map(|name| {
        state
            .volume(&name)?
            .body
            .home
            .filter(|home| state.node(home).is_some())
    })
}

impl Planned<'_> {
    /// Returns the home of one of the tasks' volumes, or else a node that suits the tasks.
    fn likely_home(&self, state: &State) -> Option<NodeId> {
        let tasks = || self.users.iter().map(|(_, task)| task);
        let suits = |node: &Node| tasks().all(|task| Request::of(task).suits(node));

        first_home(state, tasks().flat_map(mounts::names))
            .or_else(|| Some(state.nodes().max_by_key(|node| suits(node))?.id))
    }

    fn apply_to(&self, state: &State, volume: &mut Volume) {
        for (service, task) in &self.users {
            if let TaskSlot::Slot(slot) = task.slot {
                volume.body.users.insert(service.spec.name.clone(), slot);
            }
        }

        if let Some(protect) = requested_protection(state, volume) {
            volume.extensions.protect = Some(Box::new(protect));
            volume.extensions.replication = (protect.copies > 1).then(Box::default);
        }
    }
}

/// Returns a task of each slot that has named volumes and may run on `home`.
fn future_tasks(state: &State, home: &Node) -> Vec<Task> {
    let services: Vec<_> = state
        .services()
        .map(|service| service.spec.name.clone())
        .collect();
    let users = planned(state, &services)
        .into_values()
        .flat_map(|planned| planned.users);

    let tasks = users.filter_map(|(service, mut task)| {
        if !mounts::is_per_node(state, &service.spec) {
            let claims = mounts::names(&task).filter_map(|name| {
                let epoch = state.volume(&name)?.body.epoch;
                Some(VolumeClaim {
                    name,
                    epoch,
                    first_use: FirstUse::Refuse,
                })
            });
            task.extensions.volumes = claims.collect();
        }
        task.node = Some(home.id);

        let is_lasting = !service.spec.mode.is_job() && service.replicas() != Some(0);
        (is_lasting && Request::of(&task).suits(home)).then_some(task)
    });
    tasks.collect()
}
