//! Follows the tags of a project's images.
//!
//! `run` asks the registries through `lookup`, and `plan` decides from the answers which images
//! are due. [`follow`](crate::projects::follow) deploys those, and reports the result.

mod lookup;
mod plan;
mod run;
#[cfg(test)]
mod tests;

use shoal_raft_store::State;

pub use self::{
    lookup::{Check, Found, Registries, check},
    plan::describe,
};
pub(crate) use self::{
    plan::{due, is_starved, is_withdrawn, reopen, settle},
    run::run,
};
use super::following::policy;

pub fn is_followed(state: &State, stack: &str) -> bool {
    policy(state, stack).is_some()
}
