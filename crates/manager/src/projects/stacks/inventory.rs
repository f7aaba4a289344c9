//! Finds the volumes and images of a stack in the state. Only nodes know the labels of volumes, so
//! they make the final decision.

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::State;
use shoal_types::{
    KeptCause, NodeId,
    image::digest_of,
    object::{Fork, PurgeRequest, Service, StackData, kind},
    spec::{Mount, MountKind, check_stack_name, stack_of},
    template,
};

use crate::projects::{
    deployments,
    stack_record::{is_current, record},
};

pub(super) fn services<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = &'a Service> {
    state.services_in_stack(stack).map(|service| &**service)
}

pub(super) fn has_services(state: &State, stack: &str) -> bool {
    services(state, stack).next().is_some()
}

/// Returns whether `name` has the prefix of `stack`, and not that of a stack with a longer name.
pub(super) fn is_named_after(state: &State, name: &str, stack: &str) -> bool {
    let has_prefix = |stack: &str| {
        name.strip_prefix(stack)
            .is_some_and(|rest| rest.starts_with('_'))
    };
    let mut others = state
        .services()
        .filter_map(|service| stack_of(&service.spec.labels));
    has_prefix(stack) && !others.any(|other| other.len() > stack.len() && has_prefix(other))
}

/// Returns the volumes that have the stack's prefix, or that its services have used.
pub(super) fn known_volumes(state: &State, stack: &str) -> BTreeSet<String> {
    let is_own = |name: &String| is_named_after(state, name, stack);
    let reported = state.nodes().flat_map(|node| {
        let described = &node.description.extensions;
        described.volumes.keys().chain(described.replicas.keys())
    });
    let used = state
        .volumes()
        .filter(|volume| is_own(&volume.name) || volume.body.users.keys().any(is_own));

    let names = reported.filter(|name| is_own(name));
    names
        .chain(used.map(|volume| &volume.name))
        .cloned()
        .collect()
}

/// Returns the stacks that have stored variables or volumes, but no services.
pub fn with_leftovers(state: &State) -> BTreeSet<&str> {
    let variables = state
        .list::<kind::Secret>()
        .filter(|own| own.extensions.variable.is_some());
    let of_variables = variables.filter_map(|own| stack_of(&own.labels));

    // Only the node knows a volume's label. The stack's name starts both its name and its users'.
    let of_volumes = state.volumes().filter_map(|volume| {
        let (name, users) = (volume.name.as_str(), &volume.body.users);
        let user = users
            .keys()
            .next()
            .filter(|_| users.keys().all(|own| state.service_named(own).is_none()))?;
        let mut prefixes = name.rmatch_indices('_').map(|(end, _)| &name[..=end]);
        prefixes
            .find(|prefix| user.starts_with(prefix))?
            .strip_suffix('_')
    });

    let all = of_variables.chain(of_volumes);
    all.filter(|stack| {
        check_stack_name(stack).is_ok()
            && !has_services(state, stack)
            && state.fork_of(stack).is_none()
    })
    .collect()
}

/// Describes something that shows that the stack is not new.
pub(super) fn evidence(state: &State, stack: &str) -> Option<String> {
    if has_services(state, stack) {
        return Some("services".to_owned());
    }
    let mut volumes = known_volumes(state, stack).into_iter();
    volumes
        .any(|name| is_named_after(state, &name, stack))
        .then(|| "volumes".to_owned())
}

/// Returns the nodes that have the volume or a replica of it.
pub(super) fn holders(state: &State, name: &str) -> Vec<NodeId> {
    let home = state.volume(name).and_then(|volume| volume.body.home);
    let nodes = state.nodes().filter(|node| {
        let described = &node.description.extensions;
        home == Some(node.id)
            || described.volumes.contains_key(name)
            || described.replicas.contains_key(name)
    });
    nodes.map(|node| node.id).collect()
}

pub(super) fn named_volume(mount: &Mount) -> Option<(&String, &BTreeMap<String, String>)> {
    match &mount.kind {
        MountKind::Volume { name, labels, .. } | MountKind::PluginVolume { name, labels, .. } => {
            (!name.is_empty()).then_some((name, labels))
        }
        _other => None,
    }
}

/// Returns `name`, and for a template also its values in the service's tasks.
fn expansions(state: &State, service: &Service, name: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::from([name.to_owned()]);
    if name.contains("{{") {
        names.extend(state.tasks_of(service.id).filter_map(|task| {
            template::expand(name, task, &state.node(&task.node?)?.description).ok()
        }));
    }
    names
}

pub(super) fn data(state: &State, stack: &str) -> StackData {
    let mut data = StackData::default();
    for service in services(state, stack) {
        let task = &service.spec.task;
        data.images.extend(task.cluster_image().map(str::to_owned));
        data.declared.extend(
            state
                .tasks_of(service.id)
                .filter_map(|task| task.anonymous_volume())
                .filter(|name| state.volume(name).is_some()),
        );

        for (name, labels) in task.container.mounts.iter().filter_map(named_volume) {
            let names = expansions(state, service, name);
            if stack_of(labels) != Some(stack) {
                data.external.extend(names);
                continue;
            }
            // A removal deletes adopted volumes. A deploy token could name someone else's unlabelled
            // volume, so adopt only those of an administrator's services.
            if service.spec.extensions.confined.is_none() && is_named_after(state, name, stack) {
                data.adopted.extend(names.clone());
            }
            data.declared.extend(names);
        }
    }

    // The services that declared these as external may have been removed.
    let marked = state
        .cluster()
        .and_then(|cluster| cluster.extensions.external_volumes.get(stack));
    if let Some(marked) = marked {
        data.external
            .extend(marked.difference(&data.declared).cloned());
    }

    for deployment in deployments::records(state, stack) {
        let ids = deployment
            .body
            .images
            .iter()
            .filter_map(|image| digest_of(image));
        data.images.extend(ids.map(str::to_owned));
    }

    if let Some(stored) = record(state, stack) {
        if let Some(fork) = state.fork_of(stack) {
            // The source runs those images, or is about to.
            data.images.clear();
            data.declared.extend(fork.volumes.keys().cloned());
            data.is_fork = true;
            data.is_restored_fork = !is_current(state, stored);
        }
        if let Some(expiry) = &stored.body.expiry {
            data.external.extend(expiry.earlier_volumes.iter().cloned());
            // The stack may only have been the first to mount another stack's volume.
            let foreign = known_volumes(state, stack)
                .into_iter()
                .chain(data.declared.clone());
            data.external.extend(foreign.filter(|name| {
                !is_named_after(state, name, stack) && outside_user(state, stack, name).is_some()
            }));
        }
        // A repeated removal no longer has the specs.
        if let Some(earlier) = &stored.body.removal {
            data.external
                .extend(earlier.data.external.difference(&data.declared).cloned());
        }
    }
    data
}

/// Returns a request without its key.
pub(super) fn request(state: &State, stack: &str, data: StackData) -> PurgeRequest {
    let mut shared = BTreeSet::new();
    for service in state
        .services()
        .filter(|other| stack_of(&other.spec.labels) != Some(stack))
    {
        let mounts = service.spec.task.container.mounts.iter();
        for (name, _) in mounts.filter_map(named_volume) {
            shared.extend(expansions(state, service, name));
        }
    }
    // No other service may mount a fork's volume, although the start of its template may match.
    shared.retain(|name| !data.is_fork || !name.contains("{{"));

    PurgeRequest {
        stack: stack.to_owned(),
        key: 0,
        data,
        shared,
    }
}

/// Returns the volumes that a removal would concern, each with the reason for keeping it, if any.
pub fn forecast(state: &State, stack: &str) -> BTreeMap<String, Option<&'static str>> {
    let request = request(state, stack, data(state, stack));
    let mut names = known_volumes(state, stack);
    let declared = request.data.declared.iter();
    names.extend(
        declared
            .filter(|name| !holders(state, name).is_empty())
            .cloned(),
    );

    let judged = names.into_iter().map(|name| {
        let obstacle = request.obstacle(&name).map(KeptCause::message);
        (name, obstacle)
    });
    judged.collect()
}

/// Returns a service outside `stack` that has used the volume `name`. It may have been removed.
pub(super) fn outside_user<'a>(state: &'a State, stack: &str, name: &str) -> Option<&'a String> {
    let mut users = state.volume(name)?.body.users.keys();
    users.find(|user| match state.service_named(user) {
        Some(service) => stack_of(&service.spec.labels) != Some(stack),
        None => !is_named_after(state, user, stack),
    })
}

/// Returns whether a node still has a copied volume, or one that the fork has created since.
pub(super) fn has_data(state: &State, stack: &str, fork: &Fork) -> bool {
    let (mut copies, known) = (fork.volumes.keys(), known_volumes(state, stack));
    copies.any(|name| !holders(state, name).is_empty())
        || known
            .iter()
            .any(|name| state.volume_copies(name).next().is_some())
}
