//! The logs of a node's tasks, including the tasks that the cluster has forgotten.
//!
//! A task's log belongs to its container. When the task leaves the node, `store` links the files
//! into a directory of kept logs, under a `name` that describes the task. `retention` decides how
//! long they stay. A `search` merges one `cursor` for each log, which scans its `files` for a
//! `pattern`.

mod cursor;
mod files;
mod index;
mod name;
mod pattern;
mod prune;
mod retention;
mod search;
mod store;
#[cfg(test)]
mod tests;
mod usage;

pub(crate) use self::files::cut_at;
pub use self::{pattern::Pattern, retention::LogLimits, store::TaskLogs, usage::LogUsage};
