//! Decides when the leader removes a one-off job. It uses only the state, so any leader can.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{TaskState, Timestamp, object::Service};

use crate::volumes::nodes;

/// A job is kept this long after a failure, so that its client can read the reason.
const REPORT_TIME: Duration = Duration::from_secs(5);
/// How long a job may wait for a node.
const PLACEMENT_TIMEOUT: Duration = Duration::from_mins(1);
/// How long its node may take to fetch the image.
const START_TIMEOUT: Duration = Duration::from_mins(30);

pub(crate) fn is_over(state: &State, job: &Service, now: Timestamp) -> bool {
    let Some(mark) = &job.spec.task.extensions.one_off else {
        return false;
    };
    if state.service(&mark.service).is_none() {
        return true;
    }

    // The clock may have been set back.
    let since = |time: Timestamp| now.since(time).max(time.since(now));
    let age = since(job.meta.created_at);
    let placed = state
        .tasks_of(job.id)
        .find_map(|task| Some((task, task.node?)));
    let Some((task, node)) = placed else {
        return age >= PLACEMENT_TIMEOUT;
    };

    let is_lost = nodes::is_lost(state, node);
    match task.status.state {
        TaskState::Complete | TaskState::Shutdown => true,
        ended if ended.is_terminal() => since(task.status.at) >= REPORT_TIME,
        TaskState::Running => is_lost,
        _ => is_lost || age >= START_TIMEOUT,
    }
}
