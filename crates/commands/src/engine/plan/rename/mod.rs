//! Plans the rename of a project.

pub(crate) mod facts;
pub(crate) mod names;
#[cfg(test)]
mod tests;
