//! Stops the migrations of a cancelled deployment.

use std::{collections::BTreeMap, time::Duration};

use shoal_api_types::wire::{AbortRequest, Service, TaskState};

use super::{context::Context, retry::retry, survey::snapshot, wait::Wait};
use crate::{
    error::{Result, failed},
    model::stack::Stack,
    plan::running::Running,
};

/// A node reports the end of a task within a second, unless it is down.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Returns when no migration runs. Their services remain as after a failure, if that is possible.
pub(crate) async fn run(cx: &Context, stack: &Stack<'_>) -> Result {
    let history = retry(cx, async |_| Ok(cx.deployment_history(stack.0).await?)).await?;
    // Without a lease, the deployment has ended, and a running migration is not its own.
    let Some(active) = history.active else {
        return Ok(());
    };

    let (mut stopped, mut is_first) = (BTreeMap::new(), true);
    let wait = Wait::within(cx, TIMEOUT).until(async |is_late| {
        let now = &snapshot(cx, stack).await?;
        let running = Running {
            now,
            since: active.since,
        };
        let (open, request): (Vec<_>, _) = (running.open_migrations().collect(), running.abort());

        for service in &open {
            if stopped
                .insert(service.id.clone(), Service::clone(service))
                .is_none()
            {
                cx.line(format!("Stopping {}", service.spec.name))?;
            }
        }
        if is_first || !request.stop.is_empty() {
            cx.abort_tasks(stack.0, &request).await?;
            is_first = false;
        }

        for service in running
            .migrations()
            .filter(|own| stopped.contains_key(&own.id))
        {
            // A program may exit with status 0 after the signal. The next deployment would then
            // take its migration for done.
            let mut tasks = running.new_tasks(service);
            let looks_done = tasks.any(|task| task.status.state == TaskState::Complete);
            let is_open = open.iter().any(|own| own.id == service.id);
            if looks_done || (is_open && (is_late || running.would_run_again(service))) {
                remove(cx, service).await?;
                if is_open && is_late {
                    cx.note(format!(
                        "WARNING: {} may still run, because its node does not answer",
                        service.spec.name
                    ));
                }
            }
        }
        Ok((open.is_empty() || is_late).then_some(()))
    });
    Box::pin(wait).await
}

/// Ends the database sessions that the tasks of an undone deployment have left.
pub(crate) async fn sweep(cx: &Context, stack: &Stack<'_>) {
    // The undo has succeeded all the same.
    let _ = cx.abort_tasks(stack.0, &AbortRequest::default()).await;
}

async fn remove(cx: &Context, service: &Service) -> Result {
    match cx.remove_service(&service.id).await {
        Err(error) if !error.is_not_found() => {
            Err(failed("remove", "service", &service.spec.name)(error))
        }
        _ => Ok(()),
    }
}
