//! The backup of the cluster itself, and the recovery from it into a new, empty cluster.
//!
//! `content` defines the backup's files, and `archive` exchanges them with this node's agent.
//! `import`, `volumes` and `warnings` are the decisions of a recovery, which `run` executes.

pub(crate) mod archive;
mod content;
mod hold;
mod import;
mod lineage;
mod nodes;
mod read;
mod run;
#[cfg(test)]
mod tests;
mod volumes;
mod warnings;

pub(crate) use self::{archive::back_up, content::fingerprint, hold::held_task};
pub use self::{
    run::{RecoveryPlan, RecoveryRequest},
    volumes::RecoveredVolume,
};
