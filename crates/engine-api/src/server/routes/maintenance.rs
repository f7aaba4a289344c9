//! Starts and ends the maintenance of a stack.

use std::collections::BTreeSet;

use axum::extract::Path;
use shoal_manager::{State, maintenance_of};
use shoal_types::{
    object::{EventKind, MaintenanceState, NodeState, Service, project::MaintenanceMode},
    spec::{Cidr, Route, STACK_LABEL, pages},
};

use super::{deployment_history::person, deployments::check_stack, traffic::services_of};
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
    },
    swarm::Control,
    wire,
};

const MAX_MESSAGE: usize = 1000;
const MAX_ALLOWED: usize = 100;

pub(crate) async fn start(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    query: Query,
    Json(spec): Json<wire::MaintenanceSpec>,
) -> ApiResult<Json<wire::MaintenanceChanged>> {
    check_stack(&caller, "name", &stack)?;
    let body = parse(spec)?;
    let manager = backend.manager()?;
    let state = manager.state().await?;
    let mut changed = describe(&state, &stack)?;
    if changed.urls.is_empty() {
        return Err(ApiError::bad_request(format!(
            "stack {stack} has no routes, and maintenance does not cover published ports: add x-routes to a service"
        )));
    }

    let services = services_of(&state, &stack);
    changed.warnings = services
        .iter()
        .flat_map(|service| gaps(&state, service, &body))
        .collect();
    Box::pin(manager.set_maintenance(&stack, Some(&body))).await?;
    if !changed.was_on {
        let by = person(&caller, query.text("user"));
        manager
            .note_event(&stack, &by, EventKind::Maintenance, "on")
            .await;
    }
    confirm(&manager, changed).await
}

pub(crate) async fn end(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::MaintenanceChanged>> {
    check_stack(&caller, "name", &stack)?;
    let manager = backend.manager()?;
    let state = manager.state().await?;
    let changed = describe(&state, &stack)?;

    Box::pin(manager.set_maintenance(&stack, None)).await?;
    if changed.was_on {
        let by = person(&caller, query.text("user"));
        manager
            .note_event(&stack, &by, EventKind::Maintenance, "off")
            .await;
    }
    confirm(&manager, changed).await
}

pub(super) fn show((stack, maintenance): (&str, &MaintenanceMode)) -> wire::Maintenance {
    wire::Maintenance {
        stack: stack.to_owned(),
        since: maintenance.since.into(),
        message: maintenance.page.message.clone(),
        allow: maintenance
            .page
            .allow
            .iter()
            .map(ToString::to_string)
            .collect(),
    }
}

fn parse(spec: wire::MaintenanceSpec) -> ApiResult<MaintenanceState> {
    let invalid = |field: &str, fix: String| {
        ApiError::bad_request(format!("invalid {}: {fix}", field.to_lowercase())).with_field(field)
    };
    let wire::MaintenanceSpec { message, allow } = spec;
    if message.chars().count() > MAX_MESSAGE
        || message.contains(|c: char| c.is_control() && c != '\n')
    {
        return Err(invalid(
            "Message",
            format!("use at most {MAX_MESSAGE} printable characters"),
        ));
    }
    if allow.len() > MAX_ALLOWED {
        return Err(invalid(
            "Allow",
            format!("use at most {MAX_ALLOWED} addresses or ranges"),
        ));
    }

    let allow: Result<Vec<Cidr>, _> = allow.iter().map(|text| text.parse::<Cidr>()).collect();
    let allow = allow.map_err(|error| invalid("Allow", error.to_string()))?;
    Ok(MaintenanceState { message, allow })
}

fn describe(state: &State, stack: &str) -> ApiResult<wire::MaintenanceChanged> {
    let services = services_of(state, stack);
    let was_on = state
        .project(stack)
        .is_some_and(|own| own.body.maintenance.is_some());
    if services.is_empty() && !was_on {
        return Err(ApiError::not_found("stack", stack));
    }

    let routes = services.iter().flat_map(|service| service.routes());
    let urls: BTreeSet<String> = routes.map(Route::url).collect();
    Ok(wire::MaintenanceChanged {
        was_on,
        urls: urls.into_iter().collect(),
        ..wire::MaintenanceChanged::default()
    })
}

/// Describes the ways in which visitors of `service` miss the page or its message.
fn gaps(state: &State, service: &Service, body: &MaintenanceState) -> Vec<String> {
    let (spec, mut gaps) = (&service.spec, Vec::new());
    let name = &spec.name;
    for port in service.endpoint.iter().flat_map(|endpoint| &endpoint.ports) {
        let number = if port.published == 0 {
            port.target
        } else {
            port.published
        };
        gaps.push(format!(
            "port {number}/{} of {name} stays open: maintenance does not cover published ports",
            port.protocol
        ));
    }

    for route in &spec.extensions.routes {
        let is_shared = state.routes().any(|(owner, other)| {
            (&other.host, &other.path) == (&route.host, &route.path)
                && other.weight != Some(0)
                && owner.spec.labels.get(STACK_LABEL) != spec.labels.get(STACK_LABEL)
                && maintenance_of(state, owner).is_none()
        });
        if is_shared {
            gaps.push(format!(
                "{} shows no maintenance page: a service outside the stack shares it by weight, and gets all its requests",
                route.url()
            ));
        }
    }

    let hides_message = pages::of(&spec.labels)
        .any(|(page, html)| page == pages::MAINTENANCE && !html.contains(pages::PLACEHOLDER));
    if hides_message && !body.message.is_empty() {
        gaps.push(format!(
            "the maintenance page of {name} does not show the message: add {} to it",
            pages::PLACEHOLDER
        ));
    }
    gaps
}

/// Waits for the routers, also if nothing has changed: an earlier request may have timed out.
async fn confirm(
    manager: &Control,
    mut changed: wire::MaintenanceChanged,
) -> ApiResult<Json<wire::MaintenanceChanged>> {
    for node in manager.await_routers().await {
        let name = &node.description.hostname;
        if node.status.state == NodeState::Down {
            changed.warnings.push(format!(
                "node {name} is down. If its router still runs, it answers as before until the node reconnects"
            ));
        } else {
            changed.unconfirmed.push(name.clone());
        }
    }
    Ok(Json(changed))
}
