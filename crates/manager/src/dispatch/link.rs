//! Remembers what one session has been sent, and finds the message that brings it up to date.

use std::{collections::BTreeSet, sync::Arc};

use shoal_raft_store::State;
use shoal_types::{
    Generation, NetworkId, NodeId, Timestamp,
    object::{Config, Secret, Task},
    spec::{PortConfig, PublishMode},
    wire::{AssignmentChanges, Assignments, ManagerMessage, NetworkAssignment},
};

use super::{
    affected::Affected,
    assignments::{SharedParts, assignments_apart},
    peers::Peers,
    stops::{Confirmed, Stops},
};

#[derive(Debug)]
pub(crate) struct Link {
    node: NodeId,
    /// The node was down when the session started, so no other node sends traffic to its tasks.
    was_down: bool,
    accepts_peer_changes: bool,
    /// The node's set. Its peers are kept apart.
    sent: Option<(Assignments, Peers)>,
    stops: Stops,
    is_outdated: bool,
}

/// A message whose list of peers is added only when the connection can take it.
#[derive(Debug)]
pub(crate) struct Update {
    message: ManagerMessage,
    peers: Option<Peers>,
}

impl Link {
    pub(crate) fn new(node: NodeId, was_down: bool, accepts_peer_changes: bool) -> Self {
        Self {
            node,
            was_down,
            accepts_peer_changes,
            sent: None,
            stops: Stops::default(),
            is_outdated: true,
        }
    }

    /// Records the effects of further commits, and returns whether [`Self::update`] is due.
    /// `networks` are those whose assignments have changed.
    pub(super) fn note(&mut self, affected: &Affected, networks: &BTreeSet<NetworkId>) -> bool {
        let mut own = self.sent.iter().flat_map(|(set, _)| &set.networks);
        self.is_outdated = self.is_outdated
            || affected.all_nodes
            || affected.nodes.contains(&self.node)
            || self.stops.end().is_some()
            || (!networks.is_empty() && own.any(|own| networks.contains(&own.id)));
        self.is_outdated
    }

    /// Returns when a delayed stop must be sent at the latest.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        self.stops.end()
    }

    /// Returns the message that brings the node to `state`, unless nothing has changed for it.
    pub(super) fn update(
        &mut self,
        shared: &mut SharedParts,
        state: &State,
        now: Timestamp,
        confirmed: impl FnOnce() -> Confirmed,
    ) -> Option<Update> {
        self.is_outdated = false;
        let (mut next, peers) = assignments_apart(shared, state, self.node);
        let sent = self.sent.take();
        if sent.is_some() || !self.was_down {
            let last = sent.as_ref().map(|(set, _)| set);
            self.stops.hold_back(last, &mut next, now, confirmed);
        }

        let update = match sent.filter(|(last, _)| is_same_epoch(last, &next)) {
            None => Some(Update {
                message: ManagerMessage::Assignments(next.clone()),
                peers: Some(peers.clone()),
            }),
            Some((last, known)) if known.is_same(&peers) && same_content(&last, &next) => {
                // The newer set is kept, because the older one keeps earlier versions of tasks alive.
                next.generation = last.generation;
                None
            }
            Some((last, known)) => {
                let mut changes = AssignmentChanges::between(&last, &next, same_for_node);
                let mut whole = (!known.is_same(&peers)).then(|| peers.clone());
                let has_difference =
                    self.accepts_peer_changes && known.with_keys == peers.with_keys;
                if whole.take_if(|_| has_difference).is_some() {
                    changes.change_peers(
                        &last,
                        peers.share_of(shared.peer_changes(&known.all, &peers.all)),
                    );
                }
                Some(Update {
                    message: ManagerMessage::Changes(Box::new(changes)),
                    peers: whole,
                })
            }
        };
        self.sent = Some((next, peers));
        update
    }
}

impl Update {
    pub(super) fn into_message(mut self) -> ManagerMessage {
        match (&mut self.message, self.peers) {
            (ManagerMessage::Assignments(set), Some(peers)) => set.peers = peers.to_vec(),
            (ManagerMessage::Changes(changes), Some(peers)) => changes.peers = Some(peers.to_vec()),
            _unchanged => {}
        }
        self.message
    }
}

/// A node ignores the sets of a restored manager until the epoch is raised, so it lacks the last one.
fn is_same_epoch(last: &Assignments, next: &Assignments) -> bool {
    last.generation.epoch() == next.generation.epoch()
}

/// Returns the message that brings a node from `last`, the previous set of this session, to `next`.
pub fn assignment_message(
    last: Option<&Assignments>,
    next: &Assignments,
) -> Option<ManagerMessage> {
    match last.filter(|last| is_same_epoch(last, next)) {
        None => Some(ManagerMessage::Assignments(next.clone())),
        Some(last) if same_content(last, next) => None,
        Some(last) => {
            let changes = AssignmentChanges::between(last, next, same_for_node);
            Some(ManagerMessage::Changes(Box::new(changes)))
        }
    }
}

/// Returns whether the sets are equal in everything that the node acts on. This ignores the generation and the tasks'
/// statuses.
fn same_content(a: &Assignments, b: &Assignments) -> bool {
    let Assignments {
        generation: Generation(_),
        tasks,
        networks,
        secrets,
        configs,
        role,
        managers,
        peers,
        data_path_port,
        containers,
        extensions,
    } = a;
    all_alike(tasks, &b.tasks, same_for_node)
        && all_alike(secrets, &b.secrets, Secret::eq)
        && all_alike(configs, &b.configs, Config::eq)
        && all_alike(networks, &b.networks, NetworkAssignment::eq)
        && *role == b.role
        && *managers == b.managers
        && *peers == b.peers
        && *data_path_port == b.data_path_port
        && *containers == b.containers
        && *extensions == b.extensions
}

/// Compares pointers first, because unchanged objects are shared.
fn all_alike<T>(a: &[Arc<T>], b: &[Arc<T>], alike: fn(&T, &T) -> bool) -> bool {
    let alike = |(a, b): (&Arc<T>, &Arc<T>)| Arc::ptr_eq(a, b) || alike(a, b);
    a.len() == b.len() && a.iter().zip(b).all(alike)
}

/// Returns whether two versions of a task are the same to its node. The spec never changes, and host ports are released
/// when the task ends.
fn same_for_node(a: &Task, b: &Task) -> bool {
    let has_ended = |task: &Task| task.status.state.is_terminal();
    let on_host = |port: &PortConfig| port.mode == PublishMode::Host;
    a.id == b.id
        && a.desired == b.desired
        && a.is_single_writer() == b.is_single_writer()
        && a.attachments == b.attachments
        && a.extensions == b.extensions
        && (has_ended(a) == has_ended(b) || !a.endpoint.ports.iter().any(on_host))
}

#[cfg(test)]
mod tests {
    use shoal_types::{Desired, TaskState};

    use super::*;
    use crate::testing;

    #[test]
    fn a_set_is_new_when_orders_change_but_not_for_what_the_node_reported() {
        let set = |edit: fn(&mut Task)| {
            let mut task = testing::task(1, 1);
            edit(&mut task);
            Assignments {
                tasks: vec![Arc::new(task)],
                ..Assignments::default()
            }
        };
        let same = |edit| same_content(&set(|_| {}), &set(edit));
        assert!(same(|task| task.status.state = TaskState::Running));
        assert!(same(|task| task.status.state = TaskState::Failed));
        assert!(!same(|task| task.desired = Desired::Shutdown));
        assert!(!same(|task| task.id = testing::task_id(2)));
        let port = |mode| PortConfig {
            name: String::new(),
            protocol: shoal_types::spec::Protocol::Tcp,
            target: 80,
            published: 80,
            mode,
        };
        let with_port = |state| {
            let mut task = testing::task(1, 1);
            task.endpoint.ports = vec![port(PublishMode::Host)];
            task.status.state = state;
            task
        };
        let (running, failed) = (with_port(TaskState::Running), with_port(TaskState::Failed));
        assert!(!same_for_node(&running, &failed), "its port is free now");
    }

    #[test]
    fn a_new_epoch_sends_the_complete_set_again() {
        let set = |epoch, version| Assignments {
            generation: Generation::of(epoch, shoal_types::Version(version)),
            ..Assignments::default()
        };

        assert_eq!(assignment_message(Some(&set(0, 5)), &set(0, 6)), None);
        assert_eq!(
            assignment_message(Some(&set(0, 5)), &set(1, 6)),
            Some(ManagerMessage::Assignments(set(1, 6)))
        );
    }
}
