//! Replaces the data of a volume with a snapshot or a backup.
//!
//! `sources` selects the data, `request` starts the operation, and `operations` advances it.

pub(crate) mod operations;
pub(crate) mod request;
pub(crate) mod sources;
