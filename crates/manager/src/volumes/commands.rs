//! Decides how long a drain or a move waits for a one-time command, such as a migration. An
//! interrupted command would start again on data that it has partly changed.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{LeaseState, Service, Task, kind},
    spec::{RestartCondition, stack_of},
};

/// The age up to which a job's task may finish.
const JOB_TIMEOUT: Duration = Duration::from_mins(10);
/// The same for a service that is never restarted. It is shorter, because such a task may never end.
const ONE_SHOT_TIMEOUT: Duration = Duration::from_mins(2);
/// The same while the deployment that has started the task is running.
const DEPLOYMENT_TIMEOUT: Duration = Duration::from_hours(1);

/// Returns until when `task` may stay on its node, or `None` if it gets no more time.
pub(crate) fn deadline(
    state: &State,
    service: &Service,
    task: &Task,
    now: Timestamp,
) -> Option<Timestamp> {
    let (spec, created_at) = (&service.spec, task.meta.created_at);
    let is_server = !spec.endpoint.ports.is_empty() || !spec.extensions.routes.is_empty();
    let timeout = if spec.mode.is_job() {
        JOB_TIMEOUT
    } else if spec.task.restart.condition == RestartCondition::None && !is_server {
        ONE_SHOT_TIMEOUT
    } else {
        return None;
    };

    let leased_until = stack_of(&spec.labels)
        .and_then(|stack| state.get_by_name::<kind::Lease>(stack))
        .filter(|lease| lease.meta.created_at <= created_at)
        .and_then(|lease| lease.body.renewed_at)
        .map(|renewed_at| {
            renewed_at
                .after(LeaseState::EXPIRY)
                .min(created_at.after(DEPLOYMENT_TIMEOUT))
        });
    leased_until
        .max(Some(created_at.after(timeout)))
        .filter(|deadline| now < *deadline)
}
