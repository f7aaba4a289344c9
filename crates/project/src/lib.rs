//! The engine that plans and performs every operation on a project.
//!
//! ```text
//! ops ─► run ─► plan ─► translate ─► model
//! ```
//! Each layer imports only those to its right, and only `ops` and `run` send requests.
//!
//! An operation returns a proposal, which the caller shows and then applies with the user's
//! consent. The caller supplies a [`Context`](run::context::Context), so this crate uses no
//! terminal, flags or signals. The command line, the web page and automatic updates all call it.

#![expect(
    clippy::format_push_string,
    reason = "a plan is described once, so an extra allocation per line does not matter"
)]

pub mod error;
pub mod model;
pub mod ops;
pub mod plan;
#[cfg(test)]
mod plan_tests;
pub mod platform;
pub mod run;
#[cfg(test)]
pub(crate) mod simulation;
#[cfg(test)]
mod tests;
pub mod text;
pub mod translate;
