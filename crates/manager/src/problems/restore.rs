//! Finds the volumes that may be outdated, because a node has not reported since a restore.
//!
//! If a volume got a new home without a move, only that node knows it. Tasks do not wait for the
//! missing nodes, because a new cluster is usually forced after some nodes were lost for good.

use std::time::Duration;

use super::{
    cluster::BRIEFLY,
    findings::{Findings, node_name},
    problem::ProblemKind,
    volumes::list,
};
use crate::volumes::{split, unreported_nodes};

/// For this long after a restore, the problem is listed without a delay. Later, the delay hides
/// nodes that have just started and have no assignments yet.
const RECENT: Duration = Duration::from_mins(1);

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    let Some(cluster) = state.cluster().filter(|cluster| cluster.epoch > 0) else {
        return;
    };
    let missing = unreported_nodes(state);
    let mut missing: Vec<String> = missing.map(|node| node_name(state, node)).collect();
    if missing.is_empty() {
        return;
    }

    missing.sort();
    let message = format!(
        "may be outdated: a new cluster was forced, and a newer copy may be on a node that has not reported since ({}). \
         Bring each node back, or run \"shoal node rm NODE\" if it is lost",
        list(&missing)
    );
    let is_recent = findings.now.since(cluster.meta.updated_at) < RECENT;
    let delay = if is_recent { Duration::ZERO } else { BRIEFLY };

    for service in state.services() {
        let tasks = state
            .tasks_of(service.id)
            .filter(|task| task.node.is_some());
        for name in tasks.flat_map(|task| split::single_copies(state, task)) {
            findings
                .add(
                    ProblemKind::VolumeUnconfirmed,
                    &name,
                    &message,
                    "shoal node ls".to_owned(),
                )
                .affects(service)
                .delay(delay);
        }
    }
}
