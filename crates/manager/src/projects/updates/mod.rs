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
use shoal_types::object::{Grant, UpdatePolicy, kind};

pub use self::{
    lookup::{Check, Found, Registries, check},
    plan::describe,
};
pub(crate) use self::{
    plan::{due, is_starved, is_withdrawn, reopen, settle},
    run::run,
};
use crate::projects::{deployments::recipe, follow};

/// Returns the `x-updates` of a stack. A preview has none, because each update would renew it.
fn policy<'a>(state: &'a State, stack: &str) -> Option<&'a UpdatePolicy> {
    let policy = recipe::of(state, stack)?.policy.as_ref()?;
    let record = state.get_by_name::<kind::StackRecord>(stack);
    let expires = record.is_some_and(|record| record.body.expiry.is_some());
    (!expires && follow::check_may_follow(state, stack).is_ok()).then_some(policy)
}

pub fn is_followed(state: &State, stack: &str) -> bool {
    policy(state, stack).is_some()
}

/// Returns the grant with which the images of `stack` are updated, unless its token was removed.
pub(crate) fn grant(state: &State, stack: &str) -> Option<Grant> {
    let recipe = recipe::of(state, stack)?;
    let is_valid = recipe.token.is_none_or(|id| state.get(id).is_some());
    is_valid.then(|| recipe.grant.clone().unwrap_or(Grant::ADMIN))
}
