//! Automatic updates: projects that follow a Git repository or the tags of their images.
//!
//! 1. A poll stores the commit of the followed reference, if it has changed. If the project has a
//!    `gate`, the commit waits there first.
//! 2. The leader stores an attempt, and then runs `shoal deploy --yes` as a confined child.
//! 3. The child's report replaces the attempt. A new leader repeats an attempt that is still there.
//!
//! `run` and `requests` perform the IO, and the other modules are pure.
//!
//! A revision that has a hazard, or that does not pass its rehearsal, waits for a person or for the
//! next revision. If a server does not answer, the attempt is repeated with backoff.

mod attempt;
pub(crate) mod gate;
mod manual;
mod plan;
mod requests;
mod run;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    attempt::MAX_QUIET_ERRORS,
    manual::{before_lease, before_removal, cancel},
    run::{Shared, deploy, run, try_commit},
};
pub use self::{
    attempt::{is_success, next, results, short_id},
    manual::Consent,
};
pub use super::following::all;
pub(crate) use super::following::own_lease;
pub use super::following::{forge_of, forges, is_followed, may_decide, of, pause_of, previews};
