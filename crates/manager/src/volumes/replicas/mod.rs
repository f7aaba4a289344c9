//! Pure decisions about the replicas of protected volumes, and about failover.
//!
//! `unit` derives the sets of volumes that replicate together. For each, the leader has a `tracker`
//! with the results of its term. From these, `roles` and `lease` compute the stored record, and
//! `rounds`, `audit` and `failover` list the `jobs` for the nodes. `replicator` combines them.
//!
//! Every change replaces a volume's record at a known version, so the state rejects a decision
//! that is based on outdated replicas, leases or epochs.
//!
//! In a failover, the leader asks the replicas for their complete, flushed snapshots, and one
//! command stores the new home, epoch and snapshot. The new home then clones that snapshot, and a
//! new leader repeats this request. When the former home returns, it saves its data as a diverged
//! snapshot and becomes a replica. Diverged data is never deleted automatically.

mod audit;
mod failover;
pub(super) mod jobs;
pub(super) mod lease;
pub(super) mod replicator;
pub(super) mod request;
mod roles;
mod rounds;
pub(super) mod tracker;
pub(super) mod unit;

pub(crate) use self::{
    jobs::{Answer, Call, Fault, Outcome},
    lease::replicated_volumes,
    replicator::{Proposal, Replicator},
    tracker::Now,
    unit::has_successor,
};
pub use self::{
    request::{FailoverError, FailoverPlan, FailoverRequest},
    tracker::ReplicaProgress,
    unit::failover_obstacle,
};
pub(crate) use super::fence::guests::{closed_nodes, exclusion};
