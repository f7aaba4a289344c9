//! Reports the tasks that a change has killed in the middle of their work.

use shoal_api_types::wire::{Service, Task};
use shoal_types::TaskCause;

use super::context::Context;
use crate::model::stack::Stack;

/// Warns about the tasks among `earlier` that have been killed since, while they were stopping.
/// `shoal status` has them too, so a failed request does not fail the change.
pub(crate) async fn report(
    cx: &Context,
    stack: &Stack<'_>,
    services: &[Service],
    earlier: &[Task],
) {
    let was_alive = |task: &Task| {
        let mut all = earlier.iter();
        all.any(|old| old.id == task.id && !old.status.state.is_terminal())
    };
    let mut tasks = cx.tasks(&stack.filters()).await.unwrap_or_default();
    tasks.retain(|task| {
        TaskCause::from_text(&task.status.message) == Some(TaskCause::KilledWhileStopping)
            && was_alive(task)
    });

    for service in services {
        if tasks.iter().any(|task| task.service_id == service.id) {
            cx.note(format!(
                "WARNING: a task of {} was killed after its grace period, so its last work may be \
                 unfinished. To give it more time, raise stop_grace_period",
                service.spec.name
            ));
        }
    }
}
