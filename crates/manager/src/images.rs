//! Decides which images each node keeps, and which nodes hold the copies of a cluster image.
//!
//! Everything here is derived from the state: specs name the cluster images, and nodes report their copies in their
//! descriptions. Nothing else is stored, so no record can outlive its service or be missing when a task starts.

#[cfg(test)]
mod tests;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use shoal_raft_store::{State, specs_of};
use shoal_types::{
    NodeId,
    image::{CopyStatus, ImageRole, digest_of},
    object::{Node, NodeState, Task},
    project_files,
    spec::TaskSpec,
};

use crate::volumes::arrivals;

/// The number of copies of each cluster image.
const COPIES: usize = 3;
/// The most nodes that are asked for a copy, including those that failed to fetch it.
const MAX_TARGETS: usize = 2 * COPIES;

/// Images by reference, with a node's obligation for each.
type Roles = BTreeMap<String, ImageRole>;

/// Returns the current and previous specs of the services that can have a cluster image or a files image.
fn tracked_specs(state: &State) -> impl Iterator<Item = &TaskSpec> {
    let services = state.services_with_tracked_images();
    services.flat_map(|service| specs_of(service))
}

/// Returns a current or previous spec that uses the cluster image `id`.
fn spec_with<'a>(state: &'a State, id: &str) -> Option<&'a TaskSpec> {
    tracked_specs(state).find(|spec| spec.cluster_image() == Some(id))
}

/// Returns the IDs of the files images of all specs and recorded deployments. They have no origin:
/// every manager is asked to report them.
fn file_images(state: &State) -> BTreeSet<&str> {
    let of_records = crate::projects::deployments::images(state).filter_map(project_files::id_of);
    tracked_specs(state)
        .flat_map(TaskSpec::file_images)
        .chain(of_records)
        .collect()
}

/// Returns the images that only recorded deployments and restore points use, each with its ID. A
/// record does not say which are cluster images, but nodes find only those by the pinned digest.
fn recorded_images(state: &State) -> BTreeMap<&str, &str> {
    let current: BTreeSet<&str> = state.service_images().collect();
    crate::projects::deployments::images(state)
        .filter(|name| !current.contains(name) && project_files::id_of(name).is_none())
        .filter_map(|name| Some((name, digest_of(name)?)))
        .collect()
}

fn status(node: &Node, id: &str) -> Option<CopyStatus> {
    node.description.extensions.images.get(id).copied()
}

/// Returns whether `node` has the image. A damaged copy counts, because its other layers may be the last ones.
fn holds(node: &Node, id: &str) -> bool {
    matches!(
        status(node, id),
        Some(CopyStatus::Present | CopyStatus::Damaged)
    )
}

/// Returns whether `node` has an intact copy, or is expected to get one if it is asked to.
pub(crate) fn is_usable(node: &Node, id: &str) -> bool {
    matches!(status(node, id), None | Some(CopyStatus::Present))
}

/// Returns the origin to store in a new spec with the image `reference`, or `None` if that is not a cluster image.
///
/// `current` is the spec that is replaced. `holder` is the manager that received the request, if it has the image. An
/// unchanged image keeps its origin, because a different one would replace the service's tasks.
pub fn origin(
    state: &State,
    current: Option<&TaskSpec>,
    reference: &str,
    holder: Option<NodeId>,
) -> Option<NodeId> {
    if let Some(current) = current.filter(|current| current.container.image == reference) {
        return current.extensions.image_origin;
    }
    let id = digest_of(reference)?;
    holder.or_else(|| spec_with(state, id)?.extensions.image_origin)
}

/// Returns the nodes that have the cluster image `id`, including nodes that are down. The origin comes last if it has not
/// reported the image, as is the case right after a deployment.
pub fn holders(state: &State, id: &str) -> Vec<NodeId> {
    let reported = state.nodes().filter(|node| holds(node, id));
    let mut holders: Vec<NodeId> = reported.map(|node| node.id).collect();
    let origin = spec_with(state, id).and_then(|spec| spec.extensions.image_origin);
    let origin = origin.filter(|node| state.node(node).is_some() && !holders.contains(node));
    holders.extend(origin);
    holders
}

/// Returns whether `node` is asked to keep a copy of the cluster image `id`.
pub fn is_copy_target(state: &State, node: NodeId, id: &str) -> bool {
    is_used(state, id) && copy_targets(state, id).contains(&node)
}

/// Returns whether a spec or a rollback needs the cluster image `id`.
pub(crate) fn is_used(state: &State, id: &str) -> bool {
    spec_with(state, id).is_some()
        || file_images(state).contains(id)
        || recorded_images(state).values().any(|own| *own == id)
}

/// Returns the nodes that should have a copy of the cluster image `id`: managers first, then nodes that have it already.
///
/// A node that failed to fetch the image or has a damaged copy keeps trying, but does not count. While no live node has
/// reported the image, only the origin is asked, so that it reports either its copy or a failure.
fn copy_targets(state: &State, id: &str) -> Vec<NodeId> {
    let live = state.nodes().filter(|n| n.status.state != NodeState::Down);
    let mut live: Vec<&Arc<Node>> = live.collect();
    if !live.iter().any(|node| holds(node, id)) {
        let origin = spec_with(state, id).and_then(|spec| spec.extensions.image_origin);
        live.retain(|node| Some(node.id) == origin);
    }
    live.sort_by_cached_key(|node| {
        let preference = (
            !crate::retirement::record::is_leaving(state, node),
            !node.is_sick() || holds(node, id),
            node.is_manager(),
            holds(node, id),
        );
        (Reverse(preference), rank(node.id, id))
    });
    let (mut targets, mut copies) = (Vec::new(), 0);
    for node in live.into_iter().take(MAX_TARGETS) {
        targets.push(node.id);
        copies += usize::from(is_usable(node, id));
        if copies == COPIES {
            break;
        }
    }
    targets
}

/// Returns the live nodes that have the cluster image `id` or are asked to fetch it. The status is `None` until a node has
/// reported a result.
pub fn copies<'a>(state: &'a State, id: &str) -> Vec<(&'a Node, Option<CopyStatus>)> {
    let targets = copy_targets(state, id);
    let live = state.nodes().filter(|n| n.status.state != NodeState::Down);
    let involved = live.filter(|node| holds(node, id) || targets.contains(&node.id));
    involved.map(|node| (&**node, status(node, id))).collect()
}

/// Orders the nodes differently for each image, which spreads the copies (rendezvous hashing with FNV-1a).
pub(crate) fn rank(node: NodeId, id: &str) -> u64 {
    let bytes = node.as_str().bytes().chain(id.bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// The images of all current and previous specs and of recorded deployments. It is computed once per state, for all nodes.
#[derive(Debug)]
pub(crate) struct ImagePlan {
    all: Roles,
    cluster_images: Vec<ClusterImage>,
    /// The images of the services whose volumes are moving to each node.
    arriving: BTreeMap<NodeId, Roles>,
}

#[derive(Debug)]
struct ClusterImage {
    reference: String,
    id: String,
    origin: Option<NodeId>,
    targets: Vec<NodeId>,
}

impl ImagePlan {
    pub(crate) fn new(state: &State) -> Self {
        let (mut all, mut cluster_images) = (Roles::new(), Vec::new());
        let entry = |reference: &str, id: &str, origin| ClusterImage {
            reference: reference.to_owned(),
            id: id.to_owned(),
            origin,
            targets: copy_targets(state, id),
        };
        for image in state.service_images() {
            all.insert(image.to_owned(), ImageRole::Keep);
        }
        for spec in tracked_specs(state) {
            if add(&mut all, spec)
                && let Some(id) = spec.cluster_image()
            {
                cluster_images.push(entry(
                    &spec.container.image,
                    id,
                    spec.extensions.image_origin,
                ));
            }
        }
        for id in file_images(state) {
            all.insert(project_files::reference(id), ImageRole::Report);
            cluster_images.push(entry(&project_files::reference(id), id, None));
        }
        for (reference, id) in recorded_images(state) {
            all.insert(reference.to_owned(), ImageRole::Report);
            if state.nodes().any(|node| holds(node, id)) {
                cluster_images.push(entry(reference, id, None));
            }
        }
        for reference in crate::projects::deployments::images(state) {
            all.entry(reference.to_owned()).or_insert(ImageRole::Keep);
        }
        let mut arriving: BTreeMap<NodeId, Roles> = BTreeMap::new();
        for (node, service) in arrivals(state) {
            add(arriving.entry(node).or_default(), &service.spec.task);
        }
        Self {
            all,
            cluster_images,
            arriving,
        }
    }

    /// Returns the images for the assignments of `node`, which has `tasks`.
    ///
    /// A manager keeps the images of all services. A worker keeps those of the services that it has tasks of, including
    /// ended tasks, those of the services whose volumes are moving to it, and every cluster image that it holds.
    pub(crate) fn roles(&self, state: &State, node: &Node, tasks: &[Arc<Task>]) -> Roles {
        let mut roles = self.arriving.get(&node.id).cloned().unwrap_or_default();
        if node.is_manager() {
            roles.clone_from(&self.all);
        } else {
            let mut ids: Vec<_> = tasks.iter().map(|task| task.service).collect();
            ids.dedup();
            let services = ids.iter().filter_map(|id| state.service(id));
            for spec in services.flat_map(|service| specs_of(service)) {
                add(&mut roles, spec);
            }
        }
        for image in &self.cluster_images {
            if image.targets.contains(&node.id) {
                roles.insert(image.reference.clone(), ImageRole::Copy);
            } else if image.origin == Some(node.id) || holds(node, &image.id) {
                roles.insert(image.reference.clone(), ImageRole::Report);
            }
        }
        roles
    }
}

/// Adds the images of `spec` to `roles`, and returns whether the role of its main image changed.
fn add(roles: &mut Roles, spec: &TaskSpec) -> bool {
    let files = spec.file_images().map(project_files::reference);
    roles.extend(files.map(|reference| (reference, ImageRole::Report)));

    let role = match spec.cluster_image() {
        Some(_) => ImageRole::Report,
        None => ImageRole::Keep,
    };
    let is_new = roles.get(&spec.container.image).copied() < Some(role);
    if is_new {
        roles.insert(spec.container.image.clone(), role);
    }
    is_new
}
