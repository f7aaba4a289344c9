//! Requests that update and remove nodes.

use std::{sync::Arc, time::Duration};

use shoal_raft_store::{Applied, Change, MembershipError, ProposeError, State};
use shoal_types::{
    NodeId, RaftId, Version,
    nat::LayoutError,
    object::{Node, NodeState},
    spec::{Availability, NodeSpec, Role},
};
use tokio::time::sleep;

use super::{error::ControlError, handle::Control};
use crate::{
    projects::checks::unmounted,
    retirement::{Action, record},
    volumes::{needs, pinned},
};

/// How long to wait for a demoted manager to leave the Raft group. This is usually quick, unless its removal would
/// break the quorum.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);

impl Control {
    pub async fn update_node(
        &self,
        id: NodeId,
        version: Version,
        mut spec: NodeSpec,
    ) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let node = state.existing_node(id)?;
        if node.is_behind_nat() && !node.is_manager() && spec.role == Role::Manager {
            let name = node.description.hostname.clone();
            return Err(ControlError::precondition(LayoutError::Manager(name)));
        }
        if node.is_manager() && spec.role == Role::Worker {
            let managers = state.nodes().filter(|node| node.is_manager()).count();
            if managers == 1 {
                return Err(ControlError::precondition(
                    "attempting to demote the last manager of the swarm",
                ));
            }
            if let Some(manager) = &node.manager {
                self.check_demotion(manager.raft).await?;
            }
        }

        if spec.availability == Availability::Drain && node.spec.availability != spec.availability {
            self.keep_databases(&state, unmounted::ended_on(&state, id))
                .await?;
        }

        crate::recovery::drop_overridden(&node.spec, &mut spec);
        let mut changes = Vec::from_iter(record::cancellation(&state, node, &spec));
        changes.push(Change::UpdateNodeSpec { id, version, spec });
        self.send(changes)
            .await
            .map_err(|error| self.explained(error))
    }

    /// Performs a step of the retirement of `node`, which was planned in `state`.
    pub async fn retire_node(
        &self,
        state: &State,
        node: &Node,
        action: &Action,
        is_forced: bool,
    ) -> Result<(), ControlError> {
        // Even a forced retirement ends the tasks, so it could not leave such a database behind.
        if node.spec.availability != Availability::Drain {
            self.keep_databases(state, unmounted::ended_on(state, node.id))
                .await?;
        }
        if let (Action::Demote | Action::Release, Some(manager)) = (action, &node.manager) {
            self.check_demotion(manager.raft).await?;
        }

        let changes = action.changes(
            state,
            node,
            is_forced,
            rand::random(),
            shoal_transport::clock::now(),
        )?;
        if changes.is_empty() {
            return Ok(());
        }
        match self.send(changes).await {
            Ok(_) => Ok(()),
            // The next request plans from the newer state.
            Err(ProposeError::Rejected(_)) => Err(super::Unavailable::Contention.into()),
            Err(error) => Err(self.explained(error)),
        }
    }

    /// Checks that the leader will be able to remove the manager from the Raft group after its demotion.
    async fn check_demotion(&self, raft: RaftId) -> Result<(), ControlError> {
        match self.store.check_removal(raft).await {
            Ok(()) => Ok(()),
            Err(MembershipError::NotLeader { leader }) => Err(ControlError::NoLeader { leader }),
            Err(error) => Err(ControlError::precondition(error)),
        }
    }

    /// Removes a node. Without `force`, a node that is ready or has the only copy of a volume is refused.
    pub async fn remove_node(&self, id: NodeId, force: bool) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let node = state.existing_node(id)?;
        match &node.manager {
            Some(_) if node.spec.role == Role::Manager => {
                return Err(ControlError::precondition(format!(
                    "node {id} is a cluster manager and is a member of the raft cluster. It must be \
                         demoted to worker before removal: `docker node demote {id}`"
                )));
            }
            Some(manager) => self.wait_demoted(id, manager.raft).await?,
            None => {}
        }
        if let Some(reason) = removal_refusal(&state, node).filter(|_| !force) {
            return Err(ControlError::precondition(reason));
        }
        self.propose(Change::RemoveNode { id }).await
    }

    /// Waits until the leader has removed a demoted manager from the Raft group.
    async fn wait_demoted(&self, id: NodeId, raft: RaftId) -> Result<(), ControlError> {
        let mut states = self.store.watch();
        let mut leadership = self.store.leadership();
        let has_left = |state: &Arc<State>| {
            let node = state.node(&id);
            node.is_none_or(|node| node.manager.is_none())
        };
        // Both waits also end when the store shuts down. The next proposal then returns that error.
        let left = async { drop(states.wait_for(has_left).await) };
        let lost = async { drop(leadership.wait_for(|now| !now.is_leader()).await) };
        tokio::select! {
            () = left => Ok(()),
            // The leader itself was demoted or replaced. The next leader continues the removal.
            () = lost => Err(ControlError::NoLeader { leader: None }),
            () = sleep(DEMOTION_TIMEOUT) => {
                self.check_demotion(raft).await?;
                Err(ControlError::precondition(format!(
                        "node {id} is still being removed from the raft group after its demotion; try again in a moment"
                    )))
            }
        }
    }
}

/// Returns why the removal of `node` needs `force`.
fn removal_refusal(state: &State, node: &Node) -> Option<String> {
    let mut stranded = needs::stranded(state, node);
    stranded.extend(pinned::stranded(state, node));
    let (id, stranded) = (node.id, stranded.join(", "));
    match (node.status.state == NodeState::Ready, stranded.is_empty()) {
        (false, true) => None,
        (true, true) => Some(format!(
            "node {id} is not down and can't be removed: run `docker swarm leave` on it first, or use --force"
        )),
        (true, false) => Some(format!(
            "node {id} is not down and can't be removed. It has the only current copy of these volumes: \
             {stranded}. Move them with `shoal node retire {id}`, or use --force to give them up"
        )),
        (false, false) => Some(format!(
            "node {id} has the only current copy of these volumes: {stranded}. Bring it back, fail over \
             or restore them on another node, or keep its disk and use --force"
        )),
    }
}
