//! Lists all moves that would balance the cluster.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskId, Timestamp,
    object::{Node, Task},
    spec::{ServiceSpec, stack_of},
};

use super::tasks;
use crate::{
    orchestrate::relief,
    projects::deployments,
    schedule::NodeIndex,
    usage::ClusterUsage,
    volumes::groups::{GroupPlanner, ServiceGroup},
};

#[derive(Debug, Default)]
pub struct Plan {
    /// Each node's load before and after the moves.
    pub nodes: BTreeMap<NodeId, [Load; 2]>,
    pub moves: Vec<Move>,
    /// The reasons why some moves must wait.
    pub delays: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Load {
    pub stateless_tasks: u64,
    pub volumes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub services: Vec<String>,
    pub from: NodeId,
    pub to: NodeId,
    pub method: Method,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Method {
    /// The leader moves this task by itself.
    Automatic(TaskId),
    /// The task stops before its successor starts, so its clients may notice.
    Restart(TaskId),
    /// These volumes move together, with all of their services.
    Volumes(Vec<String>),
}

pub fn plan(state: &State, usage: &ClusterUsage, now: Timestamp) -> Plan {
    let (mut plan, mut index) = (Plan::default(), tasks::index(state));
    index.set_disks(usage);
    for task in state.tasks().filter(|task| task.desired.wants_run()) {
        // A move in progress counts as complete.
        if let Some(original) = relief::original(state, task) {
            index.remove_task(original.id);
        }
    }
    for node in state.nodes() {
        plan.nodes.entry(node.id).or_default()[0].stateless_tasks = index.share(node.id).count;
    }

    plan.delays
        .extend(tasks::pause(state, now).map(str::to_owned));
    for node in state
        .nodes()
        .filter(|node| tasks::is_barred(&index, node.id, now))
    {
        plan.delays.push(format!(
            "a task has recently failed after its move to {}",
            node.description.hostname
        ));
    }

    if tasks::is_uneven(&index) {
        plan.add_tasks(state, &mut index, now);
    }
    plan.add_volumes(state, &index, usage, now);

    for (node, [_, after]) in &mut plan.nodes {
        after.stateless_tasks = index.share(*node).count;
    }
    plan
}

impl Plan {
    fn add_tasks(&mut self, state: &State, index: &mut NodeIndex, now: Timestamp) {
        let mobile = state
            .services()
            .filter_map(|own| Some((own, tasks::mobility(state, own)?)));
        let mut services: Vec<_> = mobile.collect();
        services.sort_by_key(|(_, mobility)| !mobility.is_automatic);

        for (service, mobility) in services {
            for task in tasks::candidates(state, service, now) {
                let target = tasks::target(state, index, (service, task), now, |_| true);
                let Some((from, to)) = task.node.zip(target) else {
                    continue;
                };

                index.set_task(&Task {
                    node: Some(to),
                    ..Task::clone(task)
                });
                let method = if mobility.is_automatic {
                    Method::Automatic
                } else {
                    Method::Restart
                };
                self.moves.push(Move {
                    services: vec![service.spec.name.clone()],
                    from,
                    to,
                    method: method(task.id),
                });
            }
        }
    }

    fn add_volumes(
        &mut self,
        state: &State,
        index: &NodeIndex,
        usage: &ClusterUsage,
        now: Timestamp,
    ) {
        let mut planner = GroupPlanner::new(state, index, now);
        for (node, [before, _]) in &mut self.nodes {
            before.volumes = planner.volumes_on(*node);
        }

        let mut groups = ServiceGroup::all(state);
        groups.retain(|group| {
            group.services().all(|service| {
                let labels = &service.spec.labels;
                state.fork_in(labels).is_none()
                    && !stack_of(labels)
                        .is_some_and(|stack| deployments::is_running(state, stack, now))
                    && labels
                        .get(ServiceSpec::REBALANCE_LABEL)
                        .is_none_or(|value| value != "false")
            })
        });
        // Small volumes move sooner. Rounding keeps the plan the same while they grow.
        groups.sort_by_cached_key(|group| {
            let sizes = group.volumes.keys().filter_map(|name| usage.volume(name));
            sizes.map(|size| size.used_bytes >> 28).sum::<u64>()
        });

        for group in &groups {
            let is_reliable = |node: &Node| {
                !tasks::is_barred(index, node.id, now)
                    && !group
                        .services()
                        .any(|own| tasks::has_failed_on(state, own, node))
            };
            if let Some((from, to)) = planner.rehome(group, is_reliable) {
                let services = group.services().map(|own| own.spec.name.clone()).collect();
                let method = Method::Volumes(group.cargo(state, from).names());
                self.moves.push(Move {
                    services,
                    from,
                    to,
                    method,
                });
            }
        }
        for (node, [_, after]) in &mut self.nodes {
            after.volumes = planner.volumes_on(*node);
        }
    }
}
