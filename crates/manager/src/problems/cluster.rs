//! The problems of the swarm, its nodes, its volumes and its alerts.

use std::{cmp::Reverse, time::Duration};

use shoal_types::{
    TaskState, Timestamp,
    object::{Node, NodeState, Volume, kind},
    spec::{Availability, VolumePolicy},
    wire::{Farewell, RouterStatus},
};

use super::{
    findings::{Findings, node_name, quoted},
    problem::{Problem, ProblemKind},
};
use crate::liveness;

/// A disk is reported from the first percentage on, until it falls below the second.
const DISK_PERCENT: (u64, u64) = (85, 83);
const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(5);
/// A report that was delayed looks like a slow clock, so several reports must agree.
const CLOCK_DELAY: Duration = Duration::from_secs(25);
/// Covers a router that is restarting, and a task that is about to be placed.
const BRIEFLY: Duration = Duration::from_secs(5);
/// Commands that select or discard data appear only in messages, next to their consequences.
const LIST_VOLUMES: &str = "shoal volume ls --cluster";

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    check_quorum(findings);
    for node in state.nodes() {
        if node.status.state == NodeState::Down {
            check_down(findings, node);
        } else {
            check_router(findings, node);
            check_machine(findings, node);
        }
    }
    for volume in state.volumes() {
        check_waiting(findings, volume);
        check_left_behind(findings, volume);
    }
    for alert in state.list::<kind::Alert>() {
        if let Some(failure) = &alert.body.failure {
            let message = format!("failed to deliver the alert: {}", failure.message);
            let command = format!("shoal alert test {}", quoted(&alert.name));
            findings
                .add(ProblemKind::AlertFailing, &alert.name, &message, command)
                .since(failure.since);
        }
    }
}

fn check_quorum(findings: &mut Findings<'_>) {
    let managers = findings.state.nodes().filter(|node| node.manager.is_some());
    let (down, up): (Vec<_>, Vec<_>) =
        managers.partition(|node| node.status.state == NodeState::Down);
    let total = down.len() + up.len();
    if let Some(since) = down.iter().map(|node| node.status.since).max()
        && up.len() <= total / 2 + 1
    {
        let message = format!(
            "only {} of {total} managers are up: if another one fails, nothing can be changed",
            up.len()
        );
        let command = "shoal node ls --filter role=manager".to_owned();
        findings
            .add(ProblemKind::QuorumAtRisk, Problem::SWARM, &message, command)
            .since(since);
    }
}

fn check_down(findings: &mut Findings<'_>, node: &Node) {
    // A drained node is under maintenance.
    if node.spec.availability == Availability::Drain {
        return;
    }
    let name = node_name(findings.state, node);
    let has_left = node.status.message == liveness::message(NodeState::Down, Some(Farewell::Leave));
    let action = if has_left { "rm" } else { "ps" };
    let message = format!("is down: {}", node.status.message);
    let command = format!("shoal node {action} {name}");
    findings
        .add(ProblemKind::NodeDown, &name, &message, command)
        .since(node.status.since);
}

fn check_router(findings: &mut Findings<'_>, node: &Node) {
    if let Some(RouterStatus::Failed { reason }) = &node.description.extensions.router {
        let name = node_name(findings.state, node);
        let message = format!("serves no routes: {reason}");
        let command = "shoal route ls".to_owned();
        findings
            .add(ProblemKind::RouterFailed, &name, &message, command)
            .delay(BRIEFLY);
    }
}

fn check_machine(findings: &mut Findings<'_>, node: &Node) {
    let (state, usage) = (findings.state, findings.usage);
    let Some(report) = usage.node(node.id) else {
        return;
    };
    if let Some(percent) = report.disk_percent().filter(|p| *p >= DISK_PERCENT.1) {
        let name = node_name(state, node);
        if percent >= DISK_PERCENT.0 || findings.was_found(ProblemKind::DiskFull, &name) {
            let message = format!(
                "the disk of its data root is {percent}% full; run the command on that node"
            );
            let command = "shoal system df".to_owned();
            findings.add(ProblemKind::DiskFull, &name, &message, command);
        }
    }
    let (sent, received): (Timestamp, Timestamp) = (report.usage.at, report.received_at);
    let offset = sent.since(received).max(received.since(sent));
    if offset > MAX_CLOCK_OFFSET {
        let direction = if sent > received {
            "ahead of"
        } else {
            "behind"
        };
        let message = format!(
            "its clock is {} seconds {direction} the leader's; run the command on both nodes",
            offset.as_secs()
        );
        let (name, command) = (node_name(state, node), "timedatectl status".to_owned());
        findings
            .add(ProblemKind::ClockSkew, &name, &message, command)
            .delay(CLOCK_DELAY);
    }
}

/// Finds a task that waits because its volume's home is lost.
fn check_waiting(findings: &mut Findings<'_>, volume: &Volume) {
    let state = findings.state;
    let home = match volume.body.home.map(|home| state.node(&home)) {
        Some(None) => format!(
            "a node that was removed. Import a backup on a node, then select it with \"shoal volume home {} NODE\"",
            quoted(&volume.name)
        ),
        Some(Some(node)) if node.status.state == NodeState::Down => {
            format!(
                "{}, which is down. Bring that node back",
                node_name(state, node)
            )
        }
        _ => return,
    };
    let users = volume.body.users.keys();
    let mut users = users.filter_map(|name| state.service_named(name));
    let waiting = users.find(|service| {
        let mut tasks = state.tasks_of(service.id);
        tasks.any(|task| task.status.state == TaskState::Pending && task.desired.wants_run())
    });
    if let Some(service) = waiting {
        let message = format!(
            "{} waits for its data on {home}. If the data is lost for good, \"shoal volume release {}\" starts the \
             service with an empty or outdated volume",
            service.spec.name,
            quoted(&volume.name)
        );
        let command = LIST_VOLUMES.to_owned();
        findings
            .add(ProblemKind::VolumeWaiting, &volume.name, &message, command)
            .affects(service)
            .delay(BRIEFLY);
    }
}

/// Finds the copies of earlier claims, which remain when a task has started without its data or a user has selected a copy.
///
/// It recommends none of them, because the state does not record whether a move of an earlier claim has superseded a copy.
fn check_left_behind(findings: &mut Findings<'_>, volume: &Volume) {
    let (state, claim) = (findings.state, &volume.body);
    let Some(home) = claim.home.and_then(|home| state.node(&home)) else {
        return;
    };
    let mut users = claim.users.keys();
    let Some(service) = users.find_map(|name| state.service_named(name)) else {
        return;
    };
    let earlier = state.volume_copies(&volume.name).filter(|(node, copy)| {
        node.id != home.id && !copy.has_options && (1..claim.first_epoch).contains(&copy.epoch)
    });
    let mut holders: Vec<_> = earlier
        .map(|(node, copy)| (Reverse(copy.epoch), node_name(state, node)))
        .collect();
    holders.sort();
    let holders: Vec<String> = holders.into_iter().map(|(_, name)| name).collect();
    let others = match holders.as_slice() {
        [] => return,
        [only] => format!("another copy is on {only}"),
        _ => format!("other copies are on {} (newest first)", holders.join(", ")),
    };
    let (user, home) = (&service.spec.name, node_name(state, home));
    let name = quoted(&volume.name);
    // With a stricter policy than `prefer`, only a user's command makes a task switch to another copy.
    let is_selected = claim.was_found && state.volume_policy(&service.spec) > VolumePolicy::Prefer;
    let (kind, switch) = if is_selected {
        (ProblemKind::VolumeCopyUnused, String::new())
    } else {
        let switch = format!(
            " If {user} lacks data, \"shoal volume home {name} NODE\" switches to a copy, which may be outdated."
        );
        (ProblemKind::VolumeLeftBehind, switch)
    };
    let message = format!(
        "{user} uses the volume on {home}, and {others}.{switch} To delete a copy for good, run on its node: \
         shoal rm $(shoal ps -aq --filter volume={name}); shoal volume rm {name}"
    );
    findings
        .add(kind, &volume.name, &message, LIST_VOLUMES.to_owned())
        .affects(service)
        .since(claim.since);
}
