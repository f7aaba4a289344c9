//! Finds the lost cluster's data on the new servers, and compares it with the backups.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Timestamp,
    object::{Node, ReplicaState, SnapshotId, Volume},
    wire::backup::Backup,
};

use super::nodes::is_same_server;
use crate::volumes::{
    sets::{self, members::ServiceGroup},
    sources::origin,
};

/// The complete snapshots of each replica on the new servers, by node and volume.
pub(super) type Rounds = BTreeMap<(NodeId, String), Vec<SnapshotId>>;

/// A copy of a volume on a server that has survived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Survivor {
    pub(super) node: NodeId,
    /// The epoch of the data in the lost cluster.
    pub(super) epoch: u64,
    /// The snapshot of a replica. Without one, the node was the home.
    pub(super) round: Option<SnapshotId>,
}

impl Survivor {
    /// Returns the time of a replica's data. A home has every write.
    pub fn time(&self) -> Option<Timestamp> {
        Some(Timestamp::EPOCH.after(Duration::from_millis(self.round?.sequence)))
    }

    /// Within an epoch, the times of rounds and of backups are by the same clock: the home's.
    fn rank(&self) -> (u64, Timestamp) {
        (self.epoch, self.time().unwrap_or(Timestamp(i64::MAX)))
    }

    pub(super) fn outranks(&self, backup: &Backup) -> bool {
        self.rank() >= (backup.epoch, backup.time)
    }
}

pub(super) struct Search<'a> {
    pub(super) lost: &'a State,
    pub(super) state: &'a State,
    pub(super) rounds: &'a Rounds,
}

impl Search<'_> {
    /// Returns the newest sound copy of the volume. `backup` is its newest backup.
    pub(super) fn newest(&self, name: &str, backup: Option<&Backup>) -> Option<Survivor> {
        // An earlier run has chosen a backup, so a copy may be the result of its restore.
        let record = self.state.volume(name).map(|own| &own.extensions);
        if record.is_some_and(|own| own.awaits_restore || own.outcome.is_some()) {
            return None;
        }

        let copies = self.state.nodes().flat_map(|node| {
            let found = [self.own_copy(node, name, backup), self.replica(node, name)];
            found
                .into_iter()
                .flatten()
                .filter(move |copy| self.is_related(node, name, copy.epoch, backup))
        });
        copies.max_by_key(|copy| (copy.rank(), copy.node))
    }

    /// Returns the IDs that the server had in the lost cluster.
    fn former_ids(&self, node: &Node) -> Vec<NodeId> {
        let nodes = self.lost.nodes().filter(|old| is_same_server(old, node));
        nodes.map(|old| old.id).collect()
    }

    /// An epoch that no backup knows counts only on a server of the lost cluster. On another one,
    /// it comes from a drill or from an unrelated volume of the same name.
    fn is_related(&self, node: &Node, name: &str, epoch: u64, backup: Option<&Backup>) -> bool {
        let old = self.lost.volume(name);
        let is_known = old.is_some_and(|old| epoch <= old.body.epoch)
            || backup.is_some_and(|backup| backup.epoch == epoch);
        old.is_none_or(|old| epoch >= origin(old))
            && (is_known || !self.former_ids(node).is_empty())
    }

    fn own_copy(&self, node: &Node, name: &str, backup: Option<&Backup>) -> Option<Survivor> {
        let copy = node.description.extensions.volumes.get(name)?;
        let old = self.lost.volume(name);
        let was_home = |old: &Volume| {
            old.body
                .home
                .is_some_and(|home| self.former_ids(node).contains(&home))
        };
        // A copy that was claimed while in use gets its epoch only from the next task.
        let adopted = old.filter(|old| !old.body.has_data && was_home(old));
        let epoch = adopted.map_or(copy.epoch, |old| copy.epoch.max(old.body.epoch));

        let current = old.filter(|old| old.body.epoch == epoch);
        let replication = current.and_then(|old| old.extensions.replication.as_ref());
        let is_damaged = replication.is_some_and(|record| record.damage.is_some());
        let is_emptied = copy.is_empty && backup.is_some_and(|backup| backup.files > 0);
        let is_saved = backup.is_some_and(|backup| backup.epoch == epoch);
        // Any other copy may be the result of a failed move.
        let was_used = current.is_some() || is_saved || copy.has_task_data || copy.was_sent;
        (was_used && !copy.has_options && !is_damaged && !is_emptied).then_some(Survivor {
            node: node.id,
            epoch,
            round: None,
        })
    }

    pub(super) fn replica(&self, node: &Node, name: &str) -> Option<Survivor> {
        let rounds_of = |name: &str| self.rounds.get(&(node.id, name.to_owned()));
        let (rounds, old) = (rounds_of(name)?, self.lost.volume(name));
        if let Some(record) = old.and_then(|old| old.extensions.replication.as_ref())
            && self
                .former_ids(node)
                .iter()
                .any(|id| record.replicas.get(id) == Some(&ReplicaState::Damaged))
        {
            return None;
        }

        // The last round may have arrived for only some volumes of the group.
        let group = ServiceGroup::of_volume(self.lost, name);
        let members = old.map(|old| sets::of_group(self.lost, old, group.as_ref()).names());
        let is_complete = |round: &SnapshotId| {
            let mut lists = members.iter().flatten().filter_map(|name| rounds_of(name));
            lists.all(|list| list.iter().any(|other| other.sequence == round.sequence))
        };
        let round = *rounds
            .iter()
            .max_by_key(|round| (is_complete(round), **round))?;
        Some(Survivor {
            node: node.id,
            epoch: round.epoch,
            round: Some(round),
        })
    }
}
