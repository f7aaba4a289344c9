//! Gives each saved host directory a volume record, and keeps its users up to date.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use rand::{Rng, RngExt};
use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    Id, NodeId, Slot, TaskState, Timestamp, host_path,
    object::{Activity, Service, Volume, VolumeState},
    spec::stack_of,
};

use crate::{
    coverage::rules::written_paths,
    schedule::Request,
    volumes::{
        copies::survey::reporting_nodes,
        directories,
        lifecycle::{claim_epoch, edited},
        mounts,
        sets::members,
    },
};

pub(crate) fn directory_records(state: &State, now: Timestamp, rng: &mut impl Rng) -> Vec<Change> {
    let users_of = |services: &[&Service]| -> BTreeMap<String, Slot> {
        services
            .iter()
            .map(|service| (service.spec.name.clone(), Slot(1)))
            .collect()
    };
    let (mut wanted, mut changes, mut taken) = (wanted(state), Vec::new(), BTreeSet::new());
    for (volume, path) in directories::all(state) {
        let (name, epoch) = (volume.name.clone(), volume.body.epoch);
        if volume.activity() == Activity::Released {
            changes.push(Change::Volume(VolumeChange::Forget { name, epoch }));
            continue;
        }
        taken.insert(name);

        let nodes = [volume.body.home, volume.destination()]
            .into_iter()
            .flatten();
        let services: Vec<_> = nodes
            .filter_map(|node| wanted.remove(&(node, path)))
            .flatten()
            .collect();
        let mut users = users_of(&services);
        if directories::is_file(state, volume) {
            users.clear();
        }
        if volume.activity() == Activity::Idle && users != volume.body.users {
            changes.push(edited(volume, |volume| volume.body.users = users));
        }
    }

    for ((node, path), services) in wanted {
        let owners = services
            .iter()
            .map(|own| stack_of(&own.spec.labels).unwrap_or(&own.spec.name));
        let owner = owners.min().unwrap_or_default();
        let names = [None, Some(node)].map(|node| host_path::volume_name(owner, path, node));
        let Some(name) = names.into_iter().find(|name| taken.insert(name.clone())) else {
            continue;
        };

        let epoch = claim_epoch(state, &name, now);
        let body = VolumeState {
            was_found: true,
            ..VolumeState::new(Some(node), epoch, users_of(&services), now)
        };
        let mut volume = Volume::new(Id::from_random(rng.random()), name.as_str(), body);
        volume.extensions.host_path = Some(path.components().collect());
        changes.push(Change::create_named(volume));
    }
    changes
}

/// Returns the directories to save, each with the services that write to it.
fn wanted(state: &State) -> BTreeMap<(NodeId, &Path), Vec<&Service>> {
    let mut wanted: BTreeMap<_, Vec<&Service>> = BTreeMap::new();
    for service in state
        .services()
        .filter(|service| !service.spec.is_one_off())
    {
        for path in written_paths(&service.spec.task) {
            let Some(directory) = directories::outermost(state, service, path) else {
                continue;
            };
            for node in nodes_with(state, service, path) {
                wanted.entry((node, directory)).or_default().push(service);
            }
        }
    }
    wanted
}

/// Returns the nodes on which `path` has the service's current data.
fn nodes_with(state: &State, service: &Service, path: &Path) -> BTreeSet<NodeId> {
    let writers = state.tasks_of(service.id).filter(|task| {
        task.desired.wants_run()
            && matches!(task.status.state, TaskState::Running | TaskState::Complete)
            && written_paths(&task.spec).any(|own| own == path)
    });
    let mut nodes: BTreeSet<_> = writers.filter_map(|task| task.node).collect();

    // The data outlasts a task, unless the service now runs elsewhere and cannot return to it.
    let (is_stopped, request) = (
        nodes.is_empty(),
        Request::of(&mounts::next_task(service, Slot(1))),
    );
    let known =
        directories::of_service(state, service).filter(|(_, own)| host_path::overlap(own, path));
    let homes = known.filter_map(|(volume, _)| volume.body.home);
    nodes.extend(
        homes.filter(|home| is_stopped || state.node(home).is_some_and(|node| request.suits(node))),
    );

    if nodes.is_empty() {
        return reporting_nodes(state, members::stack(service), path);
    }
    nodes
}
