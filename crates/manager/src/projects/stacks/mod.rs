//! Stacks that expire, and the removal of a stack with its data.
//!
//! 1. One command removes the services, secrets, configs and history, and stores a record.
//! 2. When the tasks have ended, the leader removes the networks.
//! 3. It asks each node to delete the stack's volumes, logs and images, until all have answered.
//!
//! The name cannot be deployed again while a node may still delete volumes. `run` performs the IO,
//! and the other modules are pure.

mod expiry;
mod forks;
mod inventory;
mod removal;
mod request;
mod run;
pub(crate) mod sealing;
mod separation;
#[cfg(test)]
mod tests;

pub use self::{
    expiry::lifetime,
    inventory::{forecast, with_leftovers},
    removal::{Remover, check_remover, hazards},
    request::{Lifetime, LifetimeRequest},
};
pub(crate) use self::{
    expiry::renew,
    forks::{abort_fork, fork_lifetime, record_fork, renew_fork},
    removal::{check_free, start as start_removal},
    run::{AHEAD_LIMIT, has_node_ahead, run},
    separation::check_separation,
};
#[cfg(test)]
pub(crate) use self::{forks::early_end, removal::answered, run::plan};
pub use super::stack_record::{is_current, is_down, temporary};
