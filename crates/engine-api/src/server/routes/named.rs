//! Handlers that list, inspect, create, update and remove secrets and configs.

use axum::extract::Path;
use http::StatusCode;
use shoal_manager::{ControlError, State};
use shoal_types::{
    Id,
    object::{AnyNamed, Named, NamedKind},
};

use crate::{
    convert::SpecError,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        filters::Filters,
        find,
        query::Query,
    },
    wire,
};

/// The API's representation of a kind of named object.
pub(crate) trait Resource: NamedKind {
    /// The filters that a list accepts, out of `names`, `name`, `id` and `label`.
    const FILTERS: &'static [&'static str];

    fn create(id: Id<Self>, spec: wire::SecretSpec) -> ApiResult<Named<Self>>;
    /// Returns the updated object. If it has another id, it replaces `old`. `replace` is the request's parameter of that
    /// name.
    fn update(old: &Named<Self>, spec: wire::SecretSpec, replace: bool) -> ApiResult<Named<Self>>;
    fn inspect(object: &Named<Self>) -> wire::Secret;
    /// Checks an object before it is created or updated.
    fn admit(object: &Named<Self>) -> ApiResult<()>;

    /// Returns the object as `caller` may see it, or `None` if it is hidden from the caller.
    fn inspect_as(object: &Named<Self>, caller: &Caller) -> Option<wire::Secret>;
}

pub(crate) async fn list<K: Resource>(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<Vec<wire::Secret>>> {
    let manager = backend.manager()?;
    let filters = query.filters(K::FILTERS)?;
    let state = manager.state().await?;
    let objects = state.list::<K>().map(|object| &**object);
    Ok(Json(select(objects, &filters, &caller)))
}

/// Returns the objects that match `filters`, as `caller` may see them.
pub(super) fn select<'a, K: Resource>(
    objects: impl Iterator<Item = &'a Named<K>>,
    filters: &Filters,
    caller: &Caller,
) -> Vec<wire::Secret> {
    // `stack rm` must not find the variables, which may be the only key to the volumes it keeps.
    let lists_variables = !filters.get("name").is_empty();
    let objects = objects.filter(|object| {
        !object.extensions.replaced
            && (lists_variables || object.extensions.variable.is_none())
            && filters.any("names", |name| name.eq_ignore_ascii_case(&object.name))
            && filters.prefix("name", &object.name)
            && filters.prefix("id", object.id.as_str())
            && filters.labels("label", &redact::visible(caller, &object.labels))
    });
    let objects = objects.filter_map(|object| K::inspect_as(object, caller));
    objects.collect()
}

pub(crate) async fn inspect<K: Resource>(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Json<wire::Secret>> {
    let state = backend.manager()?.state().await?;
    let shown = K::inspect_as(find::named::<K>(&state, &id)?, &caller);
    Ok(Json(shown.ok_or_else(|| {
        ApiError::not_found(K::KIND.as_str(), &id)
    })?))
}

pub(crate) async fn create<K: Resource>(
    backend: Backend,
    caller: Caller,
    Json(spec): Json<wire::SecretSpec>,
) -> ApiResult<(StatusCode, Json<wire::Created>)> {
    let manager = backend.manager()?;
    let object = new_object::<K>(&manager.local_state(), &caller, spec)?;
    let id = object.id().to_string();
    manager.create_named(object).await?;
    Ok((StatusCode::CREATED, Json(wire::Created { id })))
}

/// Converts and validates the body of a create request.
pub(super) fn new_object<K: Resource>(
    state: &State,
    caller: &Caller,
    spec: wire::SecretSpec,
) -> ApiResult<AnyNamed> {
    let object = K::create(Id::from_random(rand::random()), spec)?;
    if let Some(confinement) = caller.confinement() {
        confinement.new_object(state, K::KIND, &object.name, &object.labels)?;
    }
    K::admit(&object)?;
    validated(object)
}

pub(super) fn validated<K: NamedKind>(object: Named<K>) -> ApiResult<AnyNamed> {
    let object = AnyNamed::from(object);
    let checked = object.validate();
    checked.map_err(|error| SpecError::invalid(error.field, error.message))?;
    Ok(object)
}

pub(crate) async fn update<K: Resource>(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
    Json(spec): Json<wire::SecretSpec>,
) -> ApiResult<()> {
    let manager = backend.manager()?;
    let version = query.version(K::KIND.as_str())?;
    let state = manager.basis().await?;
    let old = find::named::<K>(&state, &id)?;
    let confinement = caller.confinement();
    if let Some(confinement) = confinement {
        confinement.owned(K::KIND, &id, &old.labels)?;
    }
    refuse_variable::<K>(old)?;
    if old.extensions.replaced {
        let (kind, id) = (K::KIND, old.id.to_string());
        return Err(ControlError::OutOfSequence { kind, id }.into());
    }
    let new = K::update(old, spec, query.flag("replace"))?;
    if let Some(confinement) = confinement {
        confinement.labels(K::KIND, &new.labels)?;
    }
    K::admit(&new)?;
    if new.id == old.id {
        manager.update_named(version, new.into()).await?;
    } else {
        let (old, new) = (K::erase(old.clone()), validated(new)?);
        manager.replace_named(version, old, new).await?;
    }
    Ok(())
}

pub(crate) async fn remove<K: Resource>(
    backend: Backend,
    Path(id): Path<String>,
) -> ApiResult<StatusCode> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let object = find::named::<K>(&state, &id)?;
    refuse_variable::<K>(object)?;
    manager.remove_named(K::erase(object.clone())).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn refuse_variable<K: NamedKind>(object: &Named<K>) -> ApiResult<()> {
    let Some(variable) = &object.extensions.variable else {
        return Ok(());
    };
    Err(ApiError::bad_request(format!(
        "this secret holds the variable {}: change it with shoal project env",
        variable.name
    )))
}
