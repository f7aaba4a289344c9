//! The API's representation of secrets and configs. The handlers are in [`super::named`].

use http::StatusCode;
use shoal_manager::{access::ObjectKind, variables::pattern_for};
use shoal_types::{
    Id,
    object::{
        DEPLOYMENT_LABEL, File, HOLDER_LABEL, Kind, Named, NamedKind, is_deployment_config, kind,
    },
    spec::stack_of,
};

use super::named::{self, Resource};
use crate::{
    convert::{self, SpecError},
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
        query::Query,
    },
    wire,
};

/// Docker's name for Go templates, the only template driver.
const GOLANG: &str = "golang";

/// A kind of object that appears in containers as a file.
pub(crate) trait FileKind: NamedKind<Body = File> {
    const IS_SECRET: bool = matches!(Self::KIND, Kind::Secret);
}

impl FileKind for kind::Secret {}
impl FileKind for kind::Config {}

impl<K: FileKind> Resource for K {
    const FILTERS: &'static [&'static str] = if K::IS_SECRET {
        &["names", "name", "id", "label"]
    } else {
        &["name", "id", "label"]
    };

    fn create(id: Id<K>, spec: wire::SecretSpec) -> ApiResult<Named<K>> {
        if K::IS_SECRET {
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
        let mut object = Named::<K>::new(id, spec.name, File { data, templated });
        object.labels = spec.labels;
        Ok(object)
    }

    /// New content replaces the object only with `replace`, or if both versions belong to one stack. Other objects keep
    /// Docker's refusal, because clients such as Terraform expect an update to keep the id.
    fn update(old: &Named<K>, mut spec: wire::SecretSpec, replace: bool) -> ApiResult<Named<K>> {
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
    fn admit(object: &Named<K>) -> ApiResult<()> {
        if K::IS_SECRET || !is_deployment_config(&object.labels) {
            return Ok(());
        }
        let message =
            format!("the labels {DEPLOYMENT_LABEL} and {HOLDER_LABEL} are reserved: remove them");
        Err(ApiError::bad_request(message).with_field("Labels"))
    }

    /// Omits the data of a config unless the caller may see credentials. The records of `shoal deploy` contain environments.
    fn inspect_as(object: &Named<K>, caller: &Caller) -> Option<wire::Secret> {
        let kind = if K::IS_SECRET {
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
    fn inspect(object: &Named<K>) -> wire::Secret {
        let File { data, templated } = &object.body;
        wire::Secret {
            id: object.id.to_string(),
            version: convert::version(&object.meta),
            created_at: convert::created(&object.meta),
            updated_at: convert::updated(&object.meta),
            spec: wire::SecretSpec {
                name: object.name.clone(),
                labels: object.labels.clone(),
                data: if K::IS_SECRET {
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

/// Creates a secret. With `copy`, it gets the content of that secret, which no client can read.
pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    query: Query,
    Json(mut spec): Json<wire::SecretSpec>,
) -> ApiResult<(StatusCode, Json<wire::Created>)> {
    let source = query.text("copy");
    if !source.is_empty() {
        require_admin(&caller, "copy a secret")?;
        let state = backend.manager()?.state().await?;
        spec.data
            .clone_from(&find::named::<kind::Secret>(&state, source)?.body.data);
    }
    named::create::<kind::Secret>(backend, caller, Json(spec)).await
}

pub(super) fn require_admin(caller: &Caller, action: &str) -> ApiResult<()> {
    if caller.is_admin() {
        return Ok(());
    }
    let message = format!("access denied: only an administrator can {action}");
    Err(ApiError::new(StatusCode::FORBIDDEN, message))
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
