//! Finds the services whose replicas would all be lost with one node, although another has room.

use std::{cell::LazyCell, time::Duration};

use super::{
    findings::{Findings, node_name, quoted},
    problem::ProblemKind,
    tasks::is_running,
};
use crate::{
    balance::tasks::has_local_data,
    orchestrate::relief::{is_movable, original, should_spread},
    schedule::{NodeIndex, Spread, is_healthy},
};

/// How long the leader may take to spread the replicas. It covers the retry of a failed move.
const DELAY: Duration = Duration::from_mins(10);

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    if state
        .nodes()
        .filter(|node| is_healthy(node))
        .nth(1)
        .is_none()
    {
        return;
    }

    let index = LazyCell::new(|| NodeIndex::new(state));
    for service in state
        .services()
        .filter(|s| s.replicas() > Some(1) && should_spread(state, s))
    {
        // A move counts only when it is complete, so that its retries do not resolve the problem.
        let tasks = state
            .tasks_of(service.id)
            .filter(|task| is_running(state, task) && original(state, task).is_none());
        let tasks: Vec<_> = tasks.collect();
        let [first, _, ..] = tasks[..] else { continue };
        let host = first.node.and_then(|id| state.node(&id));
        let Some(host) = host.filter(|_| tasks.iter().all(|task| task.node == first.node)) else {
            continue;
        };

        let targets = Spread::new(&index, service, first).targets();
        let Some(target) = targets.iter().find(|node| node.id != host.id) else {
            continue;
        };
        let cause = if has_local_data(state, service) {
            "they write files outside volumes, which an update discards"
        } else if is_movable(state, service) {
            "automatic moves have failed or must wait"
        } else {
            "only an update moves them, because they have anonymous volumes or may not overlap"
        };
        let message = format!(
            "all {} running replicas are on {}, although {} has room: {cause}",
            tasks.len(),
            node_name(state, host),
            node_name(state, target)
        );
        let verb = if has_local_data(state, service) {
            "ps"
        } else {
            "update --force"
        };
        let command = format!("shoal service {verb} {}", quoted(&service.spec.name));
        findings
            .add_service(
                ProblemKind::ReplicasConcentrated,
                service,
                &message,
                command,
            )
            .delay(DELAY);
    }
}
