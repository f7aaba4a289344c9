//! `POST /swarm/check`, an extension of Docker's API: reports which objects of a deployment the cluster would refuse, and changes
//! nothing.
//!
//! Services refer to secrets and configs by name, and these are assumed to exist.

use shoal_manager::DryRun;
use shoal_types::object::kind;

use super::{
    named::{Resource, new_object, validated},
    route_labels,
    secrets::{FileKind, is_same_stack},
    services::Resolve,
};
use crate::{
    convert,
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
    },
    wire,
};

pub(super) async fn check(
    backend: Backend,
    Json(request): Json<wire::DeploymentCheck>,
) -> ApiResult<Json<wire::DeploymentVerdict>> {
    let state = backend.manager()?.basis().await?;
    let mut run = DryRun::new(&state);
    for id in &request.remove {
        let id = find::service(run.state(), id)?.id;
        run.remove_service(id)?;
    }
    let mut verdict = wire::DeploymentVerdict {
        can_encrypt: state
            .nodes()
            .all(|node| node.description.extensions.tunnel_key.is_some()),
        ..wire::DeploymentVerdict::default()
    };
    // Stops at the first kind with problems: services would only report that the refused objects are missing.
    let mut found = problems("Networks", request.networks, |new| {
        (new.name.clone(), network(&mut run, new))
    });
    if found.is_empty() {
        found = problems("Secrets", request.secrets, |spec| {
            let replaced = &mut verdict.replaced_secrets;
            (
                spec.name.clone(),
                file::<kind::Secret>(&mut run, spec, replaced),
            )
        });
    }
    if found.is_empty() {
        found = problems("Configs", request.configs, |spec| {
            let replaced = &mut verdict.replaced_configs;
            (
                spec.name.clone(),
                file::<kind::Config>(&mut run, spec, replaced),
            )
        });
    }
    if found.is_empty() {
        found = problems("Services", request.services, |new| {
            (new.spec.name.clone(), service(&mut run, new))
        });
    }
    verdict.problems = found;
    Ok(Json(verdict))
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
            message: error.message,
            code: Some(error.code),
            field: error.field.unwrap_or_default(),
        })
    };
    objects.into_iter().map(check).filter_map(problem).collect()
}

fn network(run: &mut DryRun, request: wire::NetworkCreate) -> ApiResult<()> {
    Ok(run.create_network(convert::network_spec(request)?)?)
}

/// Checks a secret or config, and adds its name to `replaced` if its content would change.
fn file<K: FileKind>(
    run: &mut DryRun,
    spec: wire::SecretSpec,
    replaced: &mut Vec<String>,
) -> ApiResult<()> {
    let Some(old) = run.state().get_by_name::<K>(&spec.name).cloned() else {
        return new_object::<K>(spec).map(drop);
    };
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
    let new = validated(<K as Resource>::update(&old, spec, true)?)?;
    run.replace_named(K::erase(old), new)?;
    replaced.push(name);
    Ok(())
}

fn service(run: &mut DryRun, service: wire::DeployedService) -> ApiResult<()> {
    let mut spec = service.spec;
    if let Some(container) = &mut spec.task_template.container_spec {
        for file in &mut container.secrets {
            let id = run.assume::<kind::Secret>(&file.secret_name);
            file.secret_id = id?.to_string();
        }
        for file in &mut container.configs {
            let id = run.assume::<kind::Config>(&file.config_name);
            file.config_id = id?.to_string();
        }
    }
    let mut spec = convert::service_spec(spec, None, &Resolve(run.state()))?;
    let current = service
        .id
        .map(|id| find::service(run.state(), &id).cloned());
    let current = current.transpose()?;
    route_labels::apply(run.state(), current.as_deref(), &mut spec)?;
    // The deployment may create these secrets or replace their content.
    for route in &mut spec.extensions.routes {
        (route.auth, route.cert) = (None, None);
    }
    let result = match current {
        Some(current) => run.update_service(current.id, spec),
        None => run.create_service(spec),
    };
    Ok(result?)
}
