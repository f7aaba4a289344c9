//! Plans the rename of a project.

pub mod facts;
pub(crate) mod host_paths;
pub mod names;
pub(crate) mod stages;
#[cfg(test)]
mod tests;
