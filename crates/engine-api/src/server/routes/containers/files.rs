//! `docker cp`, `diff`, `export` and `commit`.

use axum::{
    body::Body,
    extract::Path,
    response::{IntoResponse, Response},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{HeaderName, HeaderValue, StatusCode, header};
use serde_json::{Map, Value};
use shoal_engine::{Archive, CopyRules, Files, NewImage, PathStat, Snapshot};

use super::{inspect::details, request::with_request};
use crate::{
    server::{
        backend::Backend,
        body::{Document, Json, reader},
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire::{self, json as go},
};

const STAT: HeaderName = HeaderName::from_static("x-docker-container-path-stat");

async fn files(backend: &Backend, reference: &str) -> ApiResult<Files> {
    let container = backend.engine.inspect(reference).await?;
    Ok(backend.engine.files(&container, reference))
}

fn path(query: &Query) -> ApiResult<&str> {
    let path = Some(query.text("path")).filter(|path| !path.is_empty());
    path.ok_or_else(|| ApiError::bad_request("bad parameter: path cannot be empty"))
}

pub(crate) async fn stat(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let path = path(&query)?;
    let stat = files(&backend, &id).await?.stat(path).await?;
    Ok([(STAT, stat_header(stat))].into_response())
}

pub(crate) async fn copy_out(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let path = path(&query)?;
    let (stat, archive) = files(&backend, &id).await?.copy_out(path).await?;
    let headers = [(STAT, stat_header(stat))];
    Ok((headers, archived("application/x-tar", archive)).into_response())
}

pub(crate) async fn copy_in(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
    body: Body,
) -> ApiResult<StatusCode> {
    let path = path(&query)?;
    let rules = CopyRules {
        to_user: query.flag("copyUIDGID"),
        keep_kinds: query.flag("noOverwriteDirNonDir"),
    };
    let files = files(&backend, &id).await?;
    files.copy_in(path, rules, reader(body)).await?;
    Ok(StatusCode::OK)
}

pub(crate) async fn export(backend: Backend, Path(id): Path<String>) -> ApiResult<Response> {
    let archive = files(&backend, &id).await?.export().await?;
    Ok(archived("application/octet-stream", archive))
}

/// Streams an archive. An error aborts the connection, so that the client can tell that the archive is truncated.
fn archived(media_type: &'static str, archive: Archive) -> Response {
    let body = Body::from_stream(archive);
    ([(header::CONTENT_TYPE, media_type)], body).into_response()
}

/// As in Docker, an empty list is `null`.
pub(crate) async fn changes(
    backend: Backend,
    Path(id): Path<String>,
) -> ApiResult<Json<Option<Vec<wire::FilesystemChange>>>> {
    let changes = files(&backend, &id).await?.changes().await?;
    let shown = changes.into_iter().map(|change| wire::FilesystemChange {
        path: change.path,
        kind: change.kind as u8,
    });
    Ok(Json(
        Some(shown.collect()).filter(|all: &Vec<_>| !all.is_empty()),
    ))
}

fn stat_header(stat: PathStat) -> HeaderValue {
    let stat = wire::PathStat {
        name: stat.name,
        size: stat.size,
        mode: go_mode(stat.mode),
        mtime: stat.modified.into(),
        link_target: stat.link_target,
    };
    let text = STANDARD.encode(go::to_bytes(&stat).trim_ascii_end());
    HeaderValue::from_str(&text).expect("base64 is printable")
}

/// Converts a Unix mode to Go's `os.FileMode`, which encodes file types and special bits differently.
fn go_mode(mode: u32) -> u32 {
    let kind = match mode & 0o170_000 {
        0o040_000 => 1 << 31,
        0o120_000 => 1 << 27,
        0o060_000 => 1 << 26,
        0o020_000 => 1 << 26 | 1 << 21,
        0o010_000 => 1 << 25,
        0o140_000 => 1 << 24,
        _ => 0,
    };
    let special = [(0o4000, 23), (0o2000, 22), (0o1000, 20)];
    let special = special.iter().filter(|(bit, _)| mode & bit != 0);
    special.fold(kind | mode & 0o777, |all, (_, bit)| all | 1 << bit)
}

pub(crate) async fn commit(
    backend: Backend,
    query: Query,
    Document(sent): Document,
) -> ApiResult<Response> {
    let container = backend.engine.inspect(query.text("container")).await?;
    let files = backend.engine.files(&container, query.text("container"));
    let (repository, tag) = (query.text("repo"), query.text("tag"));
    let reference = match (repository, tag) {
        ("", _) => None,
        (name, "") => Some(name.to_owned()),
        (name, tag) => Some(format!("{name}:{tag}")),
    };
    let config = configuration(&backend, &container);
    let words = config.get("Cmd").and_then(Value::as_array);
    let words = words.into_iter().flatten().filter_map(Value::as_str);
    let command = words.collect::<Vec<_>>().join(" ");
    let id = files
        .commit(NewImage {
            config: merged(config, sent.canonical(&shoal_engine::image::CONFIG_SCHEMA)),
            changes: query.all("changes").map(str::to_owned).collect(),
            reference: reference.clone(),
            author: query.text("author").to_owned(),
            comment: query.text("comment").to_owned(),
            command,
            pause: query.text("pause").is_empty() || query.flag("pause"),
        })
        .await?;
    if let Some(name) = &reference {
        backend.journal.note_image("tag", &id, name.as_str());
    }
    Ok((StatusCode::CREATED, Json(wire::Committed { id })).into_response())
}

/// Returns the configuration for an image committed from the container.
fn configuration(backend: &Backend, container: &Snapshot) -> Map<String, Value> {
    const KEPT: [&str; 11] = [
        "Cmd",
        "Entrypoint",
        "Env",
        "ExposedPorts",
        "Healthcheck",
        "Labels",
        "Shell",
        "StopSignal",
        "User",
        "Volumes",
        "WorkingDir",
    ];
    let mut shown = with_request(details(backend, container), container);
    let mut config = Map::new();
    for key in KEPT {
        let value = shown["Config"][key].take();
        if !is_empty(&value) {
            config.insert(key.to_owned(), value);
        }
    }
    config
}

/// Merges the client's settings over the container's configuration (moby `daemon/commit.go`, `merge`).
fn merged(mut config: Map<String, Value>, sent: Value) -> Map<String, Value> {
    let Value::Object(sent) = sent else {
        return config;
    };
    if !is_empty(&sent.get("Entrypoint").cloned().unwrap_or_default()) {
        config.remove("Cmd");
    }
    for (key, value) in sent.into_iter().filter(|(_, value)| !is_empty(value)) {
        let known = config.entry(key.clone()).or_insert(Value::Null);
        match (key.as_str(), &mut *known, value) {
            ("ExposedPorts" | "Labels" | "Volumes", Value::Object(known), Value::Object(more)) => {
                known.extend(more);
            }
            ("Env", Value::Array(known), Value::Array(more)) => {
                let name = |variable: &Value| {
                    let text = variable.as_str().unwrap_or_default();
                    text.split('=').next().unwrap_or_default().to_owned()
                };
                let names: Vec<String> = more.iter().map(name).collect();
                known.retain(|variable| !names.contains(&name(variable)));
                known.extend(more);
            }
            (_, known, value) => *known = value,
        }
    }
    config
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unix_file_modes_are_converted_to_golang_file_modes() {
        assert_eq!(go_mode(0o040_755), 0x8000_01ed);
        assert_eq!(go_mode(0o104_755), 0x0080_01ed);
        assert_eq!(go_mode(0o020_620), 0x0420_0190);
        assert_eq!(go_mode(0o041_777), 0x8010_01ff);
    }

    #[test]
    fn the_config_in_a_commit_request_overrides_the_container_config() {
        let own =
            json!({"Cmd": ["old"], "Env": ["A=1", "B=2"], "Labels": {"a": "b"}, "User": "web"});
        let sent = json!({"Entrypoint": ["new"], "Env": ["B=3"], "Labels": {"c": "d"}, "User": ""});
        let own = own.as_object().cloned().unwrap_or_default();
        let wanted = json!({
            "Entrypoint": ["new"],
            "Env": ["A=1", "B=3"],
            "Labels": {"a": "b", "c": "d"},
            "User": "web",
        });
        assert_eq!(Value::Object(merged(own.clone(), sent)), wanted);
        assert_eq!(merged(own.clone(), Value::Null), own);
    }
}
