//! Backups of the volumes and of the cluster itself.
//!
//! `subject` lists what is backed up, `plan` gives each node its next job, `retention` selects the
//! backups to remove, and `status` reports the result. These are pure functions. `run` is the
//! leader's loop, `jobs` performs its decisions, and the other modules serve users.
//!
//! The leader commits a run before it starts, and its result afterwards. A new leader repeats the
//! request of an unfinished run, which attaches it to the node's job. A project's run
//! (`project_run`) does so once it has captured its volumes, and otherwise starts again.
//!
//! Expired backups are removed only after a successful run, and a failed run is retried with
//! backoff. A backup is never restored automatically.

mod jobs;
mod node;
pub(crate) mod plan;
pub(crate) mod points;
mod project;
mod project_run;
mod records;
mod repository;
mod requests;
mod retained;
mod retention;
mod rival;
mod run;
mod run_id;
mod setup;
mod status;
mod subject;
#[cfg(test)]
mod tests;
mod verify;

#[cfg(test)]
pub(crate) use self::project::must_wait;
pub(crate) use self::{
    node::{Activity, call, list},
    records::commit,
    repository::{repository_at, volume_repository},
    retained::check_latest,
    run::run,
};
pub use self::{
    requests::Backups,
    retained::{is_retained, retained_notes},
    run_id::is_complete as is_complete_point,
    status::{
        BackupHealth, BackupStatus, backup_preview, backup_status, backup_statuses,
        volumes_without_backups,
    },
    verify::Verification,
};
