//! The engine that plans and performs every operation on a project.

pub mod error;
pub(crate) mod model;
pub(crate) mod ops;
pub(crate) mod plan;
#[cfg(test)]
mod plan_tests;
pub(crate) mod platform;
pub(crate) mod run;
#[cfg(test)]
pub(crate) mod simulation;
#[cfg(test)]
mod tests;
pub(crate) mod text;
pub(crate) mod translate;
