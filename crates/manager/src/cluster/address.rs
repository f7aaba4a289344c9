//! The addresses of the Raft group's members.

use shoal_raft_store::{Leadership, Store};
use shoal_types::{NodeId, wire::ManagerPeer};

/// A member's address as stored in the Raft membership: `NODE@HOST:PORT`. The node id is checked
/// against the peer's certificate.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{node}@{addr}")]
pub(crate) struct MemberAddress {
    pub(crate) node: NodeId,
    pub(crate) addr: String,
}

impl MemberAddress {
    pub(crate) fn new(node: NodeId, addr: &str) -> Self {
        let addr = addr.to_owned();
        Self { node, addr }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (node, addr) = text.split_once('@')?;
        Some(Self::new(node.parse().ok()?, addr))
    }
}

/// Returns the leader, if it is known and is another manager.
pub(crate) fn leader(store: &Store) -> Option<ManagerPeer> {
    let Leadership::Follower { leader: Some(raft) } = *store.leadership().borrow() else {
        return None;
    };
    if raft == store.id() {
        return None;
    }
    let members = store.members();
    let member = members.iter().find(|member| member.id == raft)?;
    let MemberAddress { node, addr } = MemberAddress::parse(&member.addr)?;
    Some(ManagerPeer { node, addr })
}
