//! Keeps the private images of services available after their credentials have expired.
//!
//! An image is *granted* to a service once a manager has pulled it with the service's credentials,
//! or a task of the service has been prepared with it. Each node that has the image then reports
//! the grant, which therefore lasts as long as a copy exists. It applies to no unrelated service.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, ServiceId, TaskState,
    image::{ImageUse, PrivateImage, digest_of},
    object::{Node, NodeState, Task},
    spec::{Platform, ServiceSpec, TaskSpec, stack_of},
};

use crate::{images::rank, projects::deployments, schedule::runs_image};

/// The number of managers of each platform that keep a copy.
const COPIES: usize = 2;

fn reports(node: &Node) -> &BTreeSet<ImageUse> {
    &node.description.extensions.private_images
}

/// Returns whether `node` has reported a copy of `image`.
pub(crate) fn holds(node: &Node, image: &str) -> bool {
    reports(node).iter().any(|used| used.image == image)
}

/// Returns whether `service` may use `image` without asking its registry.
pub(crate) fn is_granted(state: &State, service: ServiceId, image: &str) -> bool {
    let used = ImageUse {
        service,
        image: image.to_owned(),
    };
    state.nodes().any(|node| reports(node).contains(&used))
        || is_prepared(state, &used)
        || is_inherited(state, &used)
}

/// A one-off command or a copy has the grant of its service, whose credentials may have expired.
fn is_inherited(state: &State, used: &ImageUse) -> bool {
    let job = state.service(&used.service);
    let mark = job.and_then(|job| job.spec.task.extensions.one_off.as_ref());
    mark.is_some_and(|mark| is_granted(state, mark.service, &used.image))
        || job
            .and_then(|copy| original(state, &copy.spec))
            .is_some_and(|id| is_granted(state, id, &used.image))
}

/// Returns the service that a service of a fork was copied from.
fn original(state: &State, copy: &ServiceSpec) -> Option<ServiceId> {
    let fork = state.fork_in(&copy.labels)?;

    let rules = fork.rules(stack_of(&copy.labels)?);
    let source = rules.original(&copy.name).0;
    // A fork may have taken the name of a removed source.
    let mut services = state
        .services_in_stack(source)
        .filter(|_| state.fork_of(source).is_none());
    services
        .find(|own| rules.rename(&own.spec.name) == copy.name)
        .map(|own| own.id)
}

/// A node makes the checks of a deploy token's image before the task becomes ready.
fn is_prepared(state: &State, used: &ImageUse) -> bool {
    state.tasks_of(used.service).any(|task| {
        matches!(
            task.status.state,
            TaskState::Ready | TaskState::Starting | TaskState::Running | TaskState::Complete
        ) && task.spec.private_image() == Some(used.image.as_str())
    })
}

/// The private images of all services. It is computed once per state, for all nodes.
#[derive(Debug)]
pub(crate) struct PrivateImages(BTreeMap<ImageUse, Entry>);

#[derive(Debug, Default)]
struct Entry {
    is_granted: bool,
    /// The managers that must have a copy, and the credentials for it.
    keepers: Vec<NodeId>,
    auth: Option<String>,
}

impl PrivateImages {
    pub(crate) fn new(state: &State) -> Self {
        let reported: BTreeSet<&ImageUse> = state.nodes().flat_map(|node| reports(node)).collect();
        let live = state
            .nodes()
            .filter(|node| node.status.state != NodeState::Down);
        let managers: Vec<&Node> = live
            .filter(|node| node.is_manager())
            .map(AsRef::as_ref)
            .collect();

        let mut entries = BTreeMap::new();
        for service in state.services_with_tracked_images() {
            let previous = service
                .previous
                .iter()
                .map(|previous| (&previous.spec.task, false));
            for (spec, is_current) in previous.chain([(&service.spec.task, true)]) {
                let Some(image) = spec.private_image() else {
                    continue;
                };
                let used = ImageUse {
                    service: service.id,
                    image: image.to_owned(),
                };
                let mut entry = Entry {
                    is_granted: reported.contains(&used)
                        || is_prepared(state, &used)
                        || is_inherited(state, &used),
                    ..Entry::default()
                };
                if is_current {
                    // The second manager waits for the first, so that the registry is asked once.
                    let copies = if entry.is_granted { COPIES } else { 1 };
                    entry.keepers = keepers(&managers, spec, copies);
                    entry.auth.clone_from(&spec.container.registry_auth);
                }
                entries.insert(used, entry);
            }
        }

        // A rollback to a recorded deployment needs the grants of older images.
        let recorded: BTreeSet<&str> = deployments::images(state).collect();
        for used in reported {
            if recorded.contains(used.image.as_str()) && state.service(&used.service).is_some() {
                entries.entry(used.clone()).or_default().is_granted = true;
            }
        }
        Self(entries)
    }

    /// Returns the images for the assignments of `node`, which has `tasks`.
    pub(crate) fn assigned(&self, node: &Node, tasks: &[Arc<Task>]) -> Vec<PrivateImage> {
        let relevant = self.0.iter().filter(|(used, _)| {
            node.is_manager()
                || reports(node).contains(*used)
                || tasks.iter().any(|task| task.service == used.service)
        });
        let assigned = relevant.map(|(used, entry)| PrivateImage {
            used: used.clone(),
            is_granted: entry.is_granted,
            copy_with: entry
                .auth
                .as_ref()
                .filter(|_| entry.keepers.contains(&node.id))
                .cloned(),
        });
        assigned.collect()
    }
}

/// Returns up to `copies` managers of each platform that the spec's image runs on. The first one
/// is the manager that pulls the image for tasks.
fn keepers(managers: &[&Node], spec: &TaskSpec, copies: usize) -> Vec<NodeId> {
    let digest = digest_of(&spec.container.image).unwrap_or_default();
    let mut by_platform: BTreeMap<&Platform, Vec<NodeId>> = BTreeMap::new();
    for node in managers {
        if runs_image(node, &spec.placement.platforms) {
            by_platform
                .entry(&node.description.platform)
                .or_default()
                .push(node.id);
        }
    }

    let chosen = by_platform.into_values().flat_map(|mut nodes| {
        nodes.sort_by_key(|node| rank(*node, digest));
        nodes.into_iter().take(copies)
    });
    chosen.collect()
}
