//! Volumes of the node.

use std::collections::BTreeMap;

use axum::{
    body::Body,
    extract::Path,
    response::{IntoResponse, Response},
};
use http::{HeaderMap, StatusCode, header};
use shoal_api_types::convert::signed;
use shoal_engine::{
    EngineError, Selection,
    blueprint::VolumeUse,
    volumes::{ANONYMOUS_LABEL, Volume},
};
use shoal_manager::access::ObjectKind;
use shoal_types::{
    ContainerId,
    spec::{LOCAL_DRIVER, names_driver},
};

use crate::{
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::{Json, reader},
        error::{ApiError, ApiResult},
        filters::matches,
        forward::node_proxy::{VOLUME_EPOCH, VOLUME_STACK},
        query::Query,
        version::ApiVersion,
    },
    swarm::SwarmState,
    wire,
};

pub(crate) async fn list(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<wire::VolumeList>> {
    let filters = query.filters(&["dangling", "driver", "label", "name", "service-data"])?;
    let service_data = filters.flag("service-data")?;
    let dangling = filters.flag("dangling")?;
    let (volumes, warnings) = backend.engine.list_all_volumes().await?;
    let users = match dangling {
        Some(_) => users(&backend).await?,
        None => BTreeMap::new(),
    };
    let wanted = |volume: &Volume| {
        filters.any("name", |name| matches(name, &volume.name))
            && filters.any("driver", |driver| names_driver(driver, volume.driver()))
            && filters.labels("label", &redact::visible(&caller, &volume.labels))
            && service_data.is_none_or(|wanted| wanted == has_service_data(&backend, volume))
            && dangling.is_none_or(|wanted| wanted != users.contains_key(&volume.name))
    };
    let volumes = volumes.into_iter().filter(wanted);
    let volumes = volumes.filter_map(|volume| shown_to(&caller, volume));
    Ok(Json(wire::VolumeList {
        volumes: volumes.collect(),
        warnings: (!warnings.is_empty()).then_some(warnings),
    }))
}

/// Whether the volume has files of a service that have not moved to another node.
fn has_service_data(backend: &Backend, volume: &Volume) -> bool {
    let volumes = backend.engine.volumes();
    volumes.belongs_to_service(volume) && !volume.is_empty() && !volumes.was_sent(&volume.name)
}

pub(crate) async fn inspect(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Json<wire::Volume>> {
    let described = backend.engine.describe_volume(&name).await;
    let (volume, status) = described.map_err(|error| about(&name, error))?;
    let volume = shown_to(&caller, volume).ok_or_else(|| ApiError::not_found("volume", &name))?;

    Ok(Json(wire::Volume {
        // Some plugins repeat the mount options in the status.
        status: status.filter(|_| caller.sees_secrets()),
        ..volume
    }))
}

/// Returns `None` if the volume is hidden from `caller`. Mount options may contain a password.
fn shown_to(caller: &Caller, mut volume: Volume) -> Option<wire::Volume> {
    if !caller.sees_secrets() {
        volume.options.clear();
    }
    let is_visible = caller.sees_object(ObjectKind::Volume, &volume.name, &volume.labels);
    redact::labels(caller, &mut volume.labels);
    is_visible.then(|| shown(volume))
}

/// Adds the details for clients to an error about the volume `name`.
fn about(name: &str, error: EngineError) -> ApiError {
    match error {
        EngineError::Missing(_) => ApiError::from(error).with_object("volume", name),
        EngineError::Conflict(_) => ApiError::from(error).with_code(wire::ErrorCode::InUse),
        _ => error.into(),
    }
}

pub(crate) async fn create(
    backend: Backend,
    Json(mut request): Json<wire::VolumeCreate>,
) -> ApiResult<Response> {
    if request.cluster.is_some() {
        return Err(ApiError::not_yet(
            "creating cluster volumes (ClusterVolumeSpec)",
        ));
    }
    let anonymous = request.name.is_empty();
    if anonymous {
        request.name = ContainerId::from_random(rand::random()).to_string();
        request
            .labels
            .insert(ANONYMOUS_LABEL.to_owned(), String::new());
    }
    let wanted = VolumeUse {
        name: request.name,
        anonymous,
        driver: request.driver,
        labels: request.labels,
        options: request.options,
        ..VolumeUse::default()
    };
    let volume = backend.engine.create_volume(wanted).await?;
    if volume.is_new {
        note(&backend, "create", &volume.name, volume.driver());
    }
    Ok((StatusCode::CREATED, Json(shown(volume))).into_response())
}

pub(crate) async fn remove(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    check_not_needed(&backend, &name).await?;

    let force = query.flag("force");
    let removed = async {
        // A volume with a damaged record is reported by the removal.
        let found = backend.engine.inspect_volume(&name).await;
        backend.engine.remove_volume(&name, force).await?;
        found
    };
    match removed.await {
        // As in Docker, `force` ignores a missing volume but does not remove one that is in use.
        Err(EngineError::Missing(_)) if force => {}
        Err(error) => return Err(about(&name, error)),
        Ok(volume) => note(&backend, "destroy", &name, volume.driver()),
    }
    Ok(StatusCode::NO_CONTENT)
}

/// An error aborts the connection, so that the client can tell that the archive is truncated.
pub(crate) async fn export(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
    headers: HeaderMap,
) -> ApiResult<Response> {
    if let Some(required) = headers.get(VOLUME_EPOCH)
        && let Ok(volume) = backend.engine.inspect_volume(&name).await
        && *required != volume.epoch.to_string()
    {
        let message = format!(
            "the copy of volume {name} on its home is not the current data: select a copy with --node"
        );
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    if query.flag("idle") && backend.engine.runs_with_volume(&name) {
        let message = format!("volume {name} is in use by a running container");
        return Err(about(&name, EngineError::Conflict(message)));
    }

    let mode = if query.flag("pause") && !query.flag("copy") {
        shoal_engine::ExportMode::Pause
    } else if query.flag("live") {
        shoal_engine::ExportMode::Live
    } else {
        shoal_engine::ExportMode::Copy
    };
    let archive = backend.engine.export_volume(&name, mode).await;
    let body = Body::from_stream(archive.map_err(|error| about(&name, error))?);
    Ok(([(header::CONTENT_TYPE, "application/x-tar")], body).into_response())
}

pub(crate) async fn import(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> ApiResult<Json<wire::Volume>> {
    let inherited = headers
        .get(VOLUME_STACK)
        .and_then(|stack| stack.to_str().ok());
    let stack = stack_for(&name, &query)?.or(inherited);

    let volume = backend
        .engine
        .import_volume(&name, stack.map(str::to_owned), reader(body))
        .await?;
    if volume.is_new {
        note(&backend, "create", &name, volume.driver());
    }
    Ok(Json(shown(volume)))
}

/// Returns the stack that the request gives to the new volume `name`.
fn stack_for<'a>(name: &str, query: &'a Query) -> ApiResult<Option<&'a str>> {
    match query.text("stack") {
        "" => Ok(None),
        stack if name.starts_with(&format!("{stack}_")) => Ok(Some(stack)),
        stack => {
            let message = format!("the name of a volume of stack {stack} must start with {stack}_");
            Err(ApiError::bad_request(message).with_field("Stack"))
        }
    }
}

/// Copies a volume to another name, or prepares that copy.
pub(crate) async fn copy(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let (engine, to) = (&backend.engine, query.text("to"));
    if query.flag("discard") {
        engine.discard_duplicate(&name).await;
    } else if to.is_empty() {
        engine
            .draft_duplicate(&name)
            .await
            .map_err(|error| about(&name, error))?;
    } else {
        let stack = stack_for(to, &query)?.map(str::to_owned);
        let copied = engine.duplicate_volume(&name, to, stack).await;
        let volume = copied.map_err(|error| about(&name, error))?;
        note(&backend, "create", to, volume.driver());
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Adds the files of the archive that the volume lacks.
pub(crate) async fn merge(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
    body: Body,
) -> ApiResult<Json<wire::VolumeMerged>> {
    let merged = backend
        .engine
        .merge_volume(&name, query.flag("dryRun"), reader(body))
        .await;
    let report = merged.map_err(|error| about(&name, error))?;

    Ok(Json(wire::VolumeMerged {
        added: report.added,
        conflict_count: report.conflict_count,
        conflicts: report.conflicts,
        digest: report.digest,
        database: report.database.unwrap_or_default(),
    }))
}

/// Renames a copy that was merged on another node.
pub(crate) async fn set_aside(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::Volume>> {
    let digest = query.text("digest");
    if digest.is_empty() {
        return Err(ApiError::bad_request("the parameter digest is required").with_field("digest"));
    }

    let kept = backend.engine.set_volume_aside(&name, digest).await;
    let kept = kept.map_err(|error| about(&name, error))?;
    note(&backend, "destroy", &name, LOCAL_DRIVER);
    note(&backend, "create", &kept, LOCAL_DRIVER);
    Ok(Json(shown(backend.engine.inspect_volume(&kept).await?)))
}

fn note(backend: &Backend, action: &str, name: &str, driver: &str) {
    backend
        .journal
        .note("volume", action, name, [("driver", driver)]);
}

/// Removes unused volumes: the anonymous ones, or all with the filter `all`.
pub(crate) async fn prune(
    backend: Backend,
    version: ApiVersion,
    query: Query,
) -> ApiResult<Json<wire::VolumesPruned>> {
    let filters = query.filters(&["label", "label!", "all"])?;
    // Before API 1.42, prune always included named volumes.
    let takes_all = version.minor < 42;
    let all = filters.flag("all")?.unwrap_or(takes_all);
    let mut pruned = wire::VolumesPruned {
        deleted: Some(Vec::new()),
        ..wire::VolumesPruned::default()
    };
    for volume in backend.engine.list_volumes().await? {
        // A volume that a service has used is removed only by name. So is a plugin's, which other nodes may use,
        // and, as in Docker, one with driver options.
        let is_protected = backend.engine.volumes().belongs_to_service(&volume)
            || need(&backend, &volume.name).is_some()
            || volume.plugin.is_some()
            || !volume.options.is_empty();
        if is_protected || !(all || volume.is_anonymous()) || !filters.selects(&volume.labels) {
            continue;
        }
        let size = size(&backend, &volume).await.unwrap_or(0);
        let name = volume.name;
        match backend.engine.remove_volume(&name, false).await {
            Ok(()) => {
                note(&backend, "destroy", &name, LOCAL_DRIVER);
                pruned.reclaimed = pruned.reclaimed.saturating_add(size);
                pruned.deleted.get_or_insert_default().push(name);
            }
            Err(EngineError::Conflict(_) | EngineError::Missing(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    backend.journal.note_pruned("volume", pruned.reclaimed);
    Ok(Json(pruned))
}

/// Lists the volumes with their sizes and reference counts, for `docker system df`.
pub(super) async fn usage(backend: &Backend) -> ApiResult<Vec<wire::Volume>> {
    let users = users(backend).await?;
    let mut volumes = Vec::new();
    for volume in backend.engine.list_volumes().await? {
        let size = size(backend, &volume).await;
        let usage = wire::VolumeUsage {
            ref_count: users.get(&volume.name).copied().unwrap_or(0),
            // Docker reports an unknown size as -1.
            size: size.map_or(-1, signed),
        };
        volumes.push(wire::Volume {
            usage: Some(usage),
            ..shown(volume)
        });
    }
    Ok(volumes)
}

/// Returns `None` for a volume with its own file system, which may be remote and too slow to measure.
async fn size(backend: &Backend, volume: &Volume) -> Option<u64> {
    if volume.has_file_system() {
        return None;
    }
    backend.engine.volume_size(&volume.name).await.ok()
}

/// Counts the mounts of each volume.
async fn users(backend: &Backend) -> ApiResult<BTreeMap<String, i64>> {
    let containers = backend.engine.containers(Selection::All).await?;
    let mut users = BTreeMap::new();
    for volume in containers
        .iter()
        .flat_map(|container| container.desired.blueprint.volumes())
    {
        *users.entry(volume.name.clone()).or_default() += 1;
    }
    Ok(users)
}

fn shown(volume: Volume) -> wire::Volume {
    wire::Volume {
        created_at: volume.created.into(),
        driver: volume.driver().to_owned(),
        labels: volume.labels,
        mountpoint: volume.mountpoint.to_string_lossy().into_owned(),
        name: volume.name,
        options: (!volume.options.is_empty()).then_some(volume.options),
        scope: if volume.is_global { "global" } else { "local" }.to_owned(),
        status: None,
        usage: None,
    }
}

/// Returns why the cluster needs this node's copy of a volume.
fn need(backend: &Backend, name: &str) -> Option<String> {
    let SwarmState::Active(swarm) = backend.membership.swarm() else {
        return backend.membership.volume_need(name);
    };
    let Some(control) = swarm.control else {
        return backend.membership.volume_need(name);
    };
    let state = control.local_state();
    shoal_manager::removal_obstacle(&state, state.node(&swarm.node)?, name)
}

/// Refuses the volumes of services. While a service is stopped, no container protects them.
async fn check_not_needed(backend: &Backend, name: &str) -> ApiResult<()> {
    let Some(reason) = need(backend, name) else {
        return Ok(());
    };
    if let Err(EngineError::Missing(_)) = backend.engine.inspect_volume(name).await {
        return Ok(());
    }

    // Clients read the IDs in Docker's message.
    let mut ids = Vec::new();
    if backend.engine.runs_with_volume(name) {
        for container in backend.engine.containers(Selection::All).await? {
            let blueprint = &container.desired.blueprint;
            if blueprint.volumes().any(|used| used.name == name) {
                ids.push(blueprint.id.to_string());
            }
        }
    }
    let detail = if ids.is_empty() {
        reason
    } else {
        format!("- [{}]", ids.join(", "))
    };
    let message = format!("remove {name}: volume is in use {detail}");
    Err(about(name, EngineError::Conflict(message)))
}
