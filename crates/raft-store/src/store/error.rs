//! The errors that the methods of a store return.

use std::{io, path::PathBuf};

use shoal_state::Rejection;
use shoal_transport::codec::EncodeError;
use shoal_types::RaftId;

use crate::{config::TuningError, disk::DiskError};

/// The reason why a store cannot be opened. The directory is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Tuning(#[from] TuningError),
    #[error(transparent)]
    Io(#[from] DiskError),
    #[error("{} is in use by another daemon; stop that one first, or choose another directory", dir.display())]
    InUse { dir: PathBuf },
    #[error(
        "there is no cluster state in {} to recover; initialize a new cluster instead",
        dir.display()
    )]
    NoGroup { dir: PathBuf },
    #[error("failed to read the raft log")]
    Log(#[source] DiskError),
    #[error("failed to read the snapshot of the cluster state")]
    Snapshot(#[source] DiskError),
    #[error("failed to start raft with the data in {}: {reason}", dir.display())]
    Raft { dir: PathBuf, reason: String },
}

/// The reason why a requested snapshot was not written.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotRequestError {
    #[error("the store is shut down")]
    Stopped,
    #[error("timed out waiting for the snapshot to be written; retrying in the background")]
    Timeout,
}

/// The reason why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// The preconditions of the command do not hold. Nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// This member is not the leader. Nothing changed; send the command to the leader.
    #[error("this manager is not the leader{}", named(leader))]
    NotLeader { leader: Option<RaftId> },
    /// The store was shut down. Nothing changed.
    #[error("the store is shut down")]
    Stopped,
    /// This member cannot write to its disk. The command had no effect, unless the log failed while this command was being
    /// written.
    #[error("failed to store the cluster state")]
    Storage(#[source] StorageError),
    /// The command exceeds the size limit. Nothing changed.
    #[error("the change has {bytes} bytes, which exceeds the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// The majority did not respond in time, or the leader changed. The command may or may not take effect, possibly later.
    /// Check the state before retrying.
    #[error("timed out waiting for a majority of managers; the change may or may not take effect")]
    Timeout,
}

/// A failure of this member's disk.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("failed to encode the change")]
    Encode(#[source] EncodeError),
    #[error(
        "not enough disk space for the next raft log segment; writes resume once disk space is free"
    )]
    NoRoom(#[source] io::Error),
    #[error("the disk of the only manager cannot be written to; repair its file system")]
    Unwritable(#[source] io::Error),
    #[error("the raft log is no longer writable; repair the disk and restart the daemon")]
    Log(#[source] io::Error),
    #[error("raft has stopped on this manager: {reason}; restart the daemon")]
    Stopped { reason: String },
}

/// The reason why a linearizable read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("this manager is not the leader{}", named(leader))]
    NotLeader { leader: Option<RaftId> },
    #[error("the store is shut down")]
    Stopped,
    #[error("failed to read the cluster state")]
    Storage(#[source] StorageError),
    #[error("timed out waiting for a majority of managers")]
    Timeout,
}

#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error("the store is shut down")]
    Stopped,
    #[error("failed to store the cluster state")]
    Storage(#[source] StorageError),
    #[error("timed out waiting for the only raft member to become leader")]
    Timeout,
}

/// The reason why a membership change failed.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error("this manager is not the leader{}", named(leader))]
    NotLeader { leader: Option<RaftId> },
    #[error("raft member {id} does not exist")]
    NoMember { id: RaftId },
    #[error("raft member {id} is the only voter and cannot be removed")]
    LastVoter { id: RaftId },
    #[error("another membership change is in progress")]
    InProgress,
    #[error(
        "raft member {id} already exists with the address {known:?}, not {given:?}; change its address \
         or remove it first"
    )]
    OtherAddress {
        id: RaftId,
        known: String,
        given: String,
    },
    /// The new member did not respond, so it was removed again.
    #[error(
        "raft member {id} did not answer at {addr:?}; check that it is running and reachable from this manager, then add it again"
    )]
    NoAnswer { id: RaftId, addr: String },
    #[error(
        "raft member {id} did not answer at {addr:?}, and could not be removed from the group; remove it or make it reachable"
    )]
    LeftBehind {
        id: RaftId,
        addr: String,
        #[source]
        source: Box<Self>,
    },
    #[error(
        "removing this manager would leave {voters} managers of which {} reachable; {needed} are \
         needed for a quorum: bring the others back first",
        count_is(*reachable)
    )]
    WouldLoseQuorum {
        voters: usize,
        reachable: usize,
        needed: usize,
    },
    #[error(
        "{reachable} of {voters} managers {} reachable, {needed} are needed for a quorum: bring the others back, or create a new cluster from this manager",
        if *reachable == 1 { "is" } else { "are" }
    )]
    NoQuorum {
        voters: usize,
        reachable: usize,
        needed: usize,
    },
    #[error("the membership change was refused: {reason}")]
    Refused { reason: String },
    #[error("the store is shut down")]
    Stopped,
    #[error("failed to store the cluster state")]
    Storage(#[source] StorageError),
    /// The change may still take effect.
    #[error("the membership change timed out")]
    Timeout,
}

fn named(leader: &Option<RaftId>) -> String {
    leader.map_or_else(String::new, |leader| {
        format!("; the leader is raft member {leader}")
    })
}

fn count_is(count: usize) -> String {
    format!("{count} {}", if count == 1 { "is" } else { "are" })
}
