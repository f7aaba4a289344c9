//! Decides whether a node may be rebooted, and when the swarm has recovered. This module is pure.

use std::collections::BTreeSet;

use shoal_api_types::wire::{Node, Problem, Service, SwarmVolume, Task, TaskState};

use crate::node::health::{is_healthy, restart_order};

/// The label of a node that is being rebooted. Its value is the ID of the boot that ends.
pub(super) const LABEL: &str = shoal_types::spec::NodeSpec::REBOOTING_LABEL;

#[derive(Debug, Clone, Default)]
pub(super) struct View {
    pub(super) nodes: Vec<Node>,
    pub(super) services: Vec<Service>,
    pub(super) tasks: Vec<Task>,
    pub(super) volumes: Vec<SwarmVolume>,
    pub(super) problems: Vec<Problem>,
}

impl View {
    fn node(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    fn managers(&self) -> impl Iterator<Item = &Node> {
        let nodes = self.nodes.iter();
        nodes.filter(|node| node.manager_status.is_some())
    }

    fn running_tasks(&self) -> impl Iterator<Item = &Task> {
        let tasks = self.tasks.iter();
        tasks.filter(|task| task.status.state == TaskState::Running)
    }

    fn has_quorum_without(&self, id: &str) -> bool {
        let remaining = self
            .managers()
            .filter(|node| node.id != id && is_healthy(node));
        remaining.count() * 2 > self.managers().count()
    }
}

pub(super) fn order(node: &Node) -> (Option<bool>, String) {
    (restart_order(node), node.description.hostname.clone())
}

/// Fails if the swarm cannot spare the node.
pub(super) fn check(view: &View, id: &str, force: bool) -> Result<(), String> {
    let node = view.node(id).ok_or("the node has left the swarm")?;
    if force || view.nodes.len() == 1 || view.has_quorum_without(id) {
        return Ok(());
    }

    let mut others = view.managers().filter(|other| other.id != id);
    let fix = match others.find(|other| !is_healthy(other)) {
        Some(other) => format!("Repair the manager {} first", other.description.hostname),
        None => "Promote nodes until there are three managers".to_owned(),
    };
    Err(format!(
        "without {}, the swarm would lose its quorum, and could not replace tasks. {fix}, or pass --force",
        node.description.hostname
    ))
}

/// Fails if another node's reboot has not finished.
pub(super) fn check_alone(view: &View, id: &str) -> Result<(), String> {
    let mut others = view.nodes.iter().filter(|node| node.id != id);
    match others.find(|node| node.spec.labels.contains_key(LABEL)) {
        Some(other) => Err(format!(
            "the reboot of {0} has not finished. If no other command is waiting for it, run: \
             shoal node update --label-rm {LABEL} {0}",
            other.description.hostname
        )),
        None => Ok(()),
    }
}

/// Describes what users will notice while the node is down.
pub(super) fn effects(view: &View, id: &str) -> Vec<String> {
    if view.nodes.len() == 1 {
        return vec!["all services are down until the node is back".to_owned()];
    }
    let mut effects = Vec::new();
    if !view.has_quorum_without(id) {
        effects.push("the swarm has no quorum, so no task is replaced".to_owned());
    }

    let mut described = BTreeSet::new();
    for volume in &view.volumes {
        if volume.home.as_ref().is_none_or(|home| home.id != id) {
            continue;
        }
        for service in &volume.services {
            let name = &volume.name;
            effects.push(if volume.failover_armed {
                format!("{service} is down until its volume {name} fails over or the node is back")
            } else {
                format!("{service} waits for the node, which has its volume {name}")
            });
            described.insert(service);
        }
    }

    for service in &view.services {
        let tasks = view
            .running_tasks()
            .filter(|task| task.service_id == service.id);
        let nodes: BTreeSet<&str> = tasks.map(|task| task.node_id.as_str()).collect();
        let name = &service.spec.name;
        if nodes == BTreeSet::from([id]) && !described.contains(name) {
            effects.push(format!(
                "{name} is interrupted, because it runs on no other node"
            ));
        }
    }
    effects
}

/// Fails while the swarm is worse off than `before`. `containers` run on the rebooted node `id`.
pub(super) fn check_recovered(
    before: &View,
    now: &View,
    id: &str,
    containers: &[&str],
) -> Result<(), String> {
    for node in &now.nodes {
        let is_expected = node.id == id || before.node(&node.id).is_some_and(is_healthy);
        if is_expected && !is_healthy(node) {
            return Err(format!("{} is not ready", node.description.hostname));
        }
    }

    // A manager that has just started still lists the tasks of the previous boot as running.
    let tasks = now.running_tasks().filter(|task| task.node_id == id);
    let mut statuses = tasks.filter_map(|task| task.status.container_status.as_ref());
    if statuses.any(|status| !containers.contains(&status.container_id.as_str())) {
        return Err("the node has not reported its tasks".to_owned());
    }

    for service in &now.services {
        let earlier = before.services.iter().find(|own| own.id == service.id);
        if earlier.is_some_and(|earlier| missing_tasks(service) > missing_tasks(earlier)) {
            let name = &service.spec.name;
            return Err(format!("{name} lacks tasks. See: shoal service ps {name}"));
        }
    }

    for volume in &now.volumes {
        let earlier = before.volumes.iter().find(|own| own.name == volume.name);
        if earlier.is_some_and(|earlier| protection(volume) < protection(earlier)) {
            return Err(format!(
                "the replicas of {} have not caught up",
                volume.name
            ));
        }
    }

    let is_new = |problem: &&Problem| {
        let is_same = |own: &Problem| own.kind == problem.kind && own.object == problem.object;
        problem.is_critical() && !before.problems.iter().any(is_same)
    };
    match now.problems.iter().find(is_new) {
        Some(problem) => Err(format!("{}: {}", problem.object, problem.message)),
        None => Ok(()),
    }
}

fn missing_tasks(service: &Service) -> u64 {
    match &service.service_status {
        Some(status) if !service.spec.mode.is_job() && !service.asleep => {
            status.desired_tasks.saturating_sub(status.running_tasks)
        }
        _ => 0,
    }
}

/// Returns the number of current replicas, and whether one would take over automatically.
fn protection(volume: &SwarmVolume) -> (usize, bool) {
    let current = volume.replicas.iter().filter(|own| own.state == "eligible");
    (current.count(), volume.failover_armed)
}
