//! Services.

use axum::{
    extract::Path,
    response::{IntoResponse, Response},
};
use http::{HeaderMap, StatusCode};
use shoal_manager::{
    ControlError, State as Cluster, abandoned_tasks, inherit_from_service,
    limit_stored_credentials, mark_restored, projects::deployments::events,
};
use shoal_types::{
    NetworkId, TaskState,
    object::{Kind, NodeState, Service},
    spec::{
        Availability, ContainerOptions, ServiceMode, ServiceSpec, VolumePolicy, Zone, stack_of,
    },
};

use super::{
    deployment_history::person,
    holds,
    images::cluster::{is_substituted, is_token_build, pin_newest_build, set_origin},
    registry_auth::add_login,
    route_labels,
};
use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::{Json, registry_auth},
        error::{ApiError, ApiResult},
        find, names,
        query::Query,
    },
    wire,
};

const FILTERS: &[&str] = &["id", "label", "mode", "name", "runtime"];
/// The label in which a deployment stores the image's name from the Compose file.
const IMAGE_LABEL: &str = "com.docker.stack.image";

/// Resolves network names in one snapshot of the cluster state.
pub(super) struct Resolve<'a>(pub(super) &'a Cluster);

impl convert::Resolve for Resolve<'_> {
    fn network(&self, reference: &str) -> Option<NetworkId> {
        let own = find::builtin_network(reference);
        if own.is_some_and(|network| network.id == NetworkId::HOST.as_str()) {
            return Some(NetworkId::HOST);
        }
        find::network(self.0, reference).ok().map(|n| n.id)
    }

    fn time_zone(&self, name: &str) -> Option<Zone> {
        Zone::named(name)
    }
}

pub(crate) async fn list(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<axum::response::Response> {
    let manager = backend.manager()?;
    let filters = query.filters(FILTERS)?;
    filters.one_of_if_strict(
        "mode",
        &["replicated", "global", "replicated-job", "global-job"],
    )?;
    filters.one_of_if_strict("runtime", &["container", "plugin"])?;
    let state = manager.state().await?;
    let services = state.services().filter(|service| {
        caller.sees(&service.spec.labels)
            && !service.spec.is_one_off()
            && filters.prefix("id", service.id.as_str())
            && filters.prefix("name", &service.spec.name)
            && filters.labels("label", &redact::visible(&caller, &service.spec.labels))
            && filters.exact("mode", mode_name(service.spec.mode))
            && filters.exact("runtime", "container")
    });
    let with_status = query.flag("status");
    let services: Vec<_> = services.cloned().collect();
    let shown = services.into_iter().map(move |service| wire::Service {
        service_status: with_status.then(|| status(&state, &service)),
        ..show(&state, &caller, &service, false)
    });
    Ok(crate::server::list::respond(&backend, shown))
}

pub(super) fn check_runnable(spec: &shoal_types::spec::ServiceSpec) -> ApiResult<()> {
    shoal_engine::container::make::check_rootless_task(&spec.task)
        .map_err(|error| ApiError::bad_request(error.to_string()))
}

fn mode_name(mode: ServiceMode) -> &'static str {
    match mode {
        ServiceMode::Replicated { .. } => "replicated",
        ServiceMode::Global => "global",
        ServiceMode::ReplicatedJob { .. } => "replicated-job",
        ServiceMode::GlobalJob => "global-job",
    }
}

/// Returns the marks that a rollback or an undo restores with `service`. The lease has them.
fn restored_marks(
    state: &Cluster,
    lease: Option<shoal_types::object::LeaseId>,
    service: &str,
) -> ApiResult<Option<shoal_types::Confined>> {
    let Some(id) = lease else { return Ok(None) };
    let lease = state.get(id).ok_or_else(ApiError::lease_lost)?;
    Ok(lease.body.mark_of(service).cloned())
}

pub(super) fn show(
    state: &Cluster,
    caller: &Caller,
    service: &Service,
    defaults: bool,
) -> wire::Service {
    let prefix = |id| state.network(&id).map_or(32, |n| n.subnet.prefix());
    let mut shown = convert::service(service, defaults, &prefix);
    let project = stack_of(&service.spec.labels).and_then(|stack| state.project(stack));
    shown.hold = project.and_then(|own| own.body.hold.as_deref().cloned());
    // A deployment keeps the running image if this label is unchanged. It must not give a token's image the file's privileges.
    let named = service.spec.labels.get(IMAGE_LABEL);
    if caller.is_admin() && named.is_some_and(|name| is_substituted(&service.spec, name)) {
        shown.spec.labels.remove(IMAGE_LABEL);
    }

    // Release 0.3.0 stored a token's container options as plain labels. An undo or a rollback
    // submits this spec again, and must not activate them.
    let extensions = &service.spec.extensions;
    let has_options = service.spec.task.extensions.options != ContainerOptions::default();
    if extensions.confined.is_some() && !extensions.compose && !has_options {
        shown
            .spec
            .labels
            .retain(|label, _| !ContainerOptions::is_label(label));
    }
    redact::service(caller, shown)
}

/// Counts the running, desired and completed tasks.
pub(super) fn status(state: &Cluster, service: &Service) -> wire::ServiceStatus {
    status_of(state, service, state.tasks_of(service.id))
}

/// Like [`status`], for a caller that already has the service's `tasks`.
pub(super) fn status_of<'a>(
    state: &Cluster,
    service: &Service,
    tasks: impl Iterator<Item = &'a std::sync::Arc<shoal_types::object::Task>>,
) -> wire::ServiceStatus {
    let is_job = service.spec.mode.is_job();
    let current = tasks.filter(|task| {
        if service.spec.extensions.schedule.is_some() {
            task.extensions.run == service.extensions.runs.last
        } else if is_job {
            task.spec_version == service.spec_version
        } else {
            shoal_manager::shown_desired(state, task).wants_run()
        }
    });
    let (mut total, mut running, mut completed) = (0, 0, 0);
    for task in current {
        let node = task.node.and_then(|id| state.node(&id));
        let is_up = node.is_some_and(|node| node.status.state != NodeState::Down);
        total += 1;
        running += u64::from(is_up && task.status.state == TaskState::Running);
        completed += u64::from(is_job && task.status.state == TaskState::Complete);
    }
    let desired = match service.spec.mode {
        _ if service.extensions.asleep || service.is_held() => 0,
        ServiceMode::Replicated { replicas } => service.replicas().unwrap_or(replicas),
        ServiceMode::Global => total,
        ServiceMode::ReplicatedJob { max_concurrent, .. } => max_concurrent,
        ServiceMode::GlobalJob => {
            let active = state
                .nodes()
                .filter(|node| node.spec.availability == Availability::Active);
            (active.count() as u64).saturating_sub(completed)
        }
    };
    wire::ServiceStatus {
        running_tasks: running,
        desired_tasks: desired,
        completed_tasks: completed,
        failed_tasks: if is_job {
            abandoned_tasks(state, service).len() as u64
        } else {
            0
        },
    }
}

pub(crate) async fn inspect(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::Service>> {
    let state = backend.manager()?.state().await?;
    let service = find::service(&state, &id)?;
    let defaults = query.flag("insertDefaults");
    Ok(Json(show(&state, &caller, service, defaults)))
}

pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    query: Query,
    headers: HeaderMap,
    Json(mut spec): Json<wire::ServiceSpec>,
) -> ApiResult<Response> {
    convert::lower_service_values(&mut spec);
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let mut warnings = convert::service_warnings(&spec);
    let mut spec = convert::service_spec(spec, registry_auth(&headers), &Resolve(&state))?;
    if spec.name.is_empty() {
        spec.name = names::random();
    }
    set_origin(&state, &headers, None, &mut spec);
    check_runnable(&spec)?;
    let route_warning = route_labels::apply(&state, None, &mut spec)?;
    for warning in route_warning.into_iter().chain(volume_warning(&spec)) {
        warnings.get_or_insert_default().push(warning);
    }
    if let Some(confinement) = caller.confinement() {
        confinement.service(&state, &spec)?;
        confinement.mark(None, &mut spec);
    } else if let Some(recorded) = restored_marks(&state, backend.lease, &spec.name)? {
        mark_restored(&recorded, None, &mut spec);
    }
    if backend.lease.is_some() {
        inherit_from_service(&state, &mut spec, caller.is_admin());
    }
    caller.complete(&state, None, &mut spec);
    add_login(&state, &headers, None, &mut spec);
    super::stacks::admit(&backend, &caller, &state, &spec).await?;
    let id = match holds::of_creation(&query)? {
        Some(hold) => Box::pin(manager.create_held_service(spec, &hold)).await?,
        None => manager.create_service(spec).await?,
    };
    let created = wire::ServiceCreated {
        id: id.to_string(),
        warnings,
    };
    Ok((StatusCode::CREATED, Json(created)).into_response())
}

/// Warns a user who may expect `prefer` to start a task without its data.
fn volume_warning(spec: &ServiceSpec) -> Option<String> {
    let policy = spec.labels.get(VolumePolicy::LABEL)?;
    (policy == VolumePolicy::PREFER).then(|| {
        "the volume policy prefer is the same as follow: tasks wait for their data. For a cache, use any"
            .to_owned()
    })
}

pub(crate) async fn update(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
    mut headers: HeaderMap,
    Json(mut spec): Json<wire::ServiceSpec>,
) -> ApiResult<Json<wire::ServiceUpdated>> {
    convert::lower_service_values(&mut spec);
    let manager = backend.manager()?;
    let version = query.version("service")?;
    let rollback = match query.text("rollback") {
        "" | "none" => false,
        "previous" => true,
        other => {
            let message = format!("invalid rollback option {other:?}: expected previous");
            return Err(ApiError::bad_request(message));
        }
    };
    let state = manager.basis().await?;
    let service = find::service(&state, &id)?;
    let confinement = caller.confinement();
    if let Some(confinement) = confinement {
        confinement.owned(Kind::Service, &id, &service.spec.labels)?;
        // The checks below apply to this version, so the write must not succeed on a later one.
        if version != service.meta.version {
            let (kind, id) = (Kind::Service, service.id.to_string());
            return Err(ControlError::OutOfSequence { kind, id }.into());
        }
    }
    let auth = registry_auth(&headers);
    let has_own_auth = auth.is_some();
    // The job that a failed step has left may have older credentials than its service.
    let owner = backend
        .lease
        .and_then(|_| state.service_named(service.spec.pre_start_of()?));
    let is_step = owner.is_some_and(|owner| owner.spec.task.container.registry_auth.is_some());
    let auth = if has_own_auth || is_step {
        auth
    } else {
        stored_auth(service, query.text("registryAuthFrom"))?
    };
    let mut warnings = convert::service_warnings(&spec);
    // The name of a token's build may mean another image to an administrator.
    let is_other_namespace = caller.is_admin() && is_token_build(&service.spec);
    // A deployment has chosen its image, and a restart keeps the deployed one.
    let keeps_image = rollback || backend.lease.is_some() || query.flag("keepImage");
    if !keeps_image
        && !is_other_namespace
        && let Some(warning) = pin_newest_build(&mut headers, &service.spec, &mut spec)
    {
        warnings.get_or_insert_default().push(warning);
    }
    // An older client would drop the label, and with it the service's anonymous volumes.
    if let Some((key, prefix)) = service
        .spec
        .labels
        .get_key_value(shoal_types::anonymous::INHERITED_LABEL)
    {
        spec.labels
            .entry(key.clone())
            .or_insert_with(|| prefix.clone());
    }
    let mut spec = convert::service_spec(spec, auth, &Resolve(&state))?;
    if spec.name.is_empty() {
        spec.name.clone_from(&service.spec.name);
    }
    set_origin(&state, &headers, Some(&service.spec), &mut spec);
    if rollback {
        if let (Some(confinement), Some(previous)) = (confinement, &service.previous) {
            confinement.service(&state, &previous.spec)?;
        }
        manager.rollback_service(service.id, version).await?;
    } else {
        check_runnable(&spec)?;
        if let Some(warning) = route_labels::apply(&state, Some(service), &mut spec)? {
            warnings.get_or_insert_default().push(warning);
        }
        if let Some(confinement) = confinement {
            confinement.service(&state, &spec)?;
            confinement.mark(Some(&service.spec), &mut spec);
            if !has_own_auth {
                limit_stored_credentials(service, &mut spec);
            }
        } else if let Some(recorded) = restored_marks(&state, backend.lease, &spec.name)? {
            let adds_image = mark_restored(&recorded, Some(&service.spec), &mut spec);
            if adds_image && !has_own_auth {
                limit_stored_credentials(service, &mut spec);
            }
        }
        if backend.lease.is_some() {
            inherit_from_service(&state, &mut spec, caller.is_admin());
        }
        caller.complete(&state, Some(&service.spec), &mut spec);
        add_login(&state, &headers, Some(&service.spec), &mut spec);
        let on_hold = holds::of_update(&query)?;
        Box::pin(manager.update_service(service.id, version, spec, on_hold)).await?;
    }

    // An operation with a lease records itself.
    let after = manager.local_state().service(&service.id).cloned();
    if let Some(stack) = shoal_types::spec::stack_of(&service.spec.labels)
        && backend.lease.is_none()
        && manager.local_state().fork_of(stack).is_none()
        && let Some((kind, text)) = after.and_then(|after| events::of_update(service, &after))
    {
        let by = person(&caller, "");
        manager.note_event(stack, &by, kind, &text).await;
    }
    Ok(Json(wire::ServiceUpdated { warnings }))
}

/// Returns the registry credentials for an update that sends none.
fn stored_auth(service: &Service, from: &str) -> ApiResult<Option<String>> {
    match from {
        "" | "spec" => Ok(service.spec.task.container.registry_auth.clone()),
        "previous-spec" => {
            let previous = service.previous.as_ref().ok_or_else(|| {
                ApiError::bad_request("service does not have a previous spec (registryAuthFrom)")
            })?;
            Ok(previous.spec.task.container.registry_auth.clone())
        }
        other => Err(ApiError::bad_request(format!(
            "unsupported registryAuthFrom value {other:?}: expected spec or previous-spec"
        ))),
    }
}

pub(crate) async fn run(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Json<wire::RunStarted>> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let service = find::service(&state, &id)?;
    if let Some(confinement) = caller.confinement() {
        confinement.task(&state, &service.spec.task)?;
    }
    let number = manager.run_service(service.id).await?;
    Ok(Json(wire::RunStarted { number }))
}

pub(crate) async fn remove(backend: Backend, Path(id): Path<String>) -> ApiResult<()> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let service = find::service(&state, &id)?.id;
    manager.remove_service(service).await?;
    Ok(())
}
