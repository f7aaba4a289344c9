//! Converts a Compose project to API objects, by the same rules as `docker stack deploy`.

pub mod container;
pub(crate) mod errors;
pub mod mounts;
pub mod objects;
pub(crate) mod policy;
