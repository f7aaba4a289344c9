//! Running tasks that have lost a process because their node ran out of memory.

use super::{
    failures::{Failures, WINDOW},
    findings::{Findings, node_name},
    problem::ProblemKind,
    tasks::{SHOW_MEMORY_USE, is_running},
};

/// This precedes the checks of services, which would blame the task's limit.
pub(super) fn check(findings: &mut Findings<'_>, failures: &mut Failures) {
    let (state, usage) = (findings.state, findings.usage);
    for node in state.nodes() {
        let tasks = node
            .description
            .extensions
            .starved_tasks
            .iter()
            .filter_map(|id| state.task(id));
        for task in tasks.filter(|task| task.node == Some(node.id) && is_running(state, task)) {
            let (Some(service), Some(measured)) = (state.service(&task.service), usage.task(task))
            else {
                continue;
            };

            let killed_at = failures.note_oom_kills(task.id, measured.oom_kills, findings.now);
            if findings.is_before(killed_at.after(WINDOW)) {
                let message = format!(
                    "the kernel killed a process of a running task: {} ran out of memory",
                    node_name(state, node)
                );
                findings.add_service(
                    ProblemKind::OutOfMemory,
                    service,
                    &message,
                    SHOW_MEMORY_USE.to_owned(),
                );
            }
        }
    }
}
