//! File operations that are easy to get wrong, and that several crates need.

#[cfg(target_os = "linux")]
mod tree;

#[cfg(target_os = "linux")]
pub use tree::{remove_tree, remove_tree_at, tree_size};
