//! Plans the rename of a project.

pub(crate) mod facts;
pub(crate) mod names;
pub(crate) mod stages;
#[cfg(test)]
mod tests;
