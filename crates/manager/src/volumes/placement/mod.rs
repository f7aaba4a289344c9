//! Places a task with its volumes, and claims those that have no home.

pub(crate) mod anonymous;
pub(crate) mod named;
