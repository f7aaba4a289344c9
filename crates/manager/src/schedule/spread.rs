//! Measures how evenly the replicas of a service are spread.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::object::{Node, Service, Task};

use super::{NodeIndex, Request, placer::spread_value, takes_new_tasks};

/// A node's values for the service's preferences, followed by its ID.
type Path = Vec<String>;

/// The tasks of one service in each branch of its preferences. A node is the last branch.
pub(crate) struct Spread<'a> {
    index: &'a NodeIndex,
    request: Request,
    tasks: BTreeMap<Path, u64>,
}

impl<'a> Spread<'a> {
    /// `replica` is any task of the service that has its addresses.
    pub(crate) fn new(index: &'a NodeIndex, service: &Service, replica: &Task) -> Self {
        // A change of the placement does not replace the tasks that still meet it.
        let request = Request::of(&Task {
            spec: service.spec.task.clone(),
            ..replica.clone()
        });
        let mut spread = Self {
            index,
            request,
            tasks: BTreeMap::new(),
        };

        for info in index.nodes_of(service.id).filter_map(|id| index.get(id)) {
            let path = spread.path(&info.node);
            for depth in 1..=path.len() {
                *spread.tasks.entry(path[..depth].to_vec()).or_default() +=
                    index.count_of(service.id, info.node.id);
            }
        }
        spread
    }

    /// Returns the healthy nodes that can take another replica, the best first.
    pub(crate) fn targets(&self) -> Vec<&'a Node> {
        let index = self.index;
        let fitting = index.nodes().filter(|info| {
            is_healthy(&info.node) && self.request.rejected_by(index, info).is_none()
        });
        let mut targets: Vec<&Node> = fitting.map(|info| &*info.node).collect();
        targets.sort_by_cached_key(|node| {
            (
                self.load(&self.path(node)),
                index.rank(self.request.service, node.id, 0),
            )
        });
        targets
    }

    /// Returns the healthy node with the most replicas in each branch, the most crowded first.
    pub(crate) fn sources(&self) -> Vec<&'a Node> {
        let index = self.index;
        let used = index
            .nodes_of(self.request.service)
            .filter_map(|id| index.get(id));
        let mut sources: Vec<&Node> = used
            .map(|info| &*info.node)
            .filter(|node| is_healthy(node))
            .collect();
        sources
            .sort_by_cached_key(|node| std::cmp::Reverse((self.load(&self.path(node)), node.id)));

        let mut branches = BTreeSet::new();
        sources
            .retain(|node| branches.insert(self.path(node)[..self.request.spread.len()].to_vec()));
        sources
    }

    /// Returns whether moving a replica evens out the first level at which the nodes' branches
    /// differ. Such a move leaves the levels above it unchanged, so any series of them ends.
    pub(crate) fn improves(&self, from: &Node, to: &Node) -> bool {
        let (from, to) = (self.path(from), self.path(to));
        let level = from.iter().zip(&to).position(|(a, b)| a != b);
        level.is_some_and(|level| self.load(&from)[level] >= self.load(&to)[level] + 2)
    }

    /// Returns whether the replicas are spread at least as evenly after such a move.
    pub(crate) fn permits(&self, from: &Node, to: &Node) -> bool {
        let (from, to) = (self.path(from), self.path(to));
        let level = from.iter().zip(&to).position(|(a, b)| a != b);
        let mut loads = self
            .load(&from)
            .into_iter()
            .zip(self.load(&to))
            .skip(level.unwrap_or(0));
        loads.all(|(from, to)| from > to)
    }

    fn path(&self, node: &Node) -> Path {
        let values = self
            .request
            .spread
            .iter()
            .map(|label| spread_value(node, label));
        values.chain([node.id.to_string()]).collect()
    }

    /// Returns the number of tasks in each branch along `path`.
    fn load(&self, path: &[String]) -> Vec<u64> {
        let counts =
            (1..=path.len()).map(|depth| self.tasks.get(&path[..depth]).copied().unwrap_or(0));
        counts.collect()
    }
}

pub fn is_healthy(node: &Node) -> bool {
    takes_new_tasks(node) && !node.is_sick()
}
