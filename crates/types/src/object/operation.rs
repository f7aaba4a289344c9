//! Operations that replace the data of a volume: restores, and the conversion to an image.
//!
//! Like a move, an operation takes a new epoch and is recorded with its volume. The current data
//! stays valid until the last step.

use serde::{Deserialize, Serialize};

use super::Volume;
use crate::{NodeId, Timestamp};

/// An operation in progress.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VolumeOperation {
    /// The epoch of the resulting copy. It identifies the operation.
    pub epoch: u64,
    /// The volume's epoch at the start. The operation is void once the volume has another one.
    pub previous_epoch: u64,
    /// The node that creates the copy, and then is the home.
    pub node: NodeId,
    pub source: OperationSource,
    /// The instant of the data that a restore brings back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_at: Option<Timestamp>,
    /// The resulting copy is an image instead of a directory.
    pub is_image: bool,
    pub phase: OperationPhase,
    /// The installation on the lost home that this operation overrides. It may have taken effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overridden: Option<Box<Self>>,
}

/// Where the data of an operation comes from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OperationSource {
    /// The restic snapshot with this ID, in the repository of `volume`.
    Backup { volume: String, snapshot: String },
    /// A snapshot of `volume` on the operation's node.
    Snapshot { volume: String, snapshot: String },
    /// The volume's own directory.
    Conversion,
}

/// The phases of an operation, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OperationPhase {
    /// The node prepares the copy while the tasks run.
    Staging,
    /// The copy is ready, and waits for the rest of its project.
    Staged,
    /// The tasks are stopped.
    Stopping,
    /// The node replaces the volume. Only the node knows whether that has happened yet.
    Installing,
}

impl OperationPhase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Staging | Self::Staged => "staging",
            Self::Stopping => "stopping",
            Self::Installing => "installing",
        }
    }
}

/// How the last operation of a volume ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationOutcome {
    pub epoch: u64,
    pub at: Timestamp,
    pub is_conversion: bool,
    /// See [`VolumeOperation::data_at`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_at: Option<Timestamp>,
    /// `None` if it succeeded.
    pub error: Option<String>,
}

impl Volume {
    /// Returns whether a restore has given the volume its data, in place of that on a lost home.
    pub fn is_restored(&self) -> bool {
        let outcome = self.extensions.outcome.as_deref();
        outcome.is_some_and(|last| {
            !last.is_conversion && last.error.is_none() && last.epoch == self.body.first_epoch
        })
    }

    /// Returns whether an operation needs the volume to be unused.
    pub fn is_being_replaced(&self) -> bool {
        let operation = self.extensions.operation.as_ref();
        operation.is_some_and(|operation| operation.phase >= OperationPhase::Stopping)
    }
}
