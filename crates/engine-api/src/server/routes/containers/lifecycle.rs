//! Creates, starts, stops, updates and removes containers.

use axum::{
    extract::Path,
    response::{IntoResponse, Response},
};
use futures_util::stream;
use http::StatusCode;
use shoal_engine::{
    Command, EngineError, NetworkChoice, Snapshot, Update, WaitFor,
    blueprint::{MountPoint, MountSource},
    clock::now,
    standalone::{Desired, RestartPolicy},
};

use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::{Document, Json},
        error::{ApiError, ApiResult},
        query::Query,
        routes::networks::connect::locate,
        stream::response,
        version::ApiVersion,
    },
    wire::{self, json},
};

pub(crate) async fn create(
    backend: Backend,
    version: ApiVersion,
    query: Query,
    Document(request): Document,
) -> ApiResult<Response> {
    let engine = backend.require_real_engine()?;
    if request.is_null() {
        return Err(ApiError::bad_request(
            "config cannot be empty in order to create a container",
        ));
    }
    let config: wire::ContainerConfig = request.read()?;
    if config.image.is_empty() {
        let message =
            "config cannot be empty in order to create a container: no image is specified";
        return Err(ApiError::bad_request(message).with_field("Image"));
    }

    let mut more: wire::ContainerCreate = request.read()?;
    let is_before_private_ipc = version.minor < 40;
    if is_before_private_ipc && more.host_config.ipc_mode.is_empty() {
        "shareable".clone_into(&mut more.host_config.ipc_mode);
    }
    convert::fill_defaults(&mut more.host_config, &engine.defaults());
    check_platform(&engine, &config.image, query.text("platform"))?;
    let warnings = convert::warnings(&more.host_config);
    let mut new = convert::new_container(query.text("name"), config, more)?;
    if let Some(driver) = &new.log {
        let plugins = engine.log_plugins().borrow().enabled.clone();
        let checked = driver.check_plugin(plugins.iter().map(String::as_str));
        checked.map_err(|error| convert::SpecError::log_driver("HostConfig.LogConfig", &error))?;
    }
    if let NetworkChoice::Own(endpoints) = &mut new.network {
        for endpoint in endpoints {
            match locate(&backend, endpoint).await {
                Err(error) if error.status == StatusCode::NOT_FOUND => endpoint.is_missing = true,
                found => found?,
            }
            // A network may have this name, so the mistake is certain only after the lookup.
            if endpoint.is_missing && endpoint.network == "container" {
                let message = "invalid network mode: name a container, as in container:NAME";
                return Err(ApiError::bad_request(message).with_field("HostConfig.NetworkMode"));
            }
        }
    }
    let of_network = match &mut new.network {
        NetworkChoice::Of(other) => Some(other),
        _ => None,
    };
    let joined = [
        of_network,
        new.pid_of.as_mut(),
        new.ipc_of.as_mut(),
        new.uts_of.as_mut(),
    ];
    for other in joined.into_iter().flatten() {
        // Replace the name of a task's container with its ID, because the engine resolves only the names of standalone
        // containers here.
        if let Ok(found) = engine.inspect(other).await
            && found.is_managed
        {
            *other = found.id().to_string();
        }
    }
    for from in &mut new.volumes_from {
        if let Ok(found) = engine.inspect(&from.container).await
            && found.is_managed
        {
            from.mounts = Some(borrowed_mounts(&found));
        }
    }
    let id = engine.create(new).await.map_err(|error| {
        let is_not_found = matches!(
            error,
            EngineError::NoImage(_) | EngineError::NoPlugin { .. }
        );
        let mut error = ApiError::from(error);
        // Return 404 only where Docker does, because its clients respond by pulling the image.
        if error.status == StatusCode::NOT_FOUND && !is_not_found {
            error.status = StatusCode::BAD_REQUEST;
        }
        error
    })?;
    let created = wire::ContainerCreated {
        id: id.to_string(),
        warnings,
    };
    Ok((StatusCode::CREATED, Json(created)).into_response())
}

/// Returns a task's mounts for `--volumes-from`. Anonymous volumes are reported as named, so that removing the new container
/// never deletes them.
fn borrowed_mounts(task: &Snapshot) -> Vec<MountPoint> {
    let mut mounts = task.desired.blueprint.mounts.clone();
    for mount in &mut mounts {
        if let MountSource::Volume(volume) = &mut mount.source {
            volume.anonymous = false;
        }
    }
    mounts
}

/// Reports an image for another platform as missing, so that the client pulls the right one.
fn check_platform(engine: &shoal_engine::Engine, image: &str, platform: &str) -> ApiResult<()> {
    let Ok(found) = engine.images().get(image) else {
        return Ok(());
    };
    let config = found.config.oci();
    let (os, architecture) = (config.os().to_string(), config.architecture().to_string());
    let mut words = platform.split('/').filter(|word| !word.is_empty());
    if words.next().is_none_or(|word| word == os)
        && words.next().is_none_or(|word| word == architecture)
    {
        return Ok(());
    }
    Err(ApiError::new(
        StatusCode::NOT_FOUND,
        format!(
            "image with reference {image} was found but its platform ({os}/{architecture}) does not match the specified \
             platform ({platform})"
        ),
    ))
}

pub(crate) async fn start(backend: Backend, Path(id): Path<String>) -> ApiResult<StatusCode> {
    run(&backend, &id, Command::Start).await
}

pub(crate) async fn stop(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let (signal, timeout) = stop_options(&query)?;
    run(&backend, &id, Command::Stop { signal, timeout }).await
}

pub(crate) async fn restart(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let (signal, timeout) = stop_options(&query)?;
    run(&backend, &id, Command::Restart { signal, timeout }).await
}

fn stop_options(query: &Query) -> ApiResult<(Option<String>, Option<i64>)> {
    let signal = Some(query.text("signal").to_owned()).filter(|text| !text.is_empty());
    let grace =
        match query.text("t") {
            "" => None,
            text => Some(text.parse().map_err(|_| {
                ApiError::bad_request(format!("invalid number of seconds: {text:?}"))
            })?),
        };
    Ok((signal, grace))
}

async fn run(backend: &Backend, reference: &str, command: Command) -> ApiResult<StatusCode> {
    let container = backend.engine.inspect(reference).await?;
    done(backend.engine.execute(container.id(), command).await)
}

/// Answers 304 if the container is already in the requested state.
fn done(result: Result<(), EngineError>) -> ApiResult<StatusCode> {
    match result {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(EngineError::Unchanged(_)) => Ok(StatusCode::NOT_MODIFIED),
        Err(error) => Err(error.into()),
    }
}

pub(crate) async fn kill(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let signal = query.text("signal").to_owned();
    run(&backend, &id, Command::Kill { signal }).await
}

pub(crate) async fn pause(backend: Backend, Path(id): Path<String>) -> ApiResult<StatusCode> {
    run(&backend, &id, Command::Pause).await
}

pub(crate) async fn unpause(backend: Backend, Path(id): Path<String>) -> ApiResult<StatusCode> {
    run(&backend, &id, Command::Unpause).await
}

pub(crate) async fn rename(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let engine = backend.require_standalone(&id).await?;
    done(engine.rename(&id, query.text("name")).await)
}

pub(crate) async fn remove(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    if query.flag("link") {
        let message = "specify the link as CONTAINER/ALIAS";
        return Err(ApiError::bad_request(message));
    }
    let (force, volumes) = (query.flag("force"), query.flag("v"));
    run(&backend, &id, Command::Remove { force, volumes }).await
}

pub(crate) async fn unlink(
    backend: Backend,
    Path((id, link)): Path<(String, String)>,
    query: Query,
) -> ApiResult<StatusCode> {
    if !query.flag("link") {
        return Err(ApiError::new(StatusCode::NOT_FOUND, "page not found"));
    }
    let engine = backend.require_standalone(&id).await?;
    done(engine.unlink(&id, &link).await)
}

pub(crate) async fn update(
    backend: Backend,
    Path(id): Path<String>,
    version: ApiVersion,
    Document(request): Document,
) -> ApiResult<Json<wire::ContainerUpdated>> {
    let container = backend.engine.inspect(&id).await?;
    let known = &container.desired.request["HostConfig"];
    // Fields that are missing or zero keep their values.
    let host: wire::HostConfig = request.read()?;
    convert::check_reservation(&host)?;
    // Since API 1.55, an empty list of devices removes the per-device IO limits.
    let is_set = |value: &serde_json::Value| {
        !is_zero_value(value) || version.minor >= 55 && value.is_array()
    };
    let mut given: serde_json::Map<_, _> = convert::document(&host)
        .into_iter()
        .filter(|(key, value)| is_updatable(key) && is_set(value))
        .collect();
    // Zero and negative values remove the limit. Before API 1.40, clients sent zero for "unchanged".
    let is_old = version.minor < 40;
    if let Some(pids) = host.pids_limit.filter(|pids| *pids != 0 || !is_old) {
        given.insert("PidsLimit".to_owned(), pids.max(0).into());
    }
    if host.memory_swappiness == Some(0) {
        given.insert("MemorySwappiness".to_owned(), 0.into());
    }
    let mut all = known.as_object().cloned().unwrap_or_default();
    all.extend(given.clone());
    let host: wire::HostConfig = json::from_value(all.into())?;
    let (limits, reservations, host_limits) = convert::limits(&host)?;
    let restart = given
        .contains_key("RestartPolicy")
        .then(|| convert::restart_policy(&host.restart_policy));
    let update = Update {
        limits: Some(limits),
        reservations: Some(reservations),
        host: Some(host_limits),
        restart: restart.transpose()?,
        request: given,
    };
    if update
        .restart
        .is_some_and(|policy| policy != RestartPolicy::No)
    {
        // A task's container cannot have a restart policy, because only the orchestrator restarts tasks.
        backend.require_standalone(&id).await?;
    }
    let command = Command::Update(Box::new(update));
    done(backend.engine.execute(container.id(), command).await)?;
    let warnings = convert::warnings(&host);
    Ok(Json(wire::ContainerUpdated { warnings }))
}

/// Whether `update` can change this field of `HostConfig`. Other fields are ignored, as in Docker.
fn is_updatable(field: &str) -> bool {
    let prefixes = ["Blkio", "Cpu", "Memory"];
    prefixes.iter().any(|prefix| field.starts_with(prefix))
        || matches!(field, "NanoCpus" | "PidsLimit" | "RestartPolicy")
}

/// Returns whether this is Go's zero value. Go clients send all fields, and zero selects the default.
pub(super) fn is_zero_value(value: &serde_json::Value) -> bool {
    match value {
        serde_json::Value::Null => true,
        serde_json::Value::Number(number) => number.as_i64() == Some(0),
        serde_json::Value::String(text) => text.is_empty(),
        serde_json::Value::Array(items) => items.is_empty(),
        serde_json::Value::Object(fields) => fields.values().all(is_zero_value),
        serde_json::Value::Bool(given) => !given,
    }
}

/// Waits for a container. The response headers are sent immediately, because clients wait for them before they start the
/// container.
pub(crate) async fn wait(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let condition = match query.text("condition") {
        "" | "not-running" => WaitFor::NotRunning,
        "next-exit" => WaitFor::NextExit,
        "removed" => WaitFor::Removed,
        other => {
            let message = format!("invalid condition: {other:?}");
            return Err(ApiError::bad_request(message));
        }
    };
    let container = backend.engine.inspect(&id).await?;
    let ended = backend.engine.wait_for(container.id(), condition)?;
    let answer = async move {
        let ended = ended.await;
        let message = Some(ended.error).filter(|error| !error.is_empty());
        json::to_bytes(&wire::WaitResult {
            status_code: ended.code.into(),
            error: message.map(|message| wire::WaitError { message }),
        })
    };
    Ok(response("application/json", stream::once(answer)))
}

pub(crate) async fn prune(
    backend: Backend,
    query: Query,
) -> ApiResult<Json<wire::ContainersPruned>> {
    let filters = query.filters(&["label", "label!", "until"])?;
    let until = filters.until(now())?;
    let filter = |record: &Desired| {
        filters.selects(&record.blueprint.spec.labels)
            && until.is_none_or(|until| record.created <= until)
    };
    let (removed, reclaimed) = backend.engine.prune(filter).await;
    let ids: Vec<String> = removed.iter().map(ToString::to_string).collect();
    let pruned = wire::ContainersPruned {
        deleted: Some(ids).filter(|ids| !ids.is_empty()),
        reclaimed,
    };
    backend.journal.note_pruned("container", pruned.reclaimed);
    Ok(Json(pruned))
}

/// Lists the container's processes by running the host's `ps` and filtering its output.
pub(crate) async fn top(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::TopList>> {
    let args = query.text("ps_args");
    // The host's `ps` runs as root. Other options can show environments, or make another column count as the PID.
    if !caller.is_admin() && !matches!(args, "" | "-ef" | "aux") {
        let message = "access denied: options of ps other than -ef and aux require the admin role";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message).with_field("ps_args"));
    }
    let container = backend.engine.inspect(&id).await?;
    let listed = backend.engine.top(container.id(), args).await?;
    let list = wire::TopList {
        titles: listed.titles,
        processes: listed.processes,
    };
    Ok(Json(redact::processes(&caller, list)))
}
