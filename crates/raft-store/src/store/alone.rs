//! Forces a new single-member group from one survivor of a group that lost its quorum.
//!
//! Without a majority, Raft cannot agree on anything, including a membership change. An operator therefore makes the
//! decision, and this module appends a log entry that makes the survivor the only member.
//!
//! Invariants:
//! - All log entries are kept, even those not known to be committed, because some may have been acknowledged.
//! - The membership entry, a vote in a higher term and the new group number are written as one atomic record.
//! - Returning members of the old group cannot take over the new one, even if they elect a leader with a higher term. Every
//!   message carries the random group number, and messages from another group are rejected before Raft sees them. The new
//!   group never contacts the old members.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::mpsc,
};

use shoal_types::RaftId;

use super::error::OpenError;
use crate::{
    disk::DiskError,
    key::random,
    stored::{Ballot, Body, Item, Members, Point, SnapshotHead},
    wal::{Done, Wal},
};

/// The number of bytes to read from the log at once.
const READ_BYTES: usize = 4 << 20;

/// Returns a random, non-zero group number. Zero means "no group".
pub(super) fn new_group() -> u64 {
    u64::from_ne_bytes(random()).max(1)
}

/// Makes the member of `wal` the only one of a new group, unless it is alone already. Blocks on the
/// disk.
pub(super) fn make(
    wal: &Wal,
    snapshot: Option<&SnapshotHead>,
    dir: &Path,
    me: RaftId,
) -> Result<(), OpenError> {
    let io = |source| DiskError::io("create a new raft group in", dir)(source);
    let in_snapshot = snapshot.and_then(|head| head.last);
    if in_snapshot.map(|at| at.index) > wal.last().map(|at| at.index) {
        // The log ends before the snapshot, because nothing was written after the snapshot was received.
        wal.purge(in_snapshot.expect("it is greater than something"))
            .map_err(io)?;
    }
    let Some(last) = wal.last() else {
        return Err(OpenError::NoGroup {
            dir: dir.to_owned(),
        });
    };
    let members = last_members(wal).map_err(io)?;
    let members = members.or_else(|| snapshot.map(|head| head.members.clone()));
    let alone = alone(me, &members.unwrap_or_default());
    let Some(alone) = alone else {
        return Ok(());
    };
    let marks = wal.marks();
    let term = marks.vote.map_or(0, |vote| vote.term).max(last.term) + 1;
    let vote = Ballot {
        term,
        candidate: me.0,
        committed: true,
    };
    let item = Item {
        at: Point {
            term,
            leader: me.0,
            index: last.index + 1,
        },
        body: Body::Members(alone),
    };
    let group = new_group();
    let (done, told) = mpsc::channel();
    let tell = Done::new(move |result| {
        let _ = done.send(result);
    });
    wal.leave_alone(group, vote, item, tell).map_err(io)?;
    let written = told.recv();
    written
        .unwrap_or_else(|_| Err(io::ErrorKind::BrokenPipe.into()))
        .map_err(io)?;
    tracing::warn!(
        dir = %dir.display(),
        term,
        group.from = marks.group.map(|group| format!("{group:016x}")),
        group.to = format!("{group:016x}"),
        "created a new raft group with this manager as its only member"
    );
    Ok(())
}

/// Returns a membership with only `me`, or `None` if `me` is already the only member.
fn alone(me: RaftId, members: &Members) -> Option<Members> {
    let addr = members.addresses.get(&me.0).cloned().unwrap_or_default();
    let alone = Members {
        configs: vec![BTreeSet::from([me.0])],
        addresses: BTreeMap::from([(me.0, addr)]),
    };
    (alone != *members).then_some(alone)
}

/// Returns the last membership in the log.
fn last_members(wal: &Wal) -> io::Result<Option<Members>> {
    let mut found = None;
    let mut from = 0;
    loop {
        let items = match wal.read(from, u64::MAX, READ_BYTES) {
            Ok(items) => items,
            Err(disk) => disk.run()?,
        };
        let Some(last) = items.last() else {
            return Ok(found);
        };
        from = last.at.index + 1;
        let members = items.into_iter().rev().find_map(|item| match item.body {
            Body::Members(members) => Some(members),
            Body::Blank | Body::Command(_) => None,
        });
        found = members.or(found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forcing_a_new_cluster_removes_all_other_members() {
        let members = |configs: &[&[u64]], addresses: &[u64]| Members {
            configs: configs
                .iter()
                .map(|c| c.iter().copied().collect())
                .collect(),
            addresses: addresses
                .iter()
                .map(|id| (*id, format!("host{id}")))
                .collect(),
        };
        let only = members(&[&[1]], &[1]);
        assert_eq!(alone(RaftId(1), &only), None);
        for before in [
            members(&[&[1, 2, 3]], &[1, 2, 3]),
            members(&[&[1, 2], &[2, 3]], &[1, 2, 3]),
            members(&[&[1]], &[1, 2]),
            members(&[&[2]], &[1, 2]),
        ] {
            assert_eq!(alone(RaftId(1), &before), Some(only.clone()));
        }
    }
}
