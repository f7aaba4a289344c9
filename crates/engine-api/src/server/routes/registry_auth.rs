//! `POST /services/{id}/registry-auth`, an extension of Docker's API: replaces a service's registry
//! credentials. Unlike an update, it runs no job again and keeps the previous spec.

use axum::{Extension, extract::Path, response::Response};
use http::HeaderMap;
use shoal_engine::image::RegistryAuth;
use shoal_manager::ControlError;
use shoal_types::{format::FeatureLevel, object::Kind};

use super::feature_gate;
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::{Json, registry_auth},
        error::{ApiError, ApiResult},
        find,
        forward::leader_proxy::LeaderRequest,
        query::Query,
    },
    wire,
};

const MAX_BYTES: usize = 64 << 10;

pub(super) async fn forward(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    feature_gate::require(&backend, FeatureLevel::HOSTING)?;
    leader.send().await
}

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
    if version != service.meta.version {
        let (kind, id) = (Kind::Service, service.id.to_string());
        return Err(ControlError::OutOfSequence { kind, id }.into());
    }

    let invalid = || {
        ApiError::bad_request(
            "the header X-Registry-Auth must have at most 64 KiB of JSON in base64",
        )
    };
    let auth = registry_auth(&headers)
        .filter(|auth| auth.len() <= MAX_BYTES)
        .ok_or_else(invalid)?;
    let login = RegistryAuth::from_header(&auth).map_err(|_malformed| invalid())?;

    // A client that is not logged in must not erase the credentials that another one has sent.
    let spec = &service.spec.task;
    let changed = login.is_some()
        && spec.cluster_image().is_none()
        && spec.container.registry_auth.as_ref() != Some(&auth);
    if changed {
        manager.set_registry_auth(service.id, version, auth).await?;
    }
    Ok(Json(wire::RegistryAuthSet { changed }))
}
