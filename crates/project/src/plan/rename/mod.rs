//! Plans the rename of a project.

pub(crate) mod backup_rules;
pub mod facts;
pub(crate) mod host_paths;
pub mod names;
mod obstacles;
pub(crate) mod stages;
#[cfg(test)]
mod tests;
