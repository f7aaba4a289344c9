//! Restore points: the state of a project at one moment.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{NodeId, Timestamp};

/// The data of a project at one moment. It is stored as JSON, so it can gain fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Point {
    pub id: String,
    pub at: Timestamp,
    pub volumes: BTreeMap<String, PointSource>,
    /// The volumes that were not captured, each with the reason.
    pub missing: BTreeMap<String, String>,
}

impl Point {
    pub fn is_complete(&self) -> bool {
        self.missing.is_empty()
    }
}

/// Where a restore point keeps the data of one volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PointSource {
    /// The restic snapshot with this ID, in the volume's repository.
    Backup { id: String },
    /// A snapshot of the volume on a node.
    Snapshot { node: NodeId, name: String },
}
