//! Decides the steps and hazards of each operation, without IO.

pub mod adjust;
pub mod completed;
pub(crate) mod conflicts;
pub(crate) mod convergence;
pub(crate) mod decide;
pub mod differences;
pub mod evidence;
pub mod hazards;
pub mod images;
pub mod migrated;
pub(crate) mod mounted;
pub(crate) mod origin;
pub mod progress;
pub mod proposal;
pub(crate) mod provenance;
pub(crate) mod recipe;
pub(crate) mod rehearsal;
pub mod rename;
pub mod rollback;
pub mod safety;
pub mod schedule;
pub(crate) mod snapshots;
pub mod steps;
pub mod summary;
pub mod undo;
pub mod variables;
