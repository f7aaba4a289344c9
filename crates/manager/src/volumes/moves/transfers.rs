//! The work on nodes that the state of the volumes calls for.
//!
//! The leader runs every listed transfer, proposes its outcome, and cancels a transfer that is no longer listed. A new
//! leader starts the same transfers again, so each must be idempotent.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    NodeId, Timestamp,
    object::{FirstUse, Move, MovePhase, NodeState, Volume},
};

use crate::volumes::{
    copies::replication::{awaits_rounds, moves_by_rounds},
    lifecycle::{self, Action},
    nodes::is_ready,
};

/// How long the source of a move keeps its copy.
const RETENTION: Duration = Duration::from_hours(7 * 24);

/// One pass that copies the volumes of a move from `moving.from` to `moving.to`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Transfer {
    pub moving: Move,
    pub volumes: Vec<TransferredVolume>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransferredVolume {
    pub name: String,
    /// The epoch of the source's copy.
    pub epoch: u64,
    /// Until a task has run on the volume, the source's copy may still have another epoch.
    pub first_use: FirstUse,
    /// The target may replace its copy only if that has at least this epoch, and less than the move's.
    pub first_epoch: u64,
    /// Rounds of replication have already brought the data to the target.
    pub is_replicated: bool,
}

impl Transfer {
    /// Returns whether the tasks have stopped, so that the target must install its copy with `moving.epoch`.
    pub fn is_final(&self) -> bool {
        self.moving.phase == MovePhase::Syncing
    }

    /// Returns the change to propose once all volumes are copied. After the final pass, they must be durable.
    pub fn succeeded(&self) -> Change {
        let (names, moving) = (self.names(), self.moving);
        Change::Volume(if self.is_final() {
            VolumeChange::FinishMove { names, moving }
        } else {
            VolumeChange::AdvanceMove {
                names,
                moving,
                phase: MovePhase::Stopping,
            }
        })
    }

    /// Returns the change that ends the move and leaves the source as the home.
    pub fn failed(&self, error: String) -> Change {
        Change::Volume(VolumeChange::AbortMove {
            names: self.names(),
            moving: self.moving,
            error: Some(error),
        })
    }

    fn names(&self) -> Vec<String> {
        let names = self.volumes.iter().map(|volume| volume.name.clone());
        names.collect()
    }
}

/// Returns the moves in progress with their volumes, oldest first.
pub(crate) fn moves(state: &State) -> BTreeMap<Move, Vec<&Volume>> {
    let mut moves: BTreeMap<Move, Vec<&Volume>> = BTreeMap::new();
    for volume in state.volumes() {
        if let Some(moving) = volume.body.moving {
            moves.entry(moving).or_default().push(volume);
        }
    }
    moves
}

/// Returns the transfers that should be running. Each node is part of at most one, and both of its nodes are ready.
pub fn transfers(state: &State) -> Vec<Transfer> {
    let is_due = |moving: &Move| {
        matches!(moving.phase, MovePhase::Copying | MovePhase::Syncing)
            && is_ready(state, moving.from)
            && is_ready(state, moving.to)
    };
    let transferred = |volume: &Volume| TransferredVolume {
        name: volume.name.clone(),
        epoch: volume.body.epoch,
        first_use: volume.body.first_use(),
        first_epoch: volume.body.first_epoch,
        is_replicated: moves_by_rounds(volume),
    };
    let due = moves(state).into_iter().filter(|(moving, volumes)| {
        is_due(moving) && !volumes.iter().any(|volume| awaits_rounds(volume))
    });
    due.map(|(moving, volumes)| Transfer {
        moving,
        volumes: volumes.into_iter().map(transferred).collect(),
    })
    .collect()
}

/// A superseded copy that its node should delete, if it still has this epoch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Discard {
    pub node: NodeId,
    pub name: String,
    pub epoch: u64,
}

/// Returns the copies whose retention has ended. A copy is listed only while the home is ready and reports the current
/// data, and until its own node stops reporting it.
pub fn discards(state: &State, now: Timestamp) -> Vec<Discard> {
    let mut discards = Vec::new();
    for volume in state.volumes() {
        let body = &volume.body;
        let has_copies = body.first_epoch < body.last_epoch;
        let is_busy = !lifecycle::permits(state, volume, Action::Remove);
        if !has_copies || is_busy || now.since(body.since) < RETENTION {
            continue;
        }
        let copies = state.volume_copies(&volume.name);
        let copies = copies.filter(|(node, _)| node.status.state == NodeState::Ready);
        let (home, others): (Vec<_>, Vec<_>) =
            copies.partition(|(node, _)| Some(node.id) == body.home);
        if home.iter().any(|(_, copy)| copy.epoch == body.epoch) {
            let superseded = others.iter().filter(|(_, c)| body.supersedes(c.epoch));
            discards.extend(superseded.map(|(node, copy)| Discard {
                node: node.id,
                name: volume.name.clone(),
                epoch: copy.epoch,
            }));
        }
    }
    discards
}
