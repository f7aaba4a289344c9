//! Loads the deployments and variables of a view, which the overview lacks.

use std::{convert::Infallible, time::Duration};

use futures_util::future::join;
use shoal_api_types::{
    client::{Client, Filters},
    wire::{DeploymentHistory, ProjectRestoreRequest, Service},
};
use shoal_project::{
    model::{pre_start, stack::Stack, variables::Layout},
    ops::control,
};
use shoal_types::{object::AccessRole, spec::STACK_LABEL, variable::PLACEHOLDER};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::load::{ApiError, call};
use crate::{
    deployer,
    job::Job,
    location::{Location, View},
    views::{Data, Details, Frame, Points},
};

const INTERVAL: Duration = Duration::from_secs(3);
/// Every node reads its files for the requests.
const REQUESTS_INTERVAL: Duration = Duration::from_secs(10);
/// The output of a migration should appear as it is written.
const DEPLOYING_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn load(api: &Client, frame: &Frame) -> Details {
    let location = &frame.location;
    let (deployments, services) = join(deployments(api, location), services(api, location)).await;
    let mut details = Details {
        deployments,
        ..Details::default()
    };

    if (location.view.is_of_stack() || location.job == Some(Job::Decide))
        && frame.viewer.role >= AccessRole::Read
    {
        details.follow = call(api.follow_status(&location.name)).await.ok();
    }
    if location.view == View::Stack && frame.viewer.role >= AccessRole::Deploy {
        let stored = call(api.variables(&location.name))
            .await
            .unwrap_or_default();
        let specs: Vec<_> = services
            .iter()
            .map(|own| &own.spec)
            .filter(|spec| !pre_start::is_job(spec))
            .collect();
        let stack = Stack(&location.name);
        let layout = Layout::of(&stack, &specs);
        let pending = specs.iter().flat_map(|spec| layout.pending(spec, &stored));
        details.pending_variables = pending.map(str::to_owned).collect();
        details.scopes = (stored.iter())
            .map(|own| (own.spec.name.clone(), own.spec.service.clone()))
            .collect();
        details.variables = stored
            .into_iter()
            .map(|variable| (variable.spec.name, true))
            .collect();
    }
    if location.view == View::Requests {
        let hours = jiff::SignedDuration::from_hours(if location.day { 24 } else { 1 });
        let since = (jiff::Timestamp::now() - hours).as_second().to_string();
        let found = call(api.stack_requests(&location.name, &[], &since, "")).await;
        details.requests = Some(found.map_err(|error| error.to_string()));
    }
    if location.view == View::Points {
        details.restore = call(api.project_restore_status(&location.name)).await.ok();
    }

    for service in &services {
        let containers = service.spec.task_template.container_spec.iter();
        for entry in containers.flat_map(|container| &container.env) {
            let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
            *details.variables.entry(name.to_owned()).or_default() |= value.contains(PLACEHOLDER);
        }
        if let Some(previous) = &service.previous_spec
            && location.view != View::Stack
        {
            details.reverted = deployer::describe(&service.spec, previous);
        }
    }
    details
}

pub(super) async fn follow(api: &Client, frame: &Frame, data: &watch::Sender<Data>) -> Infallible {
    loop {
        let history = data.borrow().details.deployments.clone();
        let is_deploying = history.iter().flatten().any(|own| own.active.is_some());
        sleep(if frame.location.view == View::Requests {
            REQUESTS_INTERVAL
        } else if is_deploying {
            DEPLOYING_INTERVAL
        } else {
            INTERVAL
        })
        .await;
        let details = load(api, frame).await;
        if data.borrow().details != details {
            data.send_modify(|data| data.details = details);
        }
    }
}

/// The points are loaded once. Reading them can take many requests to the backup target.
pub(super) async fn points(api: &Client, location: &Location) -> Option<Result<Points, String>> {
    if location.view != View::Points {
        return None;
    }

    let loaded = if location.point.is_empty() {
        api.restore_points(&location.name)
            .await
            .map(Points::List)
            .map_err(|error| ApiError::from(error).to_string())
    } else {
        let request = ProjectRestoreRequest {
            point: location.point.clone(),
            partial: true,
            ..ProjectRestoreRequest::default()
        };
        deployer::plan_restore(api, &location.name, request)
            .await
            .map(Points::Plan)
    };
    Some(loaded)
}

async fn deployments(
    api: &Client,
    location: &Location,
) -> Option<Result<DeploymentHistory, String>> {
    if !matches!(
        location.view,
        View::Stack | View::Deployments | View::Requests | View::Points
    ) {
        return None;
    }
    let mut history = call(api.deployment_history(&location.name)).await;
    if let Ok(DeploymentHistory {
        entries,
        active: Some(active),
        ..
    }) = &mut history
        && let Some(entry) = entries.first_mut()
    {
        let output = timeout(INTERVAL, control::output(api, &location.name, active)).await;
        entry.migrations = output.ok().and_then(Result::ok).unwrap_or_default();
    }
    Some(history.map_err(|error| error.to_string()))
}

/// A view is useful without its variables, so a failure here is not an error.
async fn services(api: &Client, location: &Location) -> Vec<Service> {
    let name = &location.name;
    match location.view {
        View::Service | View::Logs => call(api.service(name, false)).await.into_iter().collect(),
        View::Stack => {
            let filters = Filters::default().with("label", format!("{STACK_LABEL}={name}"));
            call(api.services(&filters, false))
                .await
                .unwrap_or_default()
        }
        _ => Vec::new(),
    }
}
