//! Finds the services whose tasks wait because the nodes or networks have no room for them.

use shoal_types::{
    TaskCause, TaskState,
    object::{Service, Task},
    spec::ServiceMode,
};

use super::{
    findings::Findings,
    problem::ProblemKind,
    tasks::{is_running, list_tasks},
};

/// Returns whether `service` lacks room.
///
/// Other missing replicas are reported after a delay, because they may still start. These do not.
pub(super) fn check(findings: &mut Findings<'_>, service: &Service) -> bool {
    let state = findings.state;
    let wanted = || {
        let tasks = state.tasks_of(service.id);
        tasks.filter(|task| task.desired.wants_run())
    };
    let lacks_room = |task: &Task| {
        task.status.state < TaskState::Running && task.status.cause() == Some(TaskCause::NoRoom)
    };
    let Some(first) = wanted().find(|task| lacks_room(task)) else {
        return false;
    };

    let running = wanted().filter(|task| is_running(state, task)).count() as u64;
    let desired = service.replicas().unwrap_or(running + 1);
    let message = if running < desired {
        format!(
            "{running} of {desired} replicas are running: {}",
            first.status.err
        )
    } else {
        format!("a task cannot be replaced: {}", first.status.err)
    };

    // A service without room for its first replicas is not the cause of the shortage.
    let fitting = wanted().filter(|task| task.node.is_some() && !lacks_room(task));
    let fitting = fitting.count() as u64;
    let command = match service.replicas() {
        Some(replicas) if (1..replicas).contains(&fitting) => {
            let earlier = service
                .previous
                .as_ref()
                .and_then(|own| match own.spec.mode {
                    ServiceMode::Replicated { replicas } => Some(replicas),
                    _ => None,
                });
            let count = earlier.filter(|count| (1..fitting).contains(count));
            format!(
                "shoal service scale {}={}",
                service.spec.name,
                count.unwrap_or(fitting)
            )
        }
        _ => list_tasks(service),
    };
    findings.add_service(ProblemKind::ReplicasMissing, service, &message, command);
    true
}
