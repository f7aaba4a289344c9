//! Moves volumes to another node.
//!
//! A user starts a move in `request`, and the leader in `plan`, which also advances both kinds.
//! `transfers` and `arrivals` list the data and the images that the target needs.

pub(crate) mod arrivals;
pub(crate) mod plan;
pub(crate) mod request;
pub(crate) mod transfers;
