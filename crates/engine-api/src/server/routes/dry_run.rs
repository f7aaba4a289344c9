//! `POST /swarm/check`, an extension of Docker's API: reports which objects of a deployment the cluster would refuse, and changes
//! nothing.
//!
//! Services refer to secrets and configs by name, and these are assumed to exist.

mod placement;

use std::collections::BTreeSet;

use shoal_manager::{
    DryRun, GroupForecast, State, backup_notes, check_volume_options, projects::points::Coverage,
    protection_notes, retained_notes, snapshot_volumes,
};
use shoal_types::{
    object::{Kind, kind},
    spec::stack_of,
};

use super::{
    host_paths,
    named::{Resource, is_same_stack, new_object, validated},
    route_labels,
    services::Resolve,
    stacks::lifetime_request,
};
use crate::{
    convert,
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
        query::Query,
    },
    wire,
};

pub(super) async fn check(
    backend: Backend,
    caller: Caller,
    query: Query,
    Json(request): Json<wire::DeploymentCheck>,
) -> ApiResult<Json<wire::DeploymentVerdict>> {
    let state = backend.manager()?.basis().await?;
    if !query.text("timezone").is_empty() {
        super::updates::time_zone(query.text("timezone"))?;
    }

    let mut run = DryRun::new(&state);
    if let Some(stack) = request
        .services
        .iter()
        .find_map(|new| stack_of(&new.spec.labels))
    {
        run.assume_lifetime(stack, lifetime_request(&state, &caller, request.lifetime)?)?;
    }
    for id in &request.remove {
        let removed = find::service(run.state(), id)?;
        check_owner(&caller, Kind::Service, id, &removed.spec.labels)?;
        let id = removed.id;
        run.remove_service(id)?;
    }
    let devices: BTreeSet<&String> = state
        .nodes()
        .flat_map(|node| &node.description.extensions.cdi_devices)
        .collect();
    let mut verdict = wire::DeploymentVerdict {
        can_encrypt: state
            .nodes()
            .all(|node| node.description.extensions.tunnel_key.is_some()),
        // The client of the previous release requires these two.
        accepts_file_times: true,
        accepts_file_parts: true,
        traefik_labels: super::route_labels::reads_traefik_labels(&state),
        cdi_devices: devices.into_iter().cloned().collect(),
        ..wire::DeploymentVerdict::default()
    };
    // Stops at the first kind with problems: services would only report that the refused objects are missing.
    let mut found = problems("Networks", request.networks, |new| {
        (new.name.clone(), network(&mut run, &caller, new))
    });
    if found.is_empty() {
        found = problems("Secrets", request.secrets, |spec| {
            let stack = shoal_types::spec::stack_of(&spec.labels).unwrap_or_default();
            if caller.sees(&spec.labels)
                && shoal_manager::projects::deployments::data::is_retired(
                    &state,
                    stack,
                    &spec.data,
                    |old| old.name == spec.name,
                )
            {
                verdict.reverted_secrets.push(spec.name.clone());
            }

            let replaced = &mut verdict.replaced_secrets;
            (
                spec.name.clone(),
                file::<kind::Secret>(&mut run, &caller, spec, replaced),
            )
        });
    }
    if found.is_empty() {
        found = problems("Configs", request.configs, |spec| {
            let replaced = &mut verdict.replaced_configs;
            (
                spec.name.clone(),
                file::<kind::Config>(&mut run, &caller, spec, replaced),
            )
        });
    }
    let names: Vec<String> = request
        .services
        .iter()
        .map(|s| s.spec.name.clone())
        .collect();
    if found.is_empty() {
        found = problems("Services", request.services, |new| {
            (
                new.spec.name.clone(),
                service(&mut run, &state, &caller, new),
            )
        });
    }
    // The caller may deploy all named services now, so it may also learn where they are.
    if found.is_empty() && !names.is_empty() {
        let groups = backend.manager()?.plan_groups(&run, &names);
        forecast(&mut verdict, &state, &run, &names, groups);
        if request.checks_placement && caller.confinement().is_none() {
            found = placement::problems(&backend, &run, &names, &request.node_labels).await;
        }
        if query.flag("hostPaths") {
            verdict.host_paths = host_paths::survey(&backend, run.state(), &names).await?;
        }
    }
    verdict.problems = found;
    Ok(Json(verdict))
}

/// Adds what would become of the services `names` and their data.
fn forecast(
    verdict: &mut wire::DeploymentVerdict,
    before: &State,
    run: &DryRun,
    names: &[String],
    groups: Vec<GroupForecast>,
) {
    verdict.protection_notes = protection_notes(run.state(), names, &groups);
    verdict.groups = groups.into_iter().map(group).collect();
    verdict.empty_volumes = run.empty_volumes(names);

    let retained = retained_notes(run.state(), names, &verdict.empty_volumes);
    verdict.protection_notes.extend(retained);
    verdict
        .protection_notes
        .extend(backup_notes(run.state(), names));
    let stack = run
        .state()
        .service_named(&names[0])
        .and_then(|own| stack_of(&own.spec.labels));
    verdict.has_protected_data =
        stack.is_some_and(|stack| !Coverage::of(before, stack, false).captured.is_empty());
    verdict.snapshot_volumes = snapshot_volumes(run.state(), names);
    verdict.architectures = names
        .iter()
        .map(|name| (name.clone(), run.architectures(name)))
        .collect();
}

fn group(forecast: GroupForecast) -> wire::DeployedGroup {
    let data = |(name, nodes)| wire::GroupData { name, nodes };
    wire::DeployedGroup {
        services: forecast.services,
        node_id: forecast.node.map(|id| id.to_string()).unwrap_or_default(),
        node: forecast.node_name,
        volumes: forecast.volumes.into_iter().map(data).collect(),
        paths: forecast.paths.into_iter().map(data).collect(),
        relocated: forecast.relocated,
        problem: forecast.problem.unwrap_or_default(),
        warning: forecast.warning.unwrap_or_default(),
    }
}

/// Collects the errors of `check`, which returns the name of an object and its result.
fn problems<T>(
    kind: &str,
    objects: Vec<T>,
    check: impl FnMut(T) -> (String, ApiResult<()>),
) -> Vec<wire::DeploymentProblem> {
    let problem = |(name, result): (String, ApiResult<()>)| {
        let error = result.err()?;
        Some(wire::DeploymentProblem {
            kind: kind.to_owned(),
            name,
            message: wire::docker_phrases::reason(&error.message),
            code: Some(error.code),
            field: error.field.unwrap_or_default(),
            allow: error.missing.iter().map(ToString::to_string).collect(),
        })
    };
    objects.into_iter().map(check).filter_map(problem).collect()
}

fn check_owner(caller: &Caller, kind: Kind, name: &str, labels: &wire::Map) -> ApiResult<()> {
    if let Some(confinement) = caller.confinement() {
        confinement.owned(kind, name, labels)?;
    }
    Ok(())
}

fn network(run: &mut DryRun, caller: &Caller, request: wire::NetworkCreate) -> ApiResult<()> {
    let spec = convert::network_spec(request)?;
    if let Some(confinement) = caller.confinement() {
        confinement.exhaustively(|token| token.network(run.state(), &spec))?;
    }
    Ok(run.create_network(spec)?)
}

/// Checks a secret or config, and adds its name to `replaced` if its content would change.
fn file<K: Resource>(
    run: &mut DryRun,
    caller: &Caller,
    spec: wire::SecretSpec,
    replaced: &mut Vec<String>,
) -> ApiResult<()> {
    let Some(old) = run.state().get_by_name::<K>(&spec.name).cloned() else {
        return new_object::<K>(run.state(), caller, spec).map(drop);
    };
    // The comparison below would let a token guess the content of another stack's secret.
    check_owner(caller, K::KIND, &spec.name, &old.labels)?;
    let is_own = is_same_stack(&old.labels, &spec.labels);
    // An empty file keeps the content of a secret, but empties the stack's own config.
    let keeps_empty = K::IS_SECRET && spec.data.is_empty();
    if keeps_empty || spec.data == old.body.data {
        return Ok(());
    }
    if !is_own {
        let kind = K::KIND;
        return Err(ApiError::bad_request(format!(
            "{kind} {} has other content and does not belong to this stack: give it another name, or run shoal {kind} update",
            old.name
        )));
    }
    let name = spec.name.clone();
    let new = validated(K::update(&old, spec, true)?)?;
    run.replace_named(K::erase(old), new)?;
    replaced.push(name);
    Ok(())
}

fn service(
    run: &mut DryRun,
    before: &State,
    caller: &Caller,
    service: wire::DeployedService,
) -> ApiResult<()> {
    let mut spec = service.spec;
    if let Some(container) = &mut spec.task_template.container_spec {
        for file in &mut container.secrets {
            let id = run.assume::<kind::Secret>(&file.secret_name, &spec.labels);
            file.secret_id = id?.to_string();
        }
        for file in &mut container.configs {
            let id = run.assume::<kind::Config>(&file.config_name, &spec.labels);
            file.config_id = id?.to_string();
        }
    }
    let mut spec = convert::service_spec(spec, None, &Resolve(run.state()))?;
    let current = service
        .id
        .map(|id| find::service(run.state(), &id).cloned());
    let current = current.transpose()?;
    if let Some(current) = &current {
        check_owner(caller, Kind::Service, &spec.name, &current.spec.labels)?;
    }
    super::services::check_runnable(&spec)?;
    route_labels::apply(run.state(), current.as_deref(), &mut spec)?;
    // The deployment may create these secrets or replace their content.
    for route in &mut spec.extensions.routes {
        (route.auth, route.cert) = (None, None);
    }
    if let Some(confinement) = caller.confinement() {
        confinement.exhaustively(|token| token.service(run.state(), &spec))?;
    }
    check_volume_options(before, &spec)?;
    let result = match current {
        Some(current) => run.update_service(current.id, spec),
        None => run.create_service(spec),
    };
    Ok(result?)
}
