//! Runs all operations on volumes against modelled nodes, with random faults. It checks that:
//!
//! 1. a task starts only on the current data, and on one instant of all its volumes;
//! 2. a former home acknowledges no write after a newer epoch has started;
//! 3. the promoted snapshot exists, and lacks no more than the promised writes;
//! 4. every acknowledged write remains on some node, even if a restore has replaced it;
//! 5. each action is requested in each activity, and none starts against the life cycle's table;
//! 6. the plan of a deployment and the leader agree on automatic failover;
//! 7. a project never runs partly restored, and the point for an undo has the replaced data.
//!
//! `SHOAL_SEEDS` selects the seeds, such as `0..20000`. With `SHOAL_TRACE`, each change is printed.

mod agent;
mod disk;
mod interactions;
mod ledger;
mod outcome;
mod points;
mod project;
mod random;
mod replication;
mod requests;
mod scenarios;
mod work;
mod world;

use shoal_raft_store::State;
use shoal_types::NodeId;

/// Returns the state of a healthy cluster, and the node with its replica.
pub(super) fn replicated_state() -> (State, NodeId) {
    let (world, _, replica) = scenarios::cluster("auto");
    (world.state, replica)
}
