//! How the cluster's replicated state survives, and how its managers agree on it.
//!
//! - [`State`] and [`Command`]: what is replicated, and what changes it (`crates/state`).
//! - [`Store`]: the state of one member of a Raft group, on disk and in agreement with the others.
//! - [`Peers`]: how its messages get to other members; [`Router`] does it within a process.
//!
//! ```text
//! propose ─► raft ─► write-ahead log ─► disk ──┐ committed
//!              │                               ▼
//!              └──── peers ─► other members   machine ─► state(), watch(), changes()
//!                                              └─► snapshot files
//! ```
//! What it keeps true: no lock is held over a round trip. A proposal that was answered with `Ok` survives
//! everything that leaves a majority of disks. What a disk holds is sealed under a key that is not on
//! it. It decides nothing, and knows no agent and no API.
//! openraft is known here alone and shows nowhere outside.

mod config;
mod feed;
mod key;
mod log;
mod machine;
mod peers;
mod raft;
mod record;
mod seal;
mod snapshot;
mod store;
mod stored;
#[cfg(test)]
mod tests;
mod wal;

pub use config::{RaftTuning, StoreConfig, TuningError};
pub use feed::{Commit, Commits, RecvError, TooOld};
pub use key::{DataKey, KeyError};
pub use peers::{Lane, Line, NoPeers, Peer, PeerError, Peers, Router, SnapshotBody};
pub use shoal_state::{
    AddressOwner, Applied, Change, Command, ObjectChange, Rejection, State, StoredObject, Table,
};
pub use snapshot::SnapshotError;
pub use store::{
    AnswerError, BootstrapError, Leadership, Member, MemberHealth, MembershipError, OpenError,
    ProposeError, ReadError, SnapshotRequestError, StorageError, Store, StoreStats,
};
pub use wal::WalError;
