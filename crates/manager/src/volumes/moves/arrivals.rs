//! The images that the target of a move needs for the tasks that follow the volumes.

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskState,
    object::{Move, Service, Volume},
    spec::TaskSpec,
    wire::ImageFetch,
};

use crate::volumes::{
    copies::replication::replica_nodes,
    users::{tasks_using, users},
};

/// Returns the users of `volume` that can run on `target`.
fn followers<'a>(state: &'a State, volume: &Volume, target: NodeId) -> Vec<&'a Service> {
    let target = state.node(&target);
    let users = users(state, volume).into_iter();
    let suited = users.filter(|user| target.is_some_and(|node| user.request.suits(node)));
    suited.map(|user| user.service).collect()
}

/// Returns the services whose volumes are moving or replicated, each with the receiving node.
pub(crate) fn arrivals(state: &State) -> Vec<(NodeId, &Service)> {
    let mut arrivals = Vec::new();
    for volume in state.volumes() {
        let target = volume.body.moving.map(|moving| moving.to);
        for to in replica_nodes(volume).chain(target) {
            let services = followers(state, volume, to).into_iter();
            arrivals.extend(services.map(|service| (to, service)));
        }
    }
    arrivals
}

/// Returns the images that the target must have before `moving` stops any task. A service without a running task has
/// nothing to lose, so its image does not delay the move.
pub(crate) fn required_images(state: &State, moving: Move) -> Vec<ImageFetch> {
    let mut images = Vec::new();
    for volume in state.volumes().filter(|v| v.body.moving == Some(moving)) {
        for service in followers(state, volume, moving.to) {
            let is_running = tasks_using(state, moving.from, &volume.name)
                .any(|task| task.service == service.id && task.status.state == TaskState::Running);
            let fetch = image_fetch(&service.spec.task);
            if is_running && !images.contains(&fetch) {
                images.push(fetch);
            }
        }
    }
    images
}

pub(crate) fn image_fetch(spec: &TaskSpec) -> ImageFetch {
    ImageFetch {
        image: spec.container.image.clone(),
        registry_auth: spec.container.registry_auth.clone(),
        is_cluster_image: spec.cluster_image().is_some(),
    }
}
