//! Network routes.
//!
//! A node has local networks, and the swarm has overlay networks. The handlers in [`node`] run on the node that receives a
//! request. They serve its local networks and ask the leader, where the handlers in [`swarm`] run, for the rest.

pub(super) mod connect;
pub(super) mod node;
pub(super) mod swarm;
mod usage;
mod view;
