//! Tasks that were killed while they were still finishing their work.

use shoal_types::{TaskCause, object::Service};

use super::{failures::WINDOW, findings::Findings, problem::ProblemKind};

/// A program that ignores its stop signal is killed at every update, so that is not a problem.
pub(super) fn check(findings: &mut Findings<'_>, service: &Service) {
    let grace = service.spec.task.container.stop_grace;
    let killed = findings.state.tasks_of(service.id).filter(|task| {
        // A longer grace period is the fix.
        task.status.cause() == Some(TaskCause::KilledWhileStopping)
            && task.spec.container.stop_grace >= grace
    });
    let Some(at) = killed.map(|task| task.meta.updated_at).max() else {
        return;
    };

    if findings.is_before(at.after(WINDOW)) {
        let seconds = grace.as_secs();
        let message = format!(
            "a task did not stop within its grace period, and was killed, so its work may be \
             incomplete. Give it more than {seconds}s (stop_grace_period in a Compose file)"
        );
        let command = format!(
            "shoal service update --stop-grace-period {}s {}",
            (seconds * 6).max(60),
            service.spec.name
        );
        findings
            .add_service(ProblemKind::TaskKilled, service, &message, command)
            .since(at);
    }
}
