//! Finds the data that has no home, because it cannot move: host paths, and volumes with a size
//! quota or a block device. In a project, [`groups`](super::groups) keeps the tasks beside it.

use std::path::Path;

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::{Node, Service, kind},
    spec::VolumePolicy,
};

use super::{mounts, nodes::copy_on, sets::host_paths};

/// Returns such a volume of a single replica outside a project, if only one node has its files.
pub(crate) fn volume<'a>(state: &'a State, service: &'a Service) -> Option<(&'a str, NodeId)> {
    let spec = &service.spec;
    if spec.extensions.compose
        || !mounts::is_single(spec.mode)
        || state.volume_policy(spec) == VolumePolicy::Any
    {
        return None;
    }

    let mut written = host_paths::of(&spec.task).filter(|own| own.is_written);
    written.find_map(|own| {
        let name = own.path.to_str().filter(|_| own.path.is_relative())?;
        let mut holders = state.volume_copies(name).filter(|(_, copy)| !copy.is_empty);
        let (node, _) = holders.next()?;
        holders.next().is_none().then_some((name, node.id))
    })
}

/// Returns the volumes and host paths of this kind whose only copy is on `node`.
pub(crate) fn stranded<'a>(state: &'a State, node: &'a Node) -> Vec<&'a str> {
    let mut found = Vec::new();
    for service in state.services() {
        let pinned = volume(state, service).filter(|(_, holder)| *holder == node.id);
        found.extend(pinned.map(|(name, _)| name));

        let written = host_paths::of(&service.spec.task).filter(|own| own.is_written);
        let paths = written.map(|own| own.path);
        let paths = paths.filter(|path| is_only_home(state, service, node, path));
        found.extend(paths.filter_map(Path::to_str));
    }
    found.sort_unstable();
    found.dedup();
    found
}

fn is_only_home(state: &State, service: &Service, node: &Node, path: &Path) -> bool {
    let spec = &service.spec;
    let stack = shoal_types::spec::stack_of(&spec.labels).filter(|_| spec.extensions.compose);
    let homes = stack.and_then(|stack| state.get_by_name::<kind::Homes>(stack));
    let nodes = homes.and_then(|homes| homes.body.paths.get(path));
    let copy = path.to_str().and_then(|name| copy_on(node, name));

    state.volume_policy(spec) != VolumePolicy::Any
        && copy.is_none_or(|copy| !copy.is_empty)
        && nodes.is_some_and(|nodes| nodes.iter().eq([&node.id]))
}
