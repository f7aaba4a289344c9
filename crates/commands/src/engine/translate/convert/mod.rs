//! Converts a Compose project to API objects, by the same rules as `docker stack deploy`.

pub(crate) mod container;
pub(crate) mod errors;
pub(crate) mod mounts;
pub(crate) mod objects;
pub(crate) mod policy;
