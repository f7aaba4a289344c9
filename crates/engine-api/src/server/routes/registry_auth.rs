//! Replaces the registry credentials of a service or a project, which Docker's API cannot do. Unlike
//! an update, that runs no job again and keeps the previous spec.

use axum::extract::Path;
use http::HeaderMap;
use shoal_engine::image::RegistryAuth;
use shoal_manager::{ControlError, State, projects::logins};
use shoal_types::{
    object::Kind,
    spec::{ServiceSpec, check_stack_name, stack_of},
};

use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::{Json, registry_auth},
        error::{ApiError, ApiResult, invalid},
        find,
        query::Query,
    },
    wire,
};

const MAX_BYTES: usize = 64 << 10;
const MAX_LOGIN: usize = 8 << 10;

pub(super) async fn set(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
    headers: HeaderMap,
) -> ApiResult<Json<wire::RegistryAuthSet>> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let service = find::service(&state, &id)?;
    if let Some(confinement) = caller.confinement() {
        confinement.owned(Kind::Service, &id, &service.spec.labels)?;
        confinement.task(&state, &service.spec.task)?;
    }
    let version = query.version("service")?;
    // The renewal for another service of the project may have included this one.
    let is_renewed =
        caller.is_admin() && service.spec.task.container.registry_auth == registry_auth(&headers);
    if version != service.meta.version && !is_renewed {
        let (kind, id) = (Kind::Service, service.id.to_string());
        return Err(ControlError::OutOfSequence { kind, id }.into());
    }

    let (auth, has_login) = read(&headers)?;

    // A client that is not logged in must not erase the credentials that another one has sent.
    let spec = &service.spec.task;
    let changed = has_login
        && spec.cluster_image().is_none()
        && spec.container.registry_auth.as_ref() != Some(&auth);
    if changed {
        // The next deployment would otherwise return to the project's older login.
        let place = stack_of(&service.spec.labels).zip(logins::only_registry(&service.spec));
        let place = place.filter(|(stack, registry)| {
            caller.is_admin()
                && logins::find(&state, stack, registry).is_some_and(|old| is_same_user(old, &auth))
        });
        match place {
            Some((stack, registry)) => {
                Box::pin(manager.set_login(stack, &registry, Some(&auth))).await?;
            }
            None => drop(manager.set_registry_auth(service.id, version, auth).await?),
        }
    }
    Ok(Json(wire::RegistryAuthSet { changed }))
}

/// Returns the header `X-Registry-Auth`, and whether it has credentials.
fn read(headers: &HeaderMap) -> ApiResult<(String, bool)> {
    let invalid = || {
        ApiError::bad_request(
            "the header X-Registry-Auth must have at most 64 KiB of JSON in base64",
        )
    };
    let auth = registry_auth(headers)
        .filter(|auth| auth.len() <= MAX_BYTES)
        .ok_or_else(invalid)?;
    let login = RegistryAuth::from_header(&auth).map_err(|_malformed| invalid())?;
    Ok((auth, login.is_some()))
}

/// Gives `spec` the login of its project, unless the request has credentials.
pub(super) fn add_login(
    state: &State,
    headers: &HeaderMap,
    stored: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
) {
    if !matches!(read(headers), Ok((_, true))) {
        logins::apply(state, stored, spec);
    }
}

pub(super) async fn log_in(
    backend: Backend,
    Path((stack, registry)): Path<(String, String)>,
    headers: HeaderMap,
) -> ApiResult<()> {
    check_stack_name(&stack).map_err(|error| invalid("name", error))?;
    if logins::registry_of(&format!("{registry}/image")).as_ref() != Some(&registry) {
        let problem = "pass a host such as registry.example.com or docker.io";
        return Err(invalid("registry", problem));
    }
    let (auth, has_login) = read(&headers)?;
    if !has_login || auth.len() > MAX_LOGIN {
        return Err(ApiError::bad_request(
            "the header X-Registry-Auth must have a login of at most 8 KiB",
        ));
    }

    Ok(Box::pin(backend.manager()?.set_login(&stack, &registry, Some(&auth))).await?)
}

pub(super) async fn log_out(
    backend: Backend,
    Path((stack, registry)): Path<(String, String)>,
) -> ApiResult<()> {
    Ok(Box::pin(backend.manager()?.set_login(&stack, &registry, None)).await?)
}

/// A personal login must not replace the project's, which may have fewer rights.
fn is_same_user(one: &str, other: &str) -> bool {
    let user = |header| {
        Some(RegistryAuth::from_header(header).ok()??.username).filter(|name| !name.is_empty())
    };
    user(one).is_some() && user(one) == user(other)
}
