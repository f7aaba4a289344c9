//! `POST /swarm/check`, an extension of Docker's API: reports which objects of a deployment the cluster would refuse, and changes
//! nothing.
//!
//! Services refer to secrets and configs by name, and these are assumed to exist.

use shoal_manager::DryRun;
use shoal_types::object::kind;

use super::{named::new_object, secrets::FileKind, services::Resolve};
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
) -> ApiResult<Json<Vec<wire::DeploymentProblem>>> {
    let state = backend.manager()?.basis().await?;
    let mut run = DryRun::new(&state);
    for id in &request.remove {
        let id = find::service(run.state(), id)?.id;
        run.remove_service(id)?;
    }
    // Stops at the first kind with problems: services would only report that the refused objects are missing.
    let mut found = problems("Networks", request.networks, |new| {
        (new.name.clone(), network(&mut run, new))
    });
    if found.is_empty() {
        found = problems("Secrets", request.secrets, |spec| {
            (spec.name.clone(), file::<kind::Secret>(&run, spec))
        });
    }
    if found.is_empty() {
        found = problems("Configs", request.configs, |spec| {
            (spec.name.clone(), file::<kind::Config>(&run, spec))
        });
    }
    if found.is_empty() {
        found = problems("Services", request.services, |new| {
            (new.spec.name.clone(), service(&mut run, new))
        });
    }
    Ok(Json(found))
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

fn file<K: FileKind>(run: &DryRun, spec: wire::SecretSpec) -> ApiResult<()> {
    let Some(old) = run.state().get_by_name::<K>(&spec.name) else {
        return new_object::<K>(spec).map(drop);
    };
    // An update without data keeps the content.
    if spec.data.is_empty() || spec.data == old.body.data {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "only updates to Labels are allowed: its content cannot change; give it another name",
    ))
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
    let spec = convert::service_spec(spec, None, &Resolve(run.state()))?;
    let result = match &service.id {
        Some(id) => {
            let id = find::service(run.state(), id)?.id;
            run.update_service(id, spec)
        }
        None => run.create_service(spec),
    };
    Ok(result?)
}
