//! Decides whether a deploy token may store an object. Without these checks, the right to deploy is root access to every node.
//!
//! The whole object is checked, not the difference from the stored one: a new image in a service that has a bind mount gives
//! access to the host too. Specs are destructured without `..`, so a new field does not compile until it is judged here.

mod copies;
mod gpus;
mod mark;
mod mounts;
mod names;
mod network;
mod options;
mod protect;
mod rules;
mod service;
#[cfg(test)]
mod tests;
mod usage;

pub(crate) use self::{copies::marked_user, mark::inherit_mark};
pub use self::{
    mark::{inherit_from_service, limit_stored_credentials, mark_restored},
    rules::{Confinement, Refusal},
};
