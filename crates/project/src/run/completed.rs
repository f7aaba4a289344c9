//! Finds the one-shot services that have succeeded.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::{Client, Filters},
    wire::{Service, Task, TaskState},
};
use shoal_types::Timestamp;

use super::{context::Context, converge, retry::concurrently, watch::last_lines};
use crate::{
    error::{Error, Result, ServiceFailure},
    model::{desired::Desired, existing::Existing, spec, stack::Stack, step::Operation},
    plan::completed::have_succeeded,
    translate::one_shot::{restarts_automatically, serves},
};

/// Returns the names of the one-shot services that have their own restart policy and have succeeded.
pub async fn find(api: &Client, existing: &Existing) -> Result<BTreeSet<String>> {
    let stopped = existing.services.iter().filter(|service| {
        let spec = &service.spec;
        spec::has_stopped(service) && !restarts_automatically(spec) && !serves(spec)
    });
    let lookups = stopped.map(async |service| {
        let filters = Filters::default()
            .with("service", &service.id)
            .with("_up-to-date", "true");
        let has_succeeded = have_succeeded(api.tasks(&filters).await?);
        Ok(has_succeeded.then(|| service.spec.name.clone()))
    });

    let names = concurrently(lookups).await.into_iter();
    names.filter_map(Result::transpose).collect()
}

/// Returns the names of the migrations and jobs that have started after `time`, and succeeded.
pub(crate) async fn since(
    cx: &Context,
    desired: &Desired,
    existing: &Existing,
    time: Timestamp,
) -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for old in &existing.services {
        let name = &old.spec.name;
        let is_command = desired.must_complete(name)
            || (old.spec.runs_when_updated() && desired.has_service(name));
        if is_command && has_run_since(cx, old, time).await? {
            // A command that is still running must not be stopped halfway.
            match converge::wait(cx, name, true, Operation::Completion).await {
                Ok(()) => drop(names.insert(name.clone())),
                Err(Error::Message(_)) => check_not_failed(cx, old, time).await?,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(names)
}

pub(crate) async fn has_run_since(
    api: &Client,
    service: &Service,
    time: Timestamp,
) -> Result<bool> {
    Ok(!tasks_since(api, service, time).await?.is_empty())
}

/// Fails if the command has ended with an error of its own after `time`. It may have changed data,
/// so only one that was killed or lost runs again.
pub(crate) async fn check_not_failed(cx: &Context, service: &Service, time: Timestamp) -> Result {
    for task in tasks_since(cx, service, time).await? {
        if task.status.state == TaskState::Failed
            && task
                .status
                .container_status
                .iter()
                .any(|own| (1..128).contains(&own.exit_code))
        {
            return Err(Error::Service(Box::new(ServiceFailure {
                service: service.spec.name.clone(),
                details: last_lines(cx, &task).await,
                cause: task.status.err,
                task: Some(task.id),
            })));
        }
    }
    Ok(())
}

async fn tasks_since(api: &Client, service: &Service, time: Timestamp) -> Result<Vec<Task>> {
    let mut tasks = api
        .tasks(&Filters::default().with("service", &service.id))
        .await?;
    tasks.retain(|task| task.created_at.0 > Some(time));
    Ok(tasks)
}

/// Returns whether a restore or a failover may have discarded what `job` has written.
pub(super) async fn was_discarded(api: &Client, stack: &Stack<'_>, job: &Service) -> Result<bool> {
    match api.deployments(stack.0).await {
        Err(error) if matches!(error.status(), Some(404 | 501)) => Ok(false),
        found => Ok(found?
            .rewound_at
            .is_some_and(|at| at.to_jiff() > job.updated_at.to_jiff())),
    }
}
