//! File operations that are easy to get wrong, and that several crates need.

pub mod attributes;
mod replace;
#[cfg(target_os = "linux")]
mod tree;
#[cfg(target_os = "linux")]
mod writeback;

pub use replace::{Durability, replace, replace_via};
#[cfg(target_os = "linux")]
pub use tree::{remove_tree, remove_tree_at, tree_size, tree_usage};
#[cfg(target_os = "linux")]
pub use writeback::start_writeback;
