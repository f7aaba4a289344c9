//! This node as a member of a swarm: its certificate, its connections to the managers, and its own manager if it has one.
//!
//! `shoal_membership` decides how the node joins, changes its role and leaves. `reconcile` and `leave` execute those steps.

mod autolock;
mod connector;
mod error;
mod images;
mod interim;
mod leave;
mod local_manager;
mod reconcile;
mod recovery;
mod state;

pub(crate) use self::{
    error::MemberError,
    state::{Member, Parts},
};
