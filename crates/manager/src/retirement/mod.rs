//! Plans the retirement of a node. This module is pure.
//!
//! A plan lists the steps that remain in one state, and a request performs only the first. Named
//! volumes move before the drain, because a drain stops a task whose volume fails to move.
//!
//! The node is demoted and removed only when nothing needs it, or a user has accepted the losses.
//!
//! A replacement is a retirement with a successor. If the node is down, its plan lists the volumes
//! that the client must fail over or restore, because the user must first see what each one loses.

mod data;
mod leftovers;
mod plan;
pub(crate) mod record;
mod successor;
mod tasks;

pub use self::{
    leftovers::{Inventory, unpinned_images},
    plan::{Action, Plan, plan},
    record::retirements,
    successor::Successor,
};
