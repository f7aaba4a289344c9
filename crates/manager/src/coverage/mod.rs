//! Decides which written data backups cover.
//!
//! Each piece of data is saved, excluded by `rules`, or listed by `unsaved`. `request` changes the
//! rules. They are stored outside the specs, so they restart no task and no deploy token sets them.

pub(crate) mod request;
pub(crate) mod rules;
pub(crate) mod unsaved;
