//! The life cycle of a volume: what it is doing, and the transitions that change its home or epoch.
//!
//! No other code assigns those fields, which `cargo xtask check` verifies. New data becomes current
//! in one of two ways:
//!
//! - It *continues* the claim, as after a move. Earlier copies are superseded, and may be deleted.
//! - It *starts* a claim, as after a failover. Earlier copies may have other writes, and are kept.

use std::mem;

use super::{
    Move, MoveFailure, OperationOutcome, OperationPhase, OperationSource, SnapshotId, Volume,
    VolumeOperation, VolumeState,
};
use crate::{NodeId, Timestamp};

/// What a volume is doing. It is derived from the record, and never stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// The home has the data, and nothing is about to change that.
    Idle,
    /// The volume has no home, so the next task starts without its data.
    Released,
    /// No node has the data, and tasks wait for a restore.
    Missing,
    /// A move is queued, or copies the data while the tasks run.
    Copying,
    /// A move stops the tasks, and sends their last writes.
    Switching,
    /// A restore or conversion prepares new data while the tasks run.
    Staging,
    /// A restore or conversion stops the tasks, and installs the new data.
    Replacing,
    /// The new home turns its replica into the volume, after a failover or a move.
    Promoting,
}

impl Volume {
    /// Returns the activity. A move or an operation hides the activity during which it started.
    pub fn activity(&self) -> Activity {
        if self.is_being_replaced() {
            Activity::Replacing
        } else if self.extensions.operation.is_some() {
            Activity::Staging
        } else if self.body.is_frozen() {
            Activity::Switching
        } else if self.body.moving.is_some() {
            Activity::Copying
        } else if self.extensions.awaits_restore {
            Activity::Missing
        } else if self.body.home.is_none() {
            Activity::Released
        } else if self.pending_promotion().is_some() {
            Activity::Promoting
        } else {
            Activity::Idle
        }
    }

    /// Returns the node that is the home once the activity has succeeded.
    pub fn destination(&self) -> Option<NodeId> {
        let installer = self
            .extensions
            .operation
            .as_ref()
            .map(|operation| operation.node);
        let target = self.body.moving.map(|moving| moving.to);
        installer.or(target).or(self.body.home)
    }

    /// Returns when a restore, a failover or a new claim last discarded writes.
    pub fn rewound_at(&self) -> Option<Timestamp> {
        let restore = self
            .extensions
            .outcome
            .as_ref()
            .filter(|own| !own.is_conversion && own.error.is_none());
        let is_reclaimed =
            self.body.epoch == self.body.first_epoch && self.body.since > self.meta.created_at;
        restore
            .map(|own| own.at)
            .max(is_reclaimed.then_some(self.body.since))
    }

    /// Returns whether the last restore or failover has discarded what was written at `time`.
    pub fn has_lost_writes_of(&self, time: Timestamp) -> bool {
        let restore = self.extensions.outcome.as_deref();
        let restore = restore.filter(|own| own.error.is_none());
        let replication = self.extensions.replication.as_ref();
        let failover = replication.and_then(|own| own.last_failover.as_ref());

        let restored = restore.and_then(|own| Some((own.at, own.data_at?)));
        let last = restored.max(failover.map(|own| (own.at, own.data_at)));
        last.is_some_and(|(at, data_at)| data_at < time && time < at)
    }

    /// Returns the snapshot that the home must clone before any task starts.
    pub fn pending_promotion(&self) -> Option<SnapshotId> {
        let record = self.extensions.replication.as_ref()?;
        if record.epoch == self.body.epoch {
            return record.promotion;
        }
        self.finished_handover().map(|(_, snapshot)| snapshot)
    }

    /// Returns the move and the snapshot by which replication has created the current epoch.
    pub fn finished_handover(&self) -> Option<(Move, SnapshotId)> {
        let handover = self.extensions.replication.as_ref()?.handover;
        handover.filter(|(moving, _)| moving.epoch == self.body.epoch)
    }

    /// Makes `home` the home. With `was_found`, it has a copy, which becomes the current data.
    pub fn claim(&mut self, home: NodeId, epoch: u64, was_found: bool, now: Timestamp) {
        self.start_claim(Some(home), epoch, now);
        self.body.was_found = was_found;
    }

    /// Gives up the home.
    pub fn release(&mut self, now: Timestamp) {
        self.start_claim(None, self.body.last_epoch + 1, now);
    }

    /// Makes the node of a replica the home.
    pub fn fail_over(&mut self, to: NodeId, epoch: u64, now: Timestamp) {
        self.end_operation(Some("the volume has failed over".to_owned()), now);
        self.start_claim(Some(to), epoch, now);
        self.body.has_data = true;
    }

    /// Records a move, and reserves its epoch.
    pub fn begin_move(&mut self, moving: Move) {
        self.body.last_epoch = moving.epoch;
        self.body.moving = Some(moving);
        if moving.is_requested {
            self.body.failure = None;
        }
    }

    /// Makes the target of the move the home.
    pub fn finish_move(&mut self, now: Timestamp) {
        if let Some(moving) = self.body.moving {
            self.continue_claim(moving.to, moving.epoch, now);
        }
    }

    /// Ends the move, and leaves its source as the home.
    pub fn abort_move(&mut self, error: Option<String>, now: Timestamp) {
        let earlier = self.body.failure.as_ref().map_or(0, |last| last.attempts);
        let failed = self.body.moving.take().zip(error);
        self.body.failure = failed.map(|(moving, message)| MoveFailure {
            to: moving.to,
            at: now,
            attempts: earlier.saturating_add(1),
            message,
        });
    }

    /// Records a restore or conversion, and reserves its epoch.
    pub fn begin_operation(&mut self, mut operation: VolumeOperation) {
        operation.overridden = self.extensions.operation.take().and_then(|earlier| {
            let is_undecided =
                earlier.phase == OperationPhase::Installing && self.body.home == Some(earlier.node);
            if is_undecided {
                Some(earlier)
            } else {
                earlier.overridden
            }
        });

        self.body.last_epoch = operation.epoch;
        self.extensions.awaits_restore |= self.body.home.is_none();
        self.extensions.operation = Some(Box::new(operation));
    }

    /// Makes the copy that the operation has installed the current data.
    pub fn finish_operation(&mut self, now: Timestamp) {
        let Some(&VolumeOperation { node, epoch, .. }) = self.extensions.operation.as_deref()
        else {
            return;
        };
        self.end_operation(None, now);

        // A lost home may return with writes that the backup lacks.
        if self.body.home != Some(node) {
            self.start_claim(Some(node), epoch, now);
        }
        self.continue_claim(node, epoch, now);
    }

    /// Ends the operation with an error. An installation that it has overridden continues, because
    /// the home may return with that epoch.
    pub fn fail_operation(&mut self, error: String, at: Timestamp) {
        let overridden = self
            .extensions
            .operation
            .as_mut()
            .and_then(|own| own.overridden.take());
        self.end_operation(Some(error), at);
        self.extensions.operation = overridden;
    }

    /// Replaces the operation in progress, if any, with its outcome.
    fn end_operation(&mut self, error: Option<String>, at: Timestamp) {
        if let Some(operation) = self.extensions.operation.take() {
            self.extensions.outcome = Some(Box::new(OperationOutcome {
                epoch: operation.epoch,
                at,
                is_conversion: operation.source == OperationSource::Conversion,
                data_at: operation.data_at,
                error,
            }));
        }
    }

    /// Records the moves that restored managers have missed. They used epochs up to `last_epoch`.
    pub fn catch_up(&mut self, home: NodeId, epoch: u64, last_epoch: u64, now: Timestamp) {
        self.continue_claim(home, epoch, now);
        self.body.last_epoch = last_epoch.max(epoch);
    }

    fn start_claim(&mut self, home: Option<NodeId>, epoch: u64, now: Timestamp) {
        self.end_activity(now);
        self.body = VolumeState::new(home, epoch, mem::take(&mut self.body.users), now);
    }

    fn continue_claim(&mut self, home: NodeId, epoch: u64, now: Timestamp) {
        self.end_activity(now);
        (self.body.home, self.body.epoch) = (Some(home), epoch);
        (self.body.has_data, self.body.since) = (true, now);
    }

    /// Ends everything that was based on the previous epoch.
    fn end_activity(&mut self, now: Timestamp) {
        let error = "the volume was released or got another home".to_owned();
        self.end_operation(Some(error), now);
        self.extensions.awaits_restore = false;
        (self.body.moving, self.body.failure) = (None, None);
    }
}
