//! The state and the errors that the handlers of the cluster port share.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use shoal_raft_store::{State, Store};
use shoal_transport::cluster::ClusterTls;
use shoal_types::{NodeId, RaftId, spec::Role, wire::MemberAnswer};
use tokio::sync::watch;

use super::{
    address::leader,
    no_quorum::NoQuorum,
    standing::{Repair, Standing},
};
use crate::{control::Claims, hub::Hub};

/// The parts of the manager that the cluster port uses.
pub(crate) struct Port {
    pub(crate) store: Store,
    pub(crate) hub: Arc<Hub>,
    /// The TLS configuration, or `None` in local mode.
    pub(crate) tls: Option<ClusterTls>,
    /// Former managers whose requests were refused, and when that was last logged.
    pub(crate) refused: Mutex<BTreeMap<NodeId, Instant>>,
    /// Describes the lost quorum while too few managers are reachable to elect a leader. Otherwise it holds `None`.
    pub(crate) quorum: watch::Sender<Option<Arc<NoQuorum>>>,
    pub(crate) claims: Claims,
}

impl Port {
    /// Returns the answer that sends the caller to the leader.
    pub(super) fn redirect(&self) -> MemberAnswer {
        let leader = leader(&self.store);
        MemberAnswer::Elsewhere { leader }
    }

    /// Returns whether the node was demoted or removed, but has not left the Raft group yet.
    pub(super) fn is_removing(&self, state: &State, node: NodeId) -> bool {
        Standing::of(state, &self.store.members(), node).repair() == Some(Repair::Remove)
    }

    pub(super) fn leads(&self) -> bool {
        self.store.leadership().borrow().is_leader()
    }
}

/// Why a request was not answered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the caller is not authorized for this request")]
    Unauthorised,
    #[error(
        "the manager certificate of node {node} was revoked when the node was demoted or removed"
    )]
    Revoked { node: NodeId },
    #[error("a message for raft member {to} reached member {me}")]
    OtherMember { to: RaftId, me: RaftId },
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Answer(#[from] shoal_transport::call::AnswerError),
    #[error("failed to answer a member of the raft group")]
    Raft(#[from] shoal_raft_store::AnswerError),
}

/// Returns whether the cluster state lists the node as a manager. The role in the node's certificate may be outdated.
pub(crate) fn is_manager(state: &State, node: &NodeId) -> bool {
    state
        .node(node)
        .is_some_and(|node| node.spec.role == Role::Manager)
}
