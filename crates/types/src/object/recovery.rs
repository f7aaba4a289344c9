//! The origin of a cluster that `shoal recover` has filled from a backup.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{ClusterId, NodeId, Timestamp};

/// The choices of a recovery. A repeated run continues with them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    /// The ID of the cluster backup.
    pub backup: String,
    /// The cluster that wrote the backup, and those that it was recovered from.
    pub predecessors: BTreeSet<ClusterId>,
    /// Backups after this time are ignored.
    pub at: Option<Timestamp>,
    /// The new node for each node of the lost cluster.
    pub nodes: BTreeMap<NodeId, NodeId>,
    /// The backup ID of each project's restore point.
    pub points: BTreeMap<String, String>,
    /// The cluster is a rehearsal, and must not affect anything outside itself.
    pub is_drill: bool,
    /// Some objects have not been stored yet, so the leader must not act on the others.
    pub is_importing: bool,
}
