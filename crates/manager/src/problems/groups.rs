//! The placement problems that involve no claimed volume: stray host paths, and tasks that cannot
//! leave a drained node.

use shoal_types::{
    TaskState,
    object::{Node, NodeState},
    spec::Availability,
};

use super::{
    cluster::BRIEFLY,
    findings::{Findings, node_name, quoted},
    problem::ProblemKind,
    volumes::DRAIN_DELAY,
};
use crate::volumes::groups::stray_files;

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    for stray in stray_files(state) {
        let kind = if stray.is_split {
            ProblemKind::VolumeSplit
        } else {
            ProblemKind::VolumeLeftBehind
        };
        let command = format!("shoal service ps {}", quoted(&stray.service.spec.name));
        findings
            .add(kind, &stray.path.to_string_lossy(), &stray.message, command)
            .affects(stray.service)
            .delay(BRIEFLY);
    }

    for node in state.nodes() {
        if node.spec.availability == Availability::Drain && node.status.state != NodeState::Down {
            check_drain(findings, node);
        }
    }
}

/// Finds a start-first task that keeps running because its successor does not start.
fn check_drain(findings: &mut Findings<'_>, node: &Node) {
    let state = findings.state;
    let mut tasks = state.tasks_on(node.id);
    let Some(task) = tasks.find(|t| t.desired.wants_run() && t.status.state == TaskState::Running)
    else {
        return;
    };

    let others = state.tasks_in_slot(task.service, &task.slot);
    let successors = others.filter(|other| {
        other.meta.created_at > task.meta.created_at && !other.status.err.is_empty()
    });
    let is_command = state.service(&task.service).is_some_and(|service| {
        crate::volumes::commands::deadline(state, service, task, findings.now).is_some()
    });
    let wait = if is_command {
        "it is a one-time command, which may finish first"
    } else {
        "its successor is not running yet"
    };
    let cause = successors
        .max_by_key(|successor| successor.meta.created_at)
        .map_or(wait, |successor| &successor.status.err);

    let message = format!(
        "is drained, but still runs a task of {}: {cause}",
        task.service_name
    );
    let command = format!("shoal service ps {}", quoted(&task.service_name));
    findings
        .add(
            ProblemKind::DrainUnfinished,
            &node_name(state, node),
            &message,
            command,
        )
        .delay(DRAIN_DELAY);
}
