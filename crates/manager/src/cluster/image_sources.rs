//! Decides which images a node may read, and from which nodes.

use rand::{Rng, seq::SliceRandom as _};
use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    image::digest_of,
    object::{Node, NodeState},
    project_files,
    wire::{ImageSource, ManagerPeer},
};

use crate::{
    images::{holders, is_copy_target, is_usable, rank},
    private_images,
    volumes::arrivals,
};

/// The maximum number of sources in an answer.
const MAX_SOURCES: usize = 16;

/// The kind of image that a node may read.
#[derive(Clone, PartialEq, Eq)]
pub enum ImageGrant {
    /// A cluster image, which its holders serve.
    Cluster,
    /// A registry's image, which a manager pulls with the credentials of the node's task.
    Registry { auth: Option<String> },
    /// A private image that its service has obtained before. Its holders serve it without asking
    /// the registry.
    Granted { auth: Option<String> },
}

/// Returns a grant if an active task on `node` uses `image`, if a volume of a service with that image is moving to
/// the node, or if the node is asked to keep a copy of it.
pub(super) fn grant(state: &State, node: NodeId, image: &str) -> Option<ImageGrant> {
    let is_manager = state.node(&node)?.is_manager();
    let id = digest_of(image)?;
    let mut active = state.tasks_on(node).filter(|task| task.desired.wants_run());
    if project_files::id_of(image).is_some()
        && active.any(|task| task.spec.file_images().any(|other| other == id))
    {
        return Some(ImageGrant::Cluster);
    }

    let tasks = state.tasks_on(node).filter(|task| task.desired.wants_run());
    let arriving = arrivals(state).into_iter().filter(|(to, _)| *to == node);
    let users: Vec<_> = tasks
        .map(|task| (task.service, &task.spec))
        .chain(arriving.map(|(_, service)| (service.id, &service.spec.task)))
        .filter(|(_, spec)| spec.container.image == image)
        .collect();
    let first = users.first().map(|(_, spec)| *spec);
    if first.is_some_and(|spec| spec.cluster_image().is_some()) || is_copy_target(state, node, id) {
        return Some(ImageGrant::Cluster);
    }

    // Managers also keep copies for services that have no task on them.
    let kept = state.services().filter(|_| is_manager);
    let mut users = users
        .into_iter()
        .chain(kept.map(|service| (service.id, &service.spec.task)));
    let granted = users.find(|(service, spec)| {
        spec.private_image() == Some(image) && private_images::is_granted(state, *service, image)
    });
    if let Some((_, spec)) = granted {
        let auth = spec.container.registry_auth.clone();
        return Some(ImageGrant::Granted { auth });
    }

    let auth = first?.container.registry_auth.clone();
    Some(ImageGrant::Registry { auth })
}

/// Returns the nodes from which `caller` should fetch `image`. `leader` relays for workers.
pub(super) fn sources(
    state: &State,
    caller: NodeId,
    image: &str,
    grant: &ImageGrant,
    leader: NodeId,
    rng: &mut impl Rng,
) -> Vec<ImageSource> {
    let digest = digest_of(image).unwrap_or_default();
    let mut nodes: Vec<&Node> = Vec::new();
    match grant {
        ImageGrant::Cluster => {
            let holders = holders(state, digest);
            nodes.extend(holders.iter().filter_map(|id| Some(&**state.node(id)?)));
            // The shuffle spreads the load. Nodes that are down are kept, so that an error names them.
            nodes.shuffle(rng);
            nodes.sort_by_key(|node| {
                let is_down = node.status.state == NodeState::Down;
                (is_down, !is_usable(node, digest), node.manager.is_none())
            });
        }
        ImageGrant::Registry { .. } => nodes.extend(puller(state, caller, digest)),
        ImageGrant::Granted { .. } => {
            // On another platform, the same reference may select another image.
            let platform = state.node(&caller).map(|node| &node.description.platform);
            let holders = state.nodes().filter(|node| {
                node.status.state != NodeState::Down
                    && Some(&node.description.platform) == platform
                    && private_images::holds(node, image)
            });
            nodes.extend(holders.map(|node| &**node));
            nodes.shuffle(rng);
            nodes.sort_by_key(|node| node.manager.is_none());

            let fallback = puller(state, caller, digest);
            nodes.extend(fallback.filter(|node| !private_images::holds(node, image)));
        }
    }
    let relay = state.node(&leader).and_then(|node| address(node));
    let others = nodes.into_iter().filter(|node| node.id != caller);
    let sources = others.filter_map(|node| {
        Some(ImageSource {
            node: node.id,
            hostname: node.description.hostname.clone(),
            via: address(node).or_else(|| relay.clone())?,
        })
    });
    sources.take(MAX_SOURCES).collect()
}

/// Returns the manager that pulls a registry's image for all nodes with the platform of `caller`.
fn puller<'a>(state: &'a State, caller: NodeId, digest: &str) -> Option<&'a Node> {
    let platform = &state.node(&caller)?.description.platform;
    let managers = state.nodes().filter(|node| {
        node.manager.is_some()
            && node.status.state == NodeState::Ready
            && !node.is_sick()
            && node.description.platform == *platform
    });
    let chosen = managers.min_by_key(|node| rank(node.id, digest))?;
    Some(&**chosen)
}

fn address(node: &Node) -> Option<ManagerPeer> {
    let addr = node.manager.as_ref()?.addr.clone();
    Some(ManagerPeer {
        node: node.id,
        addr,
    })
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng as _, rngs::StdRng};
    use shoal_raft_store::StoredObject;
    use shoal_types::{
        Desired, RaftId, Version,
        image::{CopyStatus, ImageUse},
        object::{ManagerStatus, Task},
    };

    use super::*;
    use crate::testing::{self, node_id};

    const DIGEST: &str = "sha256:1";
    const IMAGE: &str = "app:1@sha256:1";

    /// Returns managers 1 to 3 and workers 4 to 6, with one task on node 6.
    fn cluster(edit_node: impl Fn(u32, &mut Node), edit_task: impl FnOnce(&mut Task)) -> State {
        let nodes = (1..=6).map(|n| {
            let mut node = testing::node(n);
            node.manager = (n <= 3).then(|| ManagerStatus {
                raft: RaftId(n.into()),
                addr: format!("10.0.0.{n}:2377"),
            });
            edit_node(n, &mut node);
            StoredObject::Node((None, Some(node.into())))
        });
        let mut task = testing::task(1, 1);
        let mut spec = testing::task_spec();
        IMAGE.clone_into(&mut spec.container.image);
        (task.spec, task.node) = (spec.into(), Some(node_id(6)));
        edit_task(&mut task);
        State::restore(
            Version(1),
            nodes.chain([StoredObject::Task((None, Some(task.into())))]),
        )
    }

    /// Returns each source with the manager that serves it.
    fn routes(state: &State, caller: u32, grant: &ImageGrant) -> Vec<(NodeId, NodeId)> {
        let mut rng = StdRng::seed_from_u64(1);
        let sources = sources(state, node_id(caller), IMAGE, grant, node_id(1), &mut rng);
        sources
            .iter()
            .map(|source| (source.node, source.via.node))
            .collect()
    }

    #[test]
    fn a_node_may_read_only_the_images_of_its_active_tasks() {
        let state = cluster(|_, _| {}, |_| {});
        assert!(grant(&state, node_id(6), IMAGE) == Some(ImageGrant::Registry { auth: None }));
        assert!(grant(&state, node_id(5), IMAGE).is_none());
        assert!(grant(&state, node_id(6), "app:1@sha256:2").is_none());
        let stopped = cluster(|_, _| {}, |task| task.desired = Desired::Shutdown);
        assert!(grant(&stopped, node_id(6), IMAGE).is_none());
    }

    #[test]
    fn live_managers_come_first_and_the_leader_relays_for_workers() {
        let edit = |n: u32, node: &mut Node| {
            if [2, 3, 4, 6].contains(&n) {
                let images = &mut node.description.extensions.images;
                images.insert(DIGEST.to_owned(), CopyStatus::Present);
            }
            if n == 2 {
                node.status.state = NodeState::Down;
            }
        };
        let expected = [(3, 3), (4, 1), (2, 2)].map(|(node, via)| (node_id(node), node_id(via)));
        assert_eq!(
            routes(&cluster(edit, |_| {}), 6, &ImageGrant::Cluster),
            expected
        );
    }

    #[test]
    fn one_manager_pulls_for_all_nodes_of_its_platform() {
        let registry = ImageGrant::Registry { auth: None };
        let edit = |n: u32, node: &mut Node| {
            if n == 4 {
                "aarch64".clone_into(&mut node.description.platform.architecture);
            }
        };
        let state = cluster(edit, |_| {});
        let chosen = routes(&state, 6, &registry);
        assert_eq!(chosen.len(), 1);
        for n in 1..=5 {
            let pulls_itself = n == 4 || node_id(n) == chosen[0].0;
            let expected = if pulls_itself {
                Vec::new()
            } else {
                chosen.clone()
            };
            assert_eq!(routes(&state, n, &registry), expected);
        }
    }

    #[test]
    fn workers_of_the_same_platform_serve_an_image_to_the_service_it_was_granted_to() {
        let state = |granted_to: u32| {
            let edit = |n: u32, node: &mut Node| {
                if n >= 5 {
                    "aarch64".clone_into(&mut node.description.platform.architecture);
                }
                if n <= 5 {
                    node.description.extensions.private_images.insert(ImageUse {
                        service: testing::service_id(granted_to),
                        image: IMAGE.to_owned(),
                    });
                }
            };
            cluster(edit, |task| {
                task.spec.container.registry_auth = Some("expired".to_owned());
            })
        };

        for (granted_to, expected) in [(1, vec![(node_id(5), node_id(1))]), (2, Vec::new())] {
            let state = state(granted_to);
            let grant = grant(&state, node_id(6), IMAGE).unwrap();
            assert_eq!(routes(&state, 6, &grant), expected);
        }
    }
}
