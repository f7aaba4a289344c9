//! Lets the scheduler place the tasks of new services on a copy of its index.

use std::{collections::BTreeMap, sync::Arc};

use rand::{RngExt, rng};
use shoal_types::{
    NodeId, Slot, TaskId,
    object::{Node, Service, Task},
};

use super::DryRun;
use crate::{
    schedule::{NodeIndex, Placer, Request, takes_new_tasks},
    volumes::mounts::next_task,
};

/// Further replicas of a service are assumed to fit.
const MAX_TASKS: u64 = 1000;

/// The nodes that may get tasks of a service, or the reason why a task would wait.
type Placement = Result<Vec<NodeId>, String>;

impl DryRun {
    /// Places all tasks of the named services, which must have none yet. `labels` replaces the
    /// labels of the nodes with these IDs. Services without replicas are left out.
    pub fn placements(
        &self,
        names: &[String],
        labels: &BTreeMap<String, BTreeMap<String, String>>,
    ) -> BTreeMap<String, Placement> {
        let (state, groups) = (&self.state, self.groups(names));
        let mut index = NodeIndex::new(state);
        for node in state.nodes() {
            if let Some(labels) = labels.get(node.id.as_str()) {
                let mut node = Node::clone(node);
                node.spec.labels.clone_from(labels);
                index.set_node(&Arc::new(node));
            }
        }

        let services = names.iter().filter_map(|name| state.service_named(name));
        let mut all = BTreeMap::new();
        for service in services.filter(|service| service.replicas() != Some(0)) {
            let name = &service.spec.name;
            let group = groups.iter().find(|group| group.services.contains(name));
            let placement = match group.and_then(|group| group.problem.clone()) {
                Some(problem) => Err(problem),
                None => self.place(&mut index, service, group.and_then(|group| group.node)),
            };
            all.insert(name.clone(), placement);
        }
        all
    }

    fn place(&self, index: &mut NodeIndex, service: &Service, home: Option<NodeId>) -> Placement {
        let task = || Task {
            id: TaskId::from_random(rng().random()),
            ..next_task(service, Slot(1))
        };
        let request = Request::of(&task());
        let nodes = index.nodes().map(|info| &info.node).filter(|node| {
            takes_new_tasks(node) && request.suits(node) && home.is_none_or(|home| home == node.id)
        });
        let nodes: Vec<NodeId> = nodes.map(|node| node.id).collect();

        // A global service without a suitable node gets one task, which yields the reason.
        let sites: Vec<Option<NodeId>> = match service.replicas() {
            None if !nodes.is_empty() => nodes.iter().copied().map(Some).collect(),
            replicas => (0..replicas.unwrap_or(1).min(MAX_TASKS))
                .map(|_| home)
                .collect(),
        };
        let mut placer = Placer::new(index, request, self.state.clock());
        for site in sites {
            match site {
                Some(node) => Placer::place_on(index, &mut task(), node)?,
                None => placer.place(index, &mut task())?,
            }
        }
        Ok(nodes)
    }
}
