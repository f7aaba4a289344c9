//! The order of a retirement's steps, and the steps for the managers.

use std::{collections::BTreeSet, time::Duration};

use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, NodeId, TaskId, Timestamp,
    nat::LayoutError,
    object::{Node, NodeState},
    spec::{Availability, NodeSpec, Role},
};

use super::{
    leftovers::Inventory,
    record,
    successor::{self, Successor},
};
use crate::{
    ControlError,
    draft::Draft,
    schedule::{NodeIndex, takes_new_tasks},
    volumes::{
        self,
        nodes::{is_drained, is_lost, node_name},
    },
};

/// After an election or a promotion, nodes reconnect within this time.
const RECONNECTION: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Gives a successor the node's labels, so that it meets the same constraints.
    Inherit(NodeId),
    Promote(NodeId),
    /// Ends the vote of a dead manager, which must not wait until its data has been saved.
    Demote,
    Move {
        volume: String,
        to: NodeId,
    },
    Set(Availability),
    /// Demotes the node, and records that nothing needs it.
    Release,
    Remove,
    /// Waits for a move, which ends by itself however long it takes.
    AwaitMove,
    /// Waits for a change of the Raft group.
    AwaitManagers,
    /// Waits for something that a user may choose to do without.
    Await,
}

#[derive(Debug, Default)]
pub struct Plan {
    /// The remaining steps, each with its description.
    pub steps: Vec<(Action, String)>,
    /// What cannot move, each with its remedy.
    pub losses: BTreeSet<String>,
    pub notes: BTreeSet<String>,
    /// The volumes whose current data is on a dead node that has a successor.
    pub stranded: BTreeSet<String>,
    /// The number of steps at the start that put a successor in place. They lose nothing.
    pub preparations: usize,
}

/// A plan while it is made.
pub(super) struct Planner<'a> {
    pub(super) state: &'a State,
    pub(super) node: &'a Node,
    pub(super) successor: Option<NodeId>,
    pub(super) inventory: Option<&'a Inventory>,
    /// A move that has failed since then is not tried again.
    pub(super) since: Timestamp,
    pub(super) now: Timestamp,
    /// The nodes' capacity, with the `booked` tasks on their future nodes.
    pub(super) index: NodeIndex,
    pub(super) booked: BTreeSet<TaskId>,
    pub(super) plan: Plan,
}

/// Fails if the managers cannot do without the node.
pub fn plan(
    state: &State,
    node: &Node,
    successor: Option<Successor<'_>>,
    inventory: Option<&Inventory>,
    since: Timestamp,
    now: Timestamp,
) -> Result<Plan, ControlError> {
    let (mut plan, name) = (Plan::default(), node_name(state, node.id));
    if record::find(state, node.id).is_some_and(|own| own.is_released) {
        if node.manager.is_some() {
            plan.steps.push((
                Action::AwaitManagers,
                format!("wait until {name} is no longer a manager"),
            ));
        }
    } else {
        // Constraints on the role see the successor as a manager.
        let mut draft = Draft::new(crate::projects::forks::without_forks(state), now);
        let successor = successor
            .map(|own| inherit(&mut draft, node, own, &mut plan))
            .transpose()?;
        if let Some(promoted) = replace_manager(&draft.state, node, successor, now, &mut plan)? {
            let promotion = updated(promoted, |spec| spec.role = Role::Manager);
            draft.push(promotion)?;
        }
        if successor.is_some() {
            if node.spec.role == Role::Manager && is_lost(state, node.id) {
                plan.steps.push((Action::Demote, format!("demote {name}")));
            }
            plan.preparations = plan.steps.len();
        }

        let (state, index) = (&draft.state, NodeIndex::new(&draft.state));
        let planner = Planner {
            state,
            node,
            successor,
            inventory,
            since,
            now,
            index,
            booked: BTreeSet::new(),
            plan,
        };
        plan = planner.evacuate(&name);

        for (stack, fork) in state.forks() {
            if fork.volumes.values().any(|own| own.node == node.id) {
                plan.notes.insert(format!("the fork {stack} is removed"));
            }
        }
    }

    plan.steps
        .push((Action::Remove, format!("remove {name} from the swarm")));
    Ok(plan)
}

/// Adds the successor's labels to `draft`, and returns its ID.
fn inherit(
    draft: &mut Draft,
    node: &Node,
    successor: Successor<'_>,
    plan: &mut Plan,
) -> Result<NodeId, ControlError> {
    let id = successor.resolve(draft, node)?;
    let record = record::find(&draft.state, node.id);
    if record.is_some_and(|own| own.successor == Some(id)) {
        return Ok(id);
    }

    let [old, new] = [node.id, id].map(|id| node_name(&draft.state, id));
    if record.is_none() && node.spec.availability != Availability::Active {
        plan.notes.insert(format!(
            "unlike {old}, {new} takes new tasks. To change that afterwards: shoal node update --availability pause {new}"
        ));
    }
    let action = Action::Inherit(id);
    for change in action.changes(&draft.state, node, false, [0; 17], draft.now)? {
        draft.push(change)?;
    }
    plan.steps.push((
        action,
        format!("give {new} the labels of {old}, and let it meet the same constraints"),
    ));
    Ok(id)
}

fn is_healthy(node: &Node) -> bool {
    node.status.state == NodeState::Ready && !node.is_sick()
}

/// Returns the worker to promote.
fn replace_manager<'a>(
    state: &'a State,
    node: &Node,
    chosen: Option<NodeId>,
    now: Timestamp,
    plan: &mut Plan,
) -> Result<Option<&'a Node>, ControlError> {
    // A node that is about to return would make the plan name losses that are none.
    let is_unsettled = |own: &Node| {
        !matches!(own.status.state, NodeState::Ready | NodeState::Down)
            && now.since(own.status.since) < RECONNECTION
    };
    if state.nodes().any(|own| is_unsettled(own)) {
        return Err(crate::Unavailable::Reconnecting.into());
    }
    if !node.is_manager() {
        return Ok(None);
    }

    let others = state
        .nodes()
        .map(|own| &**own)
        .filter(|own| own.id != node.id);
    let (mut managers, workers): (Vec<_>, Vec<_>) = others.partition(|own| own.is_manager());
    managers.retain(|own| own.manager.is_some() || !is_lost(state, own.id));

    let promoted = record::find(state, node.id).and_then(|own| own.successor);
    // The newest worker is most likely the server that was added as the replacement.
    let successor = workers
        .into_iter()
        .filter(|own| is_healthy(own) && takes_new_tasks(own) && !own.is_behind_nat())
        .filter(|own| chosen.is_none_or(|id| own.id == id))
        .max_by_key(|own| (own.meta.created_at, own.id))
        .filter(|_| managers.iter().all(|own| Some(own.id) != promoted));
    managers.extend(successor);

    // A sick manager may not vote, but one of several sick ones must be the first to go.
    let votes = |own: &Node| !is_lost(state, own.id) && (is_healthy(own) || !is_healthy(node));
    if managers.iter().filter(|own| votes(own)).count() * 2 <= managers.len() {
        let behind_nat = state.nodes().find(|own| own.is_behind_nat());
        let nat = behind_nat.map_or_else(String::new, |own| {
            format!(". {}", LayoutError::Manager(node_name(state, own.id)))
        });
        return Err(ControlError::precondition(format!(
            "without {}, the swarm would have no quorum of managers. Retire those that are down or sick first, or add a server: shoal node add USER@HOST{nat}",
            node_name(state, node.id)
        )));
    }

    if let Some(own) = successor {
        plan.steps.push((
            Action::Promote(own.id),
            format!("promote {} to a manager", node_name(state, own.id)),
        ));
    } else if promoted.is_none()
        || (chosen.is_some() && managers.iter().all(|own| Some(own.id) != chosen))
    {
        plan.notes.insert(format!(
            "the number of managers drops to {}, because there is no healthy worker to promote",
            managers.len()
        ));
    } else if chosen.is_some() && managers.len() % 2 == 0 {
        plan.notes.insert(format!(
            "{} managers remain, which tolerate no more failures than {}",
            managers.len(),
            managers.len() - 1
        ));
    }
    for own in managers
        .iter()
        .filter(|own| own.is_manager() && own.manager.is_none())
    {
        plan.steps.push((
            Action::AwaitManagers,
            format!("wait until {} is a manager", node_name(state, own.id)),
        ));
    }
    Ok(successor)
}

impl<'a> Planner<'a> {
    fn evacuate(mut self, name: &str) -> Plan {
        self.move_volumes(false);
        if !is_drained(self.node) {
            self.await_jobs();
            self.step(Action::Set(Availability::Drain), format!("drain {name}"));
        }
        self.await_tasks();

        // Anonymous volumes have followed their tasks by now, so this moves only the unused ones.
        self.move_volumes(true);
        self.await_replicas();
        self.await_images();
        self.find_leftovers();

        let demotion = if self.node.is_manager() && !self.abandons() {
            ", and demote it"
        } else {
            ""
        };
        self.step(
            Action::Release,
            format!("check that nothing needs {name}{demotion}"),
        );
        self.plan
    }

    pub(super) fn step(&mut self, action: Action, text: String) {
        self.plan.steps.push((action, text));
    }

    pub(super) fn lose(&mut self, text: String) {
        self.plan.losses.insert(text);
    }

    pub(super) fn is_down(&self) -> bool {
        is_lost(self.state, self.node.id)
    }

    /// Returns whether the user has given up the node, which is down, by naming a successor.
    pub(super) fn abandons(&self) -> bool {
        self.successor.is_some() && self.is_down()
    }

    /// Returns the nodes that can take over tasks and data: the successor, and then the emptiest.
    pub(super) fn targets(&self) -> Vec<&'a Node> {
        let mut nodes: Vec<&Node> = self.state.nodes().map(|own| &**own).collect();
        nodes.retain(|own| own.id != self.node.id && is_healthy(own) && takes_new_tasks(own));
        nodes.sort_by_key(|own| {
            (
                Some(own.id) != self.successor,
                self.index.total_of(own.id),
                own.id,
            )
        });
        nodes
    }
}

impl Action {
    /// Returns the changes that perform this step for `node`. A new volume record gets `random` as its ID.
    pub(crate) fn changes(
        &self,
        state: &State,
        node: &Node,
        is_forced: bool,
        random: [u8; 17],
        now: Timestamp,
    ) -> Result<Vec<Change>, ControlError> {
        let (change, record) = match self {
            Self::Inherit(id) => {
                let new = state.existing_node(*id)?;
                (
                    updated(new, |spec| {
                        spec.labels = successor::labels(state, new, node);
                    }),
                    record::edited(state, node.id, |own| own.successor = Some(*id)),
                )
            }
            Self::Demote => (updated(node, |spec| spec.role = Role::Worker), None),
            Self::Promote(id) => (
                updated(state.existing_node(*id)?, |spec| spec.role = Role::Manager),
                record::edited(state, node.id, |own| own.successor = Some(*id)),
            ),
            Self::Move { volume, to } => {
                return Ok(volumes::move_volume(
                    state,
                    volume,
                    *to,
                    Id::from_random(random),
                    now,
                )?);
            }
            Self::Set(availability) => (
                updated(node, |spec| spec.availability = *availability),
                record::edited(state, node.id, |_| {}),
            ),
            Self::Release => (
                updated(node, |spec| spec.role = Role::Worker),
                record::edited(state, node.id, |own| {
                    own.is_released = true;
                    own.is_forced = is_forced;
                    own.was_down = is_lost(state, node.id);
                }),
            ),
            Self::Remove => (Change::RemoveNode { id: node.id }, None),
            Self::AwaitMove | Self::AwaitManagers | Self::Await => return Ok(Vec::new()),
        };
        Ok(record.into_iter().chain([change]).collect())
    }
}

fn updated(node: &Node, edit: impl FnOnce(&mut NodeSpec)) -> Change {
    let mut spec = node.spec.clone();
    edit(&mut spec);
    Change::UpdateNodeSpec {
        id: node.id,
        version: node.meta.version,
        spec,
    }
}
