//! Asks the cluster where the groups of a deployment will run, describes them in the plan, and
//! writes the chosen nodes into the specs.

pub mod labels;
pub(crate) mod members;
pub(crate) mod notes;
#[cfg(test)]
mod tests;
