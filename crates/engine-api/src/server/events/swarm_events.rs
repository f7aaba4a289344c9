//! Derives swarm events from commits and leader changes (moby `daemon/cluster/noderunner.go`).

use shoal_manager::{Commit, ObjectChange};
use shoal_types::{
    NodeId, Timestamp, Version,
    object::{AnyNamed, Certificate, Node, Service, Task, TaskSlot},
    spec::{STACK_LABEL, stack_of},
};

use super::container_events::new_event;
use crate::wire::{Event, Map, Time};

pub(in crate::server) const SERVICE_NAME: &str = "com.docker.swarm.service.name";
pub(in crate::server) const SERVICE_ID: &str = "com.docker.swarm.service.id";
pub(in crate::server) const NODE_ID: &str = "com.docker.swarm.node.id";

/// Returns the events of one commit. As in Docker, tasks and the cluster object have none.
pub(in crate::server) fn of_commit(commit: &Commit) -> Vec<Event> {
    let objects = commit.changes.iter().enumerate();
    of_objects(commit.version, commit.at, objects, false)
}

/// Returns the events of a commit's changes, which come with their positions in the commit.
pub(in crate::server) fn of_objects<'a>(
    version: Version,
    at: Timestamp,
    objects: impl Iterator<Item = (usize, &'a ObjectChange)>,
    with_tasks: bool,
) -> Vec<Event> {
    let events = objects.filter_map(|(position, object)| {
        let mut event = match object {
            ObjectChange::Task { before, after } if with_tasks => {
                of_task(before.as_deref(), after.as_deref(), at)?
            }
            _ => of_object(object, at)?,
        };
        event.cursor = format!("{}.{position}", version.0);
        Some(event)
    });
    events.collect()
}

/// Returns the event for a task that was created or removed, or whose state changed. The action is then the new state.
fn of_task(before: Option<&Task>, after: Option<&Task>, at: Timestamp) -> Option<Event> {
    let (task, action) = match (before, after) {
        (None, Some(task)) => (task, "create"),
        (Some(task), None) => (task, "remove"),
        (Some(old), Some(new)) if old.status.state != new.status.state => {
            (new, new.status.state.as_str())
        }
        _ => return None,
    };
    let (service, status) = (&task.service_name, &task.status);
    let name = match &task.slot {
        TaskSlot::Slot(slot) => format!("{service}.{slot}"),
        TaskSlot::Node(node) => format!("{service}.{node}"),
    };
    let ended = status
        .container
        .as_ref()
        .filter(|_| status.state.is_terminal());
    let exit_code = ended.map(|container| container.exit_code.to_string());
    let node = task.meant_node().map(|node| node.to_string());
    let stack = stack_of(&task.service_labels).map(str::to_owned);
    let attributes = [
        ("name", name),
        ("image", task.spec.container.image.clone()),
        ("error", status.err.clone()),
        ("exitCode", exit_code.unwrap_or_default()),
        (SERVICE_NAME, service.clone()),
        (SERVICE_ID, task.service.to_string()),
        (NODE_ID, node.unwrap_or_default()),
        (STACK_LABEL, stack.unwrap_or_default()),
    ];
    let set = attributes
        .into_iter()
        .filter(|(_, value)| !value.is_empty());
    let attributes = set.map(|(key, value)| (key.to_owned(), value)).collect();
    let id = task.id.to_string();
    Some(new_event("task", action, id, attributes, "swarm", at))
}

fn of_object(object: &ObjectChange, at: Timestamp) -> Option<Event> {
    let swarm = |kind: &str, action: &str, id: String, attributes: Map| {
        Some(new_event(kind, action, id, attributes, "swarm", at))
    };
    let named = |name: &str| Map::from([("name".to_owned(), name.to_owned())]);
    match object {
        ObjectChange::Node { before, after } => {
            let node = after.as_ref().or(before.as_ref())?;
            let action = action(before.is_some(), after.is_some());
            let changed = node_changes(before.as_deref(), after.as_deref());
            // Heartbeats and node descriptions produce no events.
            if action == "update"
                && changed.is_empty()
                && same_node_spec(before.as_deref(), after.as_deref())
            {
                return None;
            }
            let mut attributes = named(name_of(node));
            attributes.extend(changed);
            swarm("node", action, node.id.to_string(), attributes)
        }
        ObjectChange::Service { before, after } => {
            let service = after.as_ref().or(before.as_ref())?;
            let mut attributes = named(&service.spec.name);
            attributes.extend(service_changes(before.as_deref(), after.as_deref()));
            let action = action(before.is_some(), after.is_some());
            swarm("service", action, service.id.to_string(), attributes)
        }
        ObjectChange::Network { before, after } => {
            let network = after.as_ref().or(before.as_ref())?;
            let action = action(before.is_some(), after.is_some());
            let attributes = named(&network.spec.name);
            swarm("network", action, network.id.to_string(), attributes)
        }
        ObjectChange::Named { before, after } => {
            let object = after.as_ref().or(before.as_ref())?;
            // Volume events describe the volumes of one node. A claim creates and removes none.
            if object.kind() == shoal_types::object::Kind::Volume {
                return None;
            }
            // A lease is renewed every few seconds.
            if matches!(object, AnyNamed::Lease(_)) {
                return None;
            }
            // The events of a project's objects show its removal, restore or update.
            if let AnyNamed::Project(project) = object {
                let [old, new] = [before, after].map(|own| match own {
                    Some(AnyNamed::Project(own)) => own.body.maintenance.as_deref(),
                    _ => None,
                });
                let action = (old != new).then(|| action(old.is_some(), new.is_some()))?;
                return swarm(
                    "maintenance",
                    action,
                    project.id.to_string(),
                    named(&project.name),
                );
            }
            if matches!(object, AnyNamed::LocalPoint(_)) || shoal_manager::is_earlier_record(object)
            {
                return None;
            }
            // The homes of groups are internal to the scheduler.
            if matches!(object, AnyNamed::Homes(_)) {
                return None;
            }
            // Backups are reported as problems when they fail.
            if matches!(
                object,
                AnyNamed::BackupConfig(_) | AnyNamed::BackupRecord(_)
            ) {
                return None;
            }
            // A deployment is updated only with the stack's history.
            if matches!((before, after), (Some(_), Some(AnyNamed::Deployment(_)))) {
                return None;
            }
            // An alert is updated only with the progress of its deliveries.
            if matches!((before, after), (Some(_), Some(AnyNamed::Alert(_)))) {
                return None;
            }
            let (kind, id) = (object.kind().as_str(), object.id().to_string());
            if let Some(AnyNamed::Certificate(new)) = after {
                let old = match before {
                    Some(AnyNamed::Certificate(old)) => Some(&**old),
                    _ => None,
                };
                let (action, key, value) = certificate_change(old, new)?;
                let mut attributes = named(&new.name);
                attributes.insert(key.to_owned(), value);
                return swarm(kind, action, id, attributes);
            }
            let action = action(before.is_some(), after.is_some());
            swarm(kind, action, id, named(object.name()))
        }
        ObjectChange::Cluster { .. } | ObjectChange::Task { .. } => None,
    }
}

/// Returns the action and the attribute for a new certificate or a new error. The steps of an order produce no events.
fn certificate_change(
    old: Option<&Certificate>,
    new: &Certificate,
) -> Option<(&'static str, &'static str, String)> {
    let (old, new) = (old.map(|old| &old.body), &new.body);
    let old_chain = old
        .and_then(|old| old.issued.as_ref())
        .map(|issued| &issued.certified.chain);
    if let Some(issued) = &new.issued
        && old_chain != Some(&issued.certified.chain)
    {
        return Some(("issue", "expires", Time::from(issued.not_after).to_string()));
    }
    let error = new.error()?;
    let is_repeated = old.is_some_and(|old| old.error() == Some(error));
    (!is_repeated).then(|| ("fail", "error", error.to_owned()))
}

/// Returns the name that users know a node by.
fn name_of(node: &Node) -> &str {
    if node.spec.name.is_empty() {
        &node.description.hostname
    } else {
        &node.spec.name
    }
}

/// Returns one event for the old leader and one for the new leader. A node that has left the swarm gets no event.
pub(in crate::server) fn leader_changed(
    state: &shoal_manager::State,
    before: &NodeId,
    after: &NodeId,
    at: Timestamp,
) -> Vec<Event> {
    let event = |id: &NodeId, leads: bool| {
        let node = state.node(id)?;
        let mut attributes = Map::from([("name".to_owned(), name_of(node).to_owned())]);
        let (old, new) = ((!leads).to_string(), leads.to_string());
        pair(&mut attributes, "leader", &old, &new);
        let id = id.to_string();
        Some(new_event("node", "update", id, attributes, "swarm", at))
    };
    [event(before, false), event(after, true)]
        .into_iter()
        .flatten()
        .collect()
}

fn action(before: bool, after: bool) -> &'static str {
    match (before, after) {
        (false, _) => "create",
        (true, true) => "update",
        (true, false) => "remove",
    }
}

fn same_node_spec(before: Option<&Node>, after: Option<&Node>) -> bool {
    before.map(|n| &n.spec) == after.map(|n| &n.spec)
}

/// Adds `x.new` and `x.old` for a value that changed.
fn pair(out: &mut Map, name: &str, old: &str, new: &str) {
    if old != new {
        out.insert(format!("{name}.new"), new.to_owned());
        out.insert(format!("{name}.old"), old.to_owned());
    }
}

fn node_changes(before: Option<&Node>, after: Option<&Node>) -> Map {
    let mut out = Map::new();
    if let (Some(old), Some(new)) = (before, after) {
        let watched = |node: &Node| {
            [
                ("availability", node.spec.availability.as_str()),
                ("role", node.spec.role.as_str()),
                ("state", node.status.state.as_str()),
            ]
        };
        for ((name, old), (_, new)) in watched(old).into_iter().zip(watched(new)) {
            pair(&mut out, name, old, new);
        }
    }
    out
}

fn service_changes(before: Option<&Service>, after: Option<&Service>) -> Map {
    let mut out = Map::new();
    if let (Some(old), Some(new)) = (before, after) {
        let image = |s: &Service| s.spec.task.container.image.clone();
        pair(&mut out, "image", &image(old), &image(new));
        let replicas = |s: &Service| s.replicas().map(|n| n.to_string()).unwrap_or_default();
        pair(&mut out, "replicas", &replicas(old), &replicas(new));
        let asleep = |s: &Service| s.extensions.asleep.to_string();
        pair(&mut out, "asleep", &asleep(old), &asleep(new));
        let update = |s: &Service| s.update.as_ref().map_or("", |u| u.state.as_str());
        if !update(new).is_empty() {
            pair(&mut out, "updatestate", update(old), update(new));
        }
    }
    out
}
