//! The changes of volumes.

use serde::{Deserialize, Serialize};
use shoal_types::{
    NodeId, Slot,
    object::{Move, MovePhase, VolumeId},
};

/// One change of one or more volumes. Each is rejected unless the volumes are in the state that it names, so a decision
/// that is based on outdated state never changes a home.
///
/// The order of the variants is part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeChange {
    /// Declares the volume on `home` to be the current data, and ends any move. No data is copied.
    Claim {
        /// Used if the volume has no record yet.
        id: VolumeId,
        name: String,
        /// The volume's current epoch; `None` if it has no record.
        previous: Option<u64>,
        /// Must exceed all earlier epochs.
        epoch: u64,
        home: NodeId,
        /// The service and slot that replace the volume's users; `None` keeps them.
        user: Option<(String, Slot)>,
    },
    /// Leaves the volume without a home, so that the next task claims it again. No data is deleted.
    Release { name: String, epoch: u64 },
    /// Deletes the record.
    Forget { name: String, epoch: u64 },
    /// Rejected unless the source is the home of all volumes, none is moving, and the epoch is new.
    StartMove { names: Vec<String>, moving: Move },
    /// Enters a later phase.
    AdvanceMove {
        names: Vec<String>,
        moving: Move,
        phase: MovePhase,
    },
    /// Makes the target the home. Rejected unless the phase is [`MovePhase::Syncing`].
    FinishMove { names: Vec<String>, moving: Move },
    /// Ends the move, and leaves the source as the home.
    AbortMove {
        names: Vec<String>,
        moving: Move,
        /// `None` if the move is no longer needed.
        error: Option<String>,
    },
    /// Gathers the tasks of a split volume on its home, so that the other copies can be merged.
    Select {
        name: String,
        epoch: u64,
        /// The services to add to the volume's users.
        users: Vec<(String, Slot)>,
    },
}
