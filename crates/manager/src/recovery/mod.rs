//! The backup of the cluster itself, and the recovery from it into a new, empty cluster.
//!
//! `content` defines the backup's files, and `archive` exchanges them with this node's agent.
//! `read` collects the facts of a recovery, and `run` executes it. The other modules decide:
//! `lineage` the cluster, `nodes` the successors, `projects` the deployments, and `sources` with
//! `survivors` the data. `import` and `volumes` turn those choices into changes, and `gate`
//! keeps the controllers from seeing a part of them.

pub(crate) mod archive;
mod content;
mod gate;
mod hold;
mod import;
mod lineage;
mod nodes;
mod projects;
mod read;
mod run;
mod sources;
mod survivors;
#[cfg(test)]
mod tests;
mod volumes;
mod warnings;

pub(crate) use self::{
    archive::back_up,
    content::fingerprint,
    content::finished_tasks,
    gate::outside_import,
    hold::held_task,
    import::finished_task,
    nodes::{drop_overridden, labels as successor_labels},
};
pub use self::{
    run::{RecoveryPlan, RecoveryRequest},
    sources::RecoverySource,
    survivors::Survivor,
    volumes::RecoveredVolume,
};
