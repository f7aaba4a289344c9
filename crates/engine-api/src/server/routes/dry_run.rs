//! `POST /swarm/check`, an extension of Docker's API: reports which objects of a deployment the cluster would refuse, and changes
//! nothing.
//!
//! The body has the lists `Remove` (service ids), `Networks`, `Secrets`, `Configs` and `Services` (each `{ID, Spec}`, without `ID`
//! for a new service). Services refer to secrets and configs by name, and these are assumed to exist. The response is a list of
//! `{Kind, Name, Message}`.

use serde_json::{Value, json};
use shoal_manager::DryRun;
use shoal_types::object::kind;

use super::{named::new_object, secrets::FileKind, services::Resolve};
use crate::{
    convert,
    server::{
        backend::Backend,
        body::{Document, Json},
        error::{ApiError, ApiResult},
        find,
    },
    wire::{self, json::from_value},
};

type Check = fn(&mut DryRun, &Value) -> ApiResult<()>;

pub(super) async fn check(
    backend: Backend,
    Document(request): Document,
) -> ApiResult<Json<Vec<Value>>> {
    let state = backend.manager()?.basis().await?;
    let mut run = DryRun::new(&state);
    let request = request.to_value();
    let list = |key: &str| request[key].as_array().into_iter().flatten();
    for id in list("Remove").filter_map(Value::as_str) {
        let id = find::service(run.state(), id)?.id;
        run.remove_service(id)?;
    }
    let kinds: [(&str, Check); 4] = [
        ("Networks", network),
        ("Secrets", file::<kind::Secret>),
        ("Configs", file::<kind::Config>),
        ("Services", service),
    ];
    let mut problems = Vec::new();
    for (kind, check) in kinds {
        for object in list(kind) {
            if let Err(error) = check(&mut run, object) {
                let name = &object.get("Spec").unwrap_or(object)["Name"];
                problems.push(json!({
                    "Kind": kind,
                    "Name": name,
                    "Message": error.message,
                    "Code": error.code,
                    "Field": error.field,
                }));
            }
        }
        // Services would only report that the refused objects are missing.
        if !problems.is_empty() {
            break;
        }
    }
    Ok(Json(problems))
}

fn network(run: &mut DryRun, request: &Value) -> ApiResult<()> {
    let spec = convert::network_spec(from_value(request.clone())?)?;
    Ok(run.create_network(spec)?)
}

fn file<K: FileKind>(run: &mut DryRun, spec: &Value) -> ApiResult<()> {
    let spec: wire::SecretSpec = from_value(spec.clone())?;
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

fn service(run: &mut DryRun, service: &Value) -> ApiResult<()> {
    let mut spec: wire::ServiceSpec = from_value(service["Spec"].clone())?;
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
    let result = match service["ID"].as_str() {
        Some(id) => {
            let id = find::service(run.state(), id)?.id;
            run.update_service(id, spec)
        }
        None => run.create_service(spec),
    };
    Ok(result?)
}
