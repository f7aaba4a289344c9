//! Decides the steps and hazards of each operation, without IO.

pub(crate) mod adjust;
pub(crate) mod completed;
pub(crate) mod conflicts;
pub(crate) mod convergence;
pub(crate) mod decide;
pub(crate) mod differences;
pub(crate) mod hazards;
pub(crate) mod images;
pub(crate) mod migrated;
pub(crate) mod progress;
pub(crate) mod proposal;
pub(crate) mod provenance;
pub(crate) mod recipe;
pub(crate) mod rehearsal;
pub(crate) mod rename;
pub(crate) mod rollback;
pub(crate) mod safety;
pub(crate) mod schedule;
pub(crate) mod snapshots;
pub(crate) mod steps;
pub(crate) mod summary;
pub(crate) mod undo;
pub(crate) mod variables;
