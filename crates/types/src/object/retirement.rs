//! The record of a node that is being retired, or was.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The progress that cannot be derived from the node, and that must outlast it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retirement {
    pub node: NodeId,
    pub name: String,
    /// The node that replaces it, or the worker that was promoted in its place.
    pub successor: Option<NodeId>,
    /// The cluster no longer needs the node, and removes it once it has left.
    pub is_released: bool,
    /// Something may have stayed behind.
    pub is_forced: bool,
    /// The node was down, so only its last report was checked.
    pub was_down: bool,
}
