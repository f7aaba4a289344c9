//! Compares the copies of a volume that nodes report with the volume's record.

use std::sync::Arc;

use shoal_types::object::{Node, VolumeCopy};

use super::State;

impl State {
    /// Returns the copies that may hold data which no other copy has, including the home's.
    ///
    /// This excludes empty copies, and those that a move has superseded or is creating.
    pub fn distinct_copies(&self, name: &str) -> impl Iterator<Item = (&Arc<Node>, VolumeCopy)> {
        let claim = self.volume(name).map(|volume| &volume.body);

        self.volume_copies(name).filter(move |(_, copy)| {
            let is_redundant = claim.is_some_and(|claim| {
                claim.supersedes(copy.epoch) || claim.moving.is_some_and(|m| m.epoch == copy.epoch)
            });
            !copy.has_options && !copy.is_empty && !is_redundant
        })
    }

    /// Returns the newest copy from a move or claim that the record does not know. Such a copy
    /// appears when the managers are restored from a backup.
    pub fn newer_copy(&self, name: &str) -> Option<(&Arc<Node>, VolumeCopy)> {
        let last_epoch = self.volume(name)?.body.last_epoch;

        self.distinct_copies(name)
            .filter(|(_, copy)| copy.epoch > last_epoch)
            .max_by_key(|(_, copy)| copy.epoch)
    }
}
