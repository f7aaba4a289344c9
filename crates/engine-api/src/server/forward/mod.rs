//! Forwards requests to the leader, or to the node that has their object.

pub(super) mod leader_proxy;
pub(super) mod node_proxy;
pub(super) mod proxy;
