//! Pure decisions about the replicas of protected volumes, and about failover.
//!
//! `unit` derives the sets of volumes that replicate together. For each, the leader has a `tracker`
//! with the results of its term. From these, `roles` and `lease` compute the stored `record`, and
//! `rounds`, `audit` and `failover` list the `jobs` for the nodes. `replicator` combines them.
//!
//! Every change replaces a volume's record at a known version, so the state rejects a decision
//! that is based on outdated replicas, leases or epochs.

mod audit;
mod failover;
mod guests;
mod jobs;
mod lease;
mod record;
mod replicator;
mod roles;
mod rounds;
#[cfg(test)]
mod simulation;
mod tracker;
mod unit;

pub use self::{
    failover::{FailoverError, FailoverPlan, FailoverRequest},
    record::pending_promotion,
    tracker::ReplicaProgress,
    unit::failover_obstacle,
};
pub(crate) use self::{
    guests::{closed_nodes, exclusion},
    jobs::{Answer, Call, Fault, Outcome},
    record::{awaits_rounds, has_replica, replica_nodes, replicated_volumes},
    replicator::{Proposal, Replicator},
    tracker::Now,
    unit::{escapes_fence, has_successor},
};
