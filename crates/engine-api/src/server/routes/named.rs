//! Handlers that list, inspect, create, update and remove secrets and configs.

use std::sync::Arc;

use axum::{extract::Path, response::Response};
use http::StatusCode;
use shoal_manager::{ControlError, State, access::ObjectKind, variables::pattern_for};
use shoal_types::{
    Id,
    object::{
        AnyNamed, DEPLOYMENT_LABEL, File, HOLDER_LABEL, Kind, Named, NamedKind,
        is_deployment_config, kind,
    },
    spec::stack_of,
};

use crate::{
    convert::{self, SpecError},
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        filters::Filters,
        find, list,
        query::Query,
    },
    wire,
};

/// Docker's name for Go templates, the only template driver.
const GOLANG: &str = "golang";

/// The API's representation of a secret or config.
pub(crate) trait Resource: NamedKind<Body = File> {
    const IS_SECRET: bool = matches!(Self::KIND, Kind::Secret);
    /// The filters that a list accepts.
    const FILTERS: &'static [&'static str] = if Self::IS_SECRET {
        &["names", "name", "id", "label"]
    } else {
        &["name", "id", "label"]
    };

    fn create(id: Id<Self>, spec: wire::SecretSpec) -> ApiResult<Named<Self>> {
        if Self::IS_SECRET {
            convert::only_empty(&spec.driver, "Driver", "there are no secret drivers")?;
        }
        let templated = match spec.templating.unwrap_or_default().name.as_str() {
            "" => false,
            GOLANG => true,
            other => {
                let message = format!("there is no template driver {other:?}; use {GOLANG}");
                return Err(SpecError::invalid("Templating.Name", message).into());
            }
        };
        let data = spec.data;
        let mut object = Named::<Self>::new(id, spec.name, File { data, templated });
        object.labels = spec.labels;
        Ok(object)
    }

    /// New content replaces the object only with `replace`, or if both versions belong to one stack. Other objects keep
    /// Docker's refusal, because clients such as Terraform expect an update to keep the id.
    fn update(
        old: &Named<Self>,
        mut spec: wire::SecretSpec,
        replace: bool,
    ) -> ApiResult<Named<Self>> {
        let keeps_name = spec.name.is_empty() || spec.name == old.name;
        // Docker's clients omit the data when they update only the labels.
        let keeps_data = spec.data == old.body.data || (spec.data.is_empty() && !replace);
        if keeps_name && keeps_data {
            let mut updated = old.clone();
            updated.labels = spec.labels;
            return Ok(updated);
        }
        if !(keeps_name && (replace || is_same_stack(&old.labels, &spec.labels))) {
            let reason = "only updates to Labels are allowed";
            let message = wire::docker_phrases::rpc_error("InvalidArgument", reason);
            return Err(ApiError::bad_request(message).with_code(wire::ErrorCode::ImmutableContent));
        }
        spec.name.clone_from(&old.name);
        Self::create(Id::from_random(rand::random()), spec)
    }

    /// A rollback would run a config with these labels as a recorded deployment.
    fn admit(object: &Named<Self>) -> ApiResult<()> {
        if Self::IS_SECRET || !is_deployment_config(&object.labels) {
            return Ok(());
        }
        let message =
            format!("the labels {DEPLOYMENT_LABEL} and {HOLDER_LABEL} are reserved: remove them");
        Err(ApiError::bad_request(message).with_field("Labels"))
    }

    /// Omits the data of a config unless the caller may see credentials. The records of `shoal deploy` contain environments.
    fn inspect_as(object: &Named<Self>, caller: &Caller) -> Option<wire::Secret> {
        let kind = if Self::IS_SECRET {
            ObjectKind::Secret
        } else {
            ObjectKind::Config
        };
        let is_visible = caller.sees_object(kind, &object.name, &object.labels)
            || caller
                .stack()
                .is_some_and(|stack| pattern_for(object, stack).is_some());
        let mut shown = is_visible.then(|| Self::inspect(object))?;
        if !caller.sees_secrets() {
            shown.spec.data.clear();
        }
        redact::labels(caller, &mut shown.spec.labels);
        Some(shown)
    }

    /// Omits the data of a secret.
    fn inspect(object: &Named<Self>) -> wire::Secret {
        let File { data, templated } = &object.body;
        wire::Secret {
            id: object.id.to_string(),
            version: convert::version(&object.meta),
            created_at: convert::created(&object.meta),
            updated_at: convert::updated(&object.meta),
            spec: wire::SecretSpec {
                name: object.name.clone(),
                labels: object.labels.clone(),
                data: if Self::IS_SECRET {
                    Vec::new()
                } else {
                    data.clone()
                },
                driver: None,
                templating: templated.then(|| wire::DriverConfig {
                    name: GOLANG.to_owned(),
                    options: wire::Map::new(),
                }),
            },
        }
    }
}

impl Resource for kind::Secret {}
impl Resource for kind::Config {}

pub(crate) async fn list<K: Resource>(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Response> {
    let manager = backend.manager()?;
    let filters = query.filters(K::FILTERS)?;
    let state = manager.state().await?;
    Ok(select(&backend, state.list::<K>(), &filters, caller))
}

/// Lists the objects that match `filters`, as `caller` may see them.
pub(super) fn select<'a, K: Resource>(
    backend: &Backend,
    objects: impl Iterator<Item = &'a Arc<Named<K>>>,
    filters: &Filters,
    caller: Caller,
) -> Response {
    // `stack rm` must not find the variables, which may be the only key to the volumes it keeps.
    let lists_variables = !filters.get("name").is_empty();
    let objects = objects.filter(|object| {
        !object.extensions.replaced
            && (lists_variables || object.extensions.variable.is_none())
            && filters.any("names", |name| name.eq_ignore_ascii_case(&object.name))
            && filters.prefix("name", &object.name)
            && filters.prefix("id", object.id.as_str())
            && filters.labels("label", &redact::visible(&caller, &object.labels))
    });
    let objects: Vec<_> = objects.cloned().collect();
    let shown = objects
        .into_iter()
        .filter_map(move |object| K::inspect_as(&object, &caller));
    list::respond(backend, shown)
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

/// Returns whether both sets of labels name the same stack.
pub(super) fn is_same_stack(old: &wire::Map, new: &wire::Map) -> bool {
    stack_of(old).is_some() && stack_of(old) == stack_of(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn by_default_a_config_can_be_replaced_only_by_its_stack() {
        let spec = |stack: &str, data: &str| wire::SecretSpec {
            name: "c".to_owned(),
            labels: (!stack.is_empty())
                .then(|| ("com.docker.stack.namespace".to_owned(), stack.to_owned()))
                .into_iter()
                .collect(),
            data: data.into(),
            ..wire::SecretSpec::default()
        };
        // In the last column, `None` means that the update is refused.
        for (before, after, data, replace, is_replaced) in [
            ("a", "a", "new", false, Some(true)),
            ("a", "a", "old", true, Some(false)),
            ("a", "a", "", false, Some(false)),
            ("a", "a", "", true, Some(true)),
            ("a", "b", "new", false, None),
            ("", "a", "new", false, None),
            ("", "", "new", false, None),
            ("", "", "new", true, Some(true)),
        ] {
            let old = kind::Config::create(Id::from_random([1; 17]), spec(before, "old")).unwrap();
            let new = kind::Config::update(&old, spec(after, data), replace).ok();
            let case = format!("{before:?} {after:?} {data:?} {replace}");
            assert_eq!(new.map(|new| new.id != old.id), is_replaced, "{case}");
        }
    }

    #[test]
    fn inspect_shows_config_data_but_hides_secret_data() {
        let body = include_bytes!("../../../testdata/04_secrets_create.json");
        let spec: wire::SecretSpec = wire::json::from_slice(body).unwrap();
        let secret = kind::Secret::create(Id::from_random([1; 17]), spec.clone()).unwrap();
        assert_eq!(secret.body, File::new("s\n"));
        assert_eq!(kind::Secret::inspect(&secret).spec.data, b"");
        let config = kind::Config::create(Id::from_random([1; 17]), spec).unwrap();
        assert_eq!(kind::Config::inspect(&config).spec.data, b"s\n");
    }
}
