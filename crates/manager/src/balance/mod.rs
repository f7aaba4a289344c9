//! Balances the stateless tasks and the volumes of projects over the nodes.
//!
//! The leader performs the moves of `tasks` that nothing can notice. `plan` lists those together
//! with the moves that need a user's consent, which include all moves of data.

mod plan;
pub(crate) mod tasks;

pub use self::plan::{Load, Method, Move, Plan, plan};

pub use crate::schedule::is_healthy;
