//! Stores the cluster's state durably and replicates it between managers with Raft.
//!
//! - [`State`] and [`Command`]: the replicated state and its changes (`crates/state`).
//! - [`Store`]: one member of a Raft group.
//! - [`Peers`]: the transport to other members. [`Router`] implements it within one process.
//!
//! ```text
//! propose ─► raft ─► write-ahead log ─► disk ──┐ committed
//!              │                               ▼
//!              └──── peers ─► other members   machine ─► state(), watch(), changes()
//!                                              └─► snapshot files
//! ```
//!
//! Invariants:
//! - No lock is held during a network round trip.
//! - A proposal that returned `Ok` survives any failure that leaves a majority of the disks intact.
//! - All data on disk is encrypted with a key that the caller provides.
//! - The crate makes no scheduling decisions, and knows nothing about agents or the API.
//! - No other crate uses openraft, and its types are not part of this crate's API.

mod config;
mod disk;
mod feed;
mod key;
mod log;
mod machine;
mod peers;
mod raft;
mod record;
mod router;
mod seal;
mod snapshot;
mod stalls;
mod store;
mod stored;
#[cfg(test)]
mod tests;
mod wal;

pub use config::{RaftTuning, StoreConfig, TuningError};
pub use disk::DiskError;
pub use feed::{Commit, Commits, RecvError};
pub use key::{DataKey, KeyError};
pub use peers::{Lane, Line, NoPeers, Peer, PeerError, Peers, SnapshotBody};
pub use router::Router;
pub use shoal_state::{
    AddressOwner, Applied, Change, Command, Demand, ObjectChange, Rejection, State, StoredObject,
    Table, VolumeChange, migrate, specs_of,
};

pub use stalls::STALL_WINDOW;
pub use store::{
    AnswerError, BootstrapError, Leadership, Member, MemberHealth, MembershipError, OpenError,
    ProposeError, ReadError, SnapshotRequestError, StorageError, Store, StoreStats,
};
