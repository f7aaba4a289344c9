//! Applies changes to services.

use std::{mem, sync::Arc};

use shoal_types::{
    Desired, ServiceId, Shared, Version,
    image::repository_of,
    object::{Endpoint, Kind, PreviousSpec, RunStep, Service, Task, UpdateStatus, project::Hold},
    spec::{MountKind, PortConfig, PublishMode, ServiceSpec, TaskRoute, TaskSpec, stack_of},
};

use super::{project, run, transaction::Transaction};
use crate::{AddressOwner, ObjectChange, Rejection, State, rejection::check_version};

pub(super) fn create(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    spec: &ServiceSpec,
    endpoint: Option<&Endpoint>,
) -> Result<(), Rejection> {
    if tx.service(&id).is_some() {
        return Err(Rejection::exists(Kind::Service, id));
    }
    let endpoint = endpoint.filter(|endpoint| check_endpoint(tx, id, endpoint).is_ok());
    let mut service = Service {
        id,
        meta: tx.created(),
        spec: spec.clone(),
        spec_version: tx.version(),
        previous: None,
        endpoint: endpoint.cloned(),
        update: None,
        err: String::new(),
        extensions: Default::default(),
    };
    check_spec(tx, &service, spec)?;
    run::follow_spec(&mut service, None, tx.now());
    tx.set(ObjectChange::service(None, Some(Arc::new(service))));
    Ok(())
}

pub(super) fn import(tx: &mut Transaction<'_>, service: &Service) -> Result<(), Rejection> {
    if tx.service(&service.id).is_some() {
        return Err(Rejection::exists(Kind::Service, service.id));
    }
    check_spec(tx, service, &service.spec)?;
    if let Some(endpoint) = &service.endpoint {
        check_endpoint(tx, service.id, endpoint)?;
    }

    if let Some(stack) = stack_of(&service.spec.labels)
        && service.is_held()
        && project::stored_hold(tx, stack).is_none()
    {
        project::set_hold(tx, stack, Some(Hold::Stopped));
    }

    let mut service = service.clone();
    service.meta = tx.created();
    run::follow_spec(&mut service, None, tx.now());
    tx.set(ObjectChange::service(None, Some(Arc::new(service))));
    Ok(())
}

pub(super) fn update_spec(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    version: Version,
    spec: &ServiceSpec,
) -> Result<(), Rejection> {
    let service = tx.existing_service(id)?.clone();
    check_version(Kind::Service, id, service.meta.version, version)?;
    // The previous release has rejected this change, and its log must give the same state again.
    if service.spec.mode.is_other_kind(&spec.mode) && !tx.stores_projects() {
        return Err(Rejection::ModeChange { id });
    }
    let spec_version = tx.version();
    replace_spec(tx, service, spec.clone(), spec_version, None)
}

pub(super) fn roll_back(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    version: Version,
    status: &UpdateStatus,
) -> Result<(), Rejection> {
    let service = tx.existing_service(id)?.clone();
    check_version(Kind::Service, id, service.meta.version, version)?;
    let previous = service.previous.clone();
    let PreviousSpec { spec, version } = previous.ok_or(Rejection::NoPreviousSpec { id })?;
    // Restore the old spec version too, so that tasks created from the previous spec count as up to date again.
    replace_spec(tx, service, *spec, version, Some(status.clone()))
}

/// Replaces the service's spec with `spec`, and keeps the replaced spec as the previous one.
fn replace_spec(
    tx: &mut Transaction<'_>,
    before: Arc<Service>,
    spec: ServiceSpec,
    spec_version: Version,
    status: Option<UpdateStatus>,
) -> Result<(), Rejection> {
    check_spec(tx, &before, &spec)?;
    let (schedule, now) = (before.spec.extensions.schedule.clone(), tx.now());
    // No task fits another kind of mode, whose slots differ.
    if before.spec.mode.is_other_kind(&spec.mode) {
        for task in tx.tasks_of(before.id).cloned().collect::<Vec<_>>() {
            let after = Task {
                desired: Desired::Remove,
                ..Task::clone(&task)
            };
            tx.set(ObjectChange::task(Some(task), Some(Arc::new(after))));
        }
    }
    update_task_routes(tx, before.id, &spec);
    update(tx, before, |service| {
        // The new spec runs at once, so that a failed update is noticed.
        service.extensions.asleep = false;
        // Autoscaling continues across updates, unless the user sets another number of replicas.
        if spec.extensions.autoscale.is_none() || spec.mode != service.spec.mode {
            service.extensions.scaled_to = None;
        }
        service.previous = Some(PreviousSpec {
            spec: Box::new(mem::replace(&mut service.spec, spec)),
            version: mem::replace(&mut service.spec_version, spec_version),
        });
        // The first spec of a rename's new service lacks the mounts, so it must never run.
        service.previous = service.previous.take().filter(|_| service.is_published());
        service.update = status;
        run::follow_spec(service, schedule.as_ref(), now);
    });
    Ok(())
}

/// Gives the routes of `spec` to the service's tasks. A task with another container keeps the routes that it has, because
/// a changed port may apply only to the new container.
fn update_task_routes(tx: &mut Transaction<'_>, id: ServiceId, spec: &ServiceSpec) {
    if spec.extensions.routes.is_empty() && !tx.routed.contains_key(&id) {
        return;
    }
    let current = TaskRoute::of(&spec.extensions.routes);
    let mut container = spec.task.container.clone();
    let live = tx
        .tasks_of(id)
        .filter(|task| task.desired.wants_run() && !task.status.state.is_terminal());
    let outdated: Vec<_> = live
        .filter(|task| task.extensions.routes != current)
        .cloned()
        .collect();
    for before in outdated {
        container
            .registry_auth
            .clone_from(&before.spec.container.registry_auth);
        // The metadata stays, because updates measure a task's run time from it.
        let mut after = (*before).clone();
        let routes = &mut after.extensions.routes;
        if before.spec.container == container {
            routes.clear();
        }
        for route in &current {
            if !routes.iter().any(|kept| kept.name == route.name) {
                routes.push(route.clone());
            }
        }
        tx.set(ObjectChange::task(Some(before), Some(Arc::new(after))));
    }
}

/// The tasks and the previous spec get the credentials too, so that no task becomes outdated and a
/// rollback can pull. Specs with other repositories do not: a deploy token may have chosen them.
pub(super) fn set_registry_auth(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    version: Version,
    auth: &str,
) -> Result<(), Rejection> {
    let service = tx.existing_service(id)?.clone();
    check_version(Kind::Service, id, service.meta.version, version)?;

    let (old, mut new) = (service.spec.task.clone(), service.spec.task.clone());
    new.container.registry_auth = Some(auth.to_owned());
    let renew = |spec: &mut Shared<TaskSpec>| {
        if *spec == old {
            spec.clone_from(&new);
        } else if repositories(spec).eq(repositories(&old)) {
            spec.container.registry_auth = Some(auth.to_owned());
        }
    };

    let tasks: Vec<_> = tx.tasks_of(id).cloned().collect();
    for before in tasks {
        let mut after = (*before).clone();
        renew(&mut after.spec);
        tx.set(ObjectChange::task(Some(before), Some(Arc::new(after))));
    }
    update(tx, service, |service| {
        renew(&mut service.spec.task);
        if let Some(previous) = &mut service.previous {
            renew(&mut previous.spec.task);
        }
    });
    Ok(())
}

/// Returns the repositories of the spec's image and image mounts.
fn repositories(spec: &TaskSpec) -> impl Iterator<Item = &str> {
    let mounts = spec.container.mounts.iter();
    let mounted = mounts.filter_map(|mount| match &mount.kind {
        MountKind::Image { image, .. } => Some(image.as_str()),
        _other => None,
    });
    mounted
        .chain([spec.container.image.as_str()])
        .map(repository_of)
}

pub(super) fn set_asleep(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    spec_version: Version,
    asleep: bool,
) -> Result<(), Rejection> {
    let service = tx.service_at(id, spec_version)?.clone();
    update(tx, service, |service| service.extensions.asleep = asleep);
    Ok(())
}

pub(super) fn scale(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    spec_version: Version,
    replicas: u64,
) -> Result<(), Rejection> {
    let service = tx.service_at(id, spec_version)?.clone();
    update(tx, service, |service| {
        service.extensions.scaled_to = Some(replicas);
    });
    Ok(())
}

pub(super) fn set_endpoint(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    spec_version: Version,
    endpoint: &Option<Endpoint>,
    err: &str,
) -> Result<(), Rejection> {
    let service = tx.service_at(id, spec_version)?.clone();
    if let Some(endpoint) = endpoint {
        check_endpoint(tx, id, endpoint)?;
    }
    update(tx, service, |service| {
        service.endpoint.clone_from(endpoint);
        err.clone_into(&mut service.err);
    });
    Ok(())
}

pub(super) fn set_update_status(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    spec_version: Version,
    status: &Option<UpdateStatus>,
) -> Result<(), Rejection> {
    let service = tx.service_at(id, spec_version)?.clone();
    update(tx, service, |service| service.update.clone_from(status));
    Ok(())
}

pub(super) fn step_runs(
    tx: &mut Transaction<'_>,
    id: ServiceId,
    step: RunStep,
) -> Result<(), Rejection> {
    let service = tx.existing_service(id)?.clone();
    let runs = run::after_step(tx, id, step)?;
    if runs != service.extensions.runs {
        update(tx, service, |service| service.extensions.runs = runs);
    }
    Ok(())
}

pub(super) fn remove(tx: &mut Transaction<'_>, id: ServiceId) -> Result<(), Rejection> {
    let service = tx.existing_service(id)?.clone();
    tx.set(ObjectChange::service(Some(service.clone()), None));
    if let Some(stack) = stack_of(&service.spec.labels) {
        project::settle(tx, stack);
    }
    Ok(())
}

fn update(tx: &mut Transaction<'_>, before: Arc<Service>, edit: impl FnOnce(&mut Service)) {
    let mut after = (*before).clone();
    edit(&mut after);
    after.meta = tx.updated_if(after.spec_version != before.spec_version, &before.meta);
    tx.set(ObjectChange::service(Some(before), Some(Arc::new(after))));
}

/// Checks that `service` can have `spec`: no other service has its name, ports or hosts, and the objects it refers to exist.
pub(super) fn check_spec(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
) -> Result<(), Rejection> {
    let id = service.id;
    if state.service_named(&spec.name).is_some_and(|s| s.id != id) {
        return Err(Rejection::name_taken(Kind::Service, &spec.name));
    }
    let mut networks = spec.task.networks.iter();
    if let Some(missing) = networks.find(|n| state.network(&n.network).is_none()) {
        return Err(Rejection::not_found(Kind::Network, missing.network));
    }
    state.check_references(spec)?;
    if !service.is_published() {
        return Ok(());
    }
    state.check_routes(Some(id), spec)?;
    check_ports(state, id, &spec.endpoint.ports)
}

fn check_endpoint(state: &State, id: ServiceId, endpoint: &Endpoint) -> Result<(), Rejection> {
    for vip in &endpoint.virtual_ips {
        state.check_address(vip.network, vip.addr, AddressOwner::Service(id))?;
    }
    check_ports(state, id, &endpoint.ports)
}

/// Checks that no other service has one of the ingress ports in `ports`.
fn check_ports(state: &State, id: ServiceId, ports: &[PortConfig]) -> Result<(), Rejection> {
    for port in ports.iter().filter(|p| p.mode == PublishMode::Ingress) {
        let owner = state.port_owner(port.protocol, port.published);
        if let Some(owner) = owner.filter(|owner| *owner != id) {
            let name = state.service(&owner).map(|s| s.spec.name.clone());
            return Err(Rejection::PortTaken {
                protocol: port.protocol,
                port: port.published,
                service: owner,
                service_name: name.unwrap_or_default(),
            });
        }
    }
    Ok(())
}
