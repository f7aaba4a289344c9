//! The faults of a node that still sends heartbeats.

use serde::{Deserialize, Serialize};

use super::Node;
use crate::NodeCause;

/// A result of a node's self-check. It has no measurement, because every change is replicated.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeFault {
    pub kind: FaultKind,
    /// The cause and its remedy, without the node's name.
    pub message: String,
}

/// The kinds of faults, from the most to the least severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// A write does not return.
    Stalled,
    /// A write fails, as it does on a read-only file system.
    Unwritable,
    NoInodes,
    NoSpace,
    NoMemory,
    LowInodes,
    LowSpace,
    /// The free bytes or inodes are decreasing steadily, and will soon be used up.
    Filling,
    /// A kind from a later release.
    #[serde(other)]
    Unknown,
}

impl FaultKind {
    /// Bytes or inodes are low from the first percentage of use on, until it falls below the second.
    pub const LOW_PERCENT: (u64, u64) = (85, 83);

    /// Returns whether the node cannot write at all.
    pub fn prevents_writes(self) -> bool {
        self <= Self::Unwritable
    }

    /// Returns whether the fault makes its node sick. The other kinds are warnings.
    pub fn is_critical(self) -> bool {
        self <= Self::NoMemory
    }
}

impl Node {
    /// Returns whether the node has a critical fault, or does not apply its assignments.
    pub fn is_sick(&self) -> bool {
        self.sickness().is_some()
    }

    /// Returns why the node is sick.
    pub fn sickness(&self) -> Option<&str> {
        self.sickness_with(&self.description.extensions.faults)
    }

    /// Like [`Self::sickness`], for faults that may not be stored yet.
    pub fn sickness_with<'a>(&'a self, faults: &'a [NodeFault]) -> Option<&'a str> {
        let reported = faults.iter().find(|fault| fault.kind.is_critical());
        let lag = self.is_lagging().then_some(self.status.message.as_str());
        reported.map(|fault| fault.message.as_str()).or(lag)
    }

    /// Returns whether the node does not apply its assignments, so its routes may be outdated.
    pub fn is_lagging(&self) -> bool {
        self.status.cause() == Some(NodeCause::Lagging)
    }
}
