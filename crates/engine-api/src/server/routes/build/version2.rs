//! `POST /build?version=2`: BuildKit as Docker's command line uses it without buildx (`DOCKER_BUILDKIT=1`).
//!
//! The client provides its files through a session or an upload. The response is a stream of JSON lines that wrap BuildKit's
//! status messages.

use std::collections::{BTreeMap, HashMap};

use axum::{
    body::Body,
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::{StreamExt, stream};
use prost::Message as _;
use serde_json::{Value, json};
use shoal_buildkit::{
    messages::{SolveRequest, TypedAttributes},
    protocol::DOCKERFILE_FRONTEND,
    server::{Server, UPLOAD_PREFIX, Update},
};

use super::request::{WireOutput, WireUlimit, json as parsed, reject_unsupported};
use crate::server::{
    body::{Json, reader},
    error::ApiResult,
    query::Query,
    stream::{encode, response},
};

/// The value of `remote` when the context is a directory of the session.
const FROM_SESSION: &str = "client-session";

/// Runs a build, or receives the uploaded context for a build.
pub(super) async fn build(server: &Server, query: &Query, body: Body) -> ApiResult<Response> {
    if let Some((UPLOAD_PREFIX, reference)) = query.text("buildid").split_once(':') {
        server.upload(reference, reader(body)).await?;
        return Ok(Json(json!({})).into_response());
    }
    let mut request = solve_request(query)?;
    if request.reference.is_empty() {
        request.reference = format!("{:032x}", rand::random::<u128>());
    }
    if query.text("remote").is_empty() {
        server.upload(&request.reference, reader(body)).await?;
        let context = format!("{UPLOAD_PREFIX}:{}", request.reference);
        request.attributes.insert("context".to_owned(), context);
    }
    let is_quiet = query.flag("q");
    let updates = server.solve(request);
    let lines = updates.flat_map(move |update| stream::iter(lines(update, is_quiet)));
    Ok(response(
        "application/json",
        lines.map(|line| encode(&line)),
    ))
}

/// Returns the JSON lines for an update. A quiet client gets only the result.
fn lines(update: Update, is_quiet: bool) -> Vec<Value> {
    match update {
        Update::Progress(_) if is_quiet => Vec::new(),
        Update::Progress(message) => {
            let message = BASE64_STANDARD.encode(message.encode_to_vec());
            vec![json!({"id": "moby.buildkit.trace", "aux": message})]
        }
        Update::Finished(Ok(response)) => {
            let Some(id) = response.exporter.get("containerimage.digest") else {
                return Vec::new();
            };
            let mut lines = vec![json!({"id": "moby.image.id", "aux": {"ID": id}})];
            lines.extend(is_quiet.then(|| json!({"stream": format!("{id}\n")})));
            lines
        }
        Update::Finished(Err(status)) => {
            let message = status.message;
            vec![json!({"errorDetail": {"message": message}, "error": message})]
        }
    }
}

/// Converts the query parameters to a BuildKit request.
fn solve_request(query: &Query) -> ApiResult<SolveRequest> {
    reject_unsupported(query)?;
    let mut options = HashMap::new();
    for (key, option) in [
        ("dockerfile", "filename"),
        ("target", "target"),
        ("platform", "platform"),
        ("networkmode", "force-network-mode"),
        ("shmsize", "shm-size"),
        ("memory", "memory"),
        ("memswap", "memswap"),
        ("cpushares", "cpushares"),
        ("cpuperiod", "cpuperiod"),
        ("cpuquota", "cpuquota"),
        ("cpusetcpus", "cpusetcpus"),
    ] {
        let value = query.text(key);
        if !matches!(value, "" | "0") {
            options.insert(option.to_owned(), value.to_owned());
        }
    }
    let mut set = |key: &str, value: String| drop(options.insert(key.to_owned(), value));
    if query.flag("nocache") {
        set("no-cache", String::new());
    }
    if query.flag("pull") {
        set("image-resolve-mode", "pull".to_owned());
    }
    let cache_from: Vec<String> = parsed(query, "cachefrom")?;
    if !cache_from.is_empty() {
        set("cache-from", cache_from.join(","));
    }
    let hosts: Vec<&str> = query.all("extrahosts").collect();
    if !hosts.is_empty() {
        set("add-hosts", hosts.join(","));
    }
    let ulimits: Vec<WireUlimit> = parsed(query, "ulimits")?;
    if !ulimits.is_empty() {
        let limits = ulimits
            .iter()
            .map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard));
        set("ulimit", limits.collect::<Vec<_>>().join(","));
    }
    let args: BTreeMap<String, Option<String>> = parsed(query, "buildargs")?;
    for (name, value) in args {
        if let Some(value) = value {
            set(&format!("build-arg:{name}"), value);
        }
    }
    let labels: BTreeMap<String, String> = parsed(query, "labels")?;
    for (name, value) in labels {
        set(&format!("label:{name}"), value);
    }
    let reference = query.text("buildid").to_owned();
    match query.text("remote") {
        // Without `remote`, the context is the request body.
        "" | FROM_SESSION => {}
        UPLOAD_PREFIX => set("context", format!("{UPLOAD_PREFIX}:{reference}")),
        url => set("context", url.to_owned()),
    }
    let names: Vec<&str> = query.all("t").filter(|name| !name.is_empty()).collect();
    let image = TypedAttributes {
        kind: "moby".to_owned(),
        attributes: [("name".to_owned(), names.join(","))].into(),
    };
    let outputs: Vec<WireOutput> = parsed(query, "outputs")?;
    let exporters = outputs
        .into_iter()
        .map(|output| match output.r#type.as_str() {
            "" | "image" | "moby" => image.clone(),
            _ => TypedAttributes {
                kind: output.r#type,
                attributes: output.attrs.unwrap_or_default(),
            },
        });
    let mut exporters: Vec<_> = exporters.collect();
    if exporters.is_empty() {
        exporters.push(image);
    }
    Ok(SolveRequest {
        reference,
        session: query.text("session").to_owned(),
        frontend: DOCKERFILE_FRONTEND.to_owned(),
        attributes: options,
        exporters,
        ..SolveRequest::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_query_parameters_are_converted_to_buildkit_options() {
        let query = Query::parse(
            "version=2&buildid=b1&session=s1&remote=client-session&dockerfile=My.dockerfile&t=a&t=b%3A2&nocache=1&target=last\
             &buildargs=%7B%22a%22%3A%221%22%2C%22b%22%3Anull%7D&labels=%7B%22l%22%3A%22x%22%7D&extrahosts=db%3A1.2.3.4&shmsize=0\
             &ulimits=%5B%7B%22Name%22%3A%22nofile%22%2C%22Hard%22%3A2%2C%22Soft%22%3A1%7D%5D&networkmode=none&cachefrom=%5B%5D",
        );
        let request = solve_request(&query).unwrap();
        assert_eq!(
            (request.reference.as_str(), request.session.as_str()),
            ("b1", "s1")
        );
        let mut options: Vec<String> = request
            .attributes
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        options.sort();
        assert_eq!(
            options,
            [
                "add-hosts=db:1.2.3.4",
                "build-arg:a=1",
                "filename=My.dockerfile",
                "force-network-mode=none",
                "label:l=x",
                "no-cache=",
                "target=last",
                "ulimit=nofile=1:2",
            ]
        );
        assert_eq!(request.exporters[0].attributes["name"], "a,b:2");
        let query = Query::parse(
            "buildid=b2&remote=upload-request&outputs=%5B%7B%22Type%22%3A%22local%22%2C%22Attrs%22%3A%7B%7D%7D%5D",
        );
        let request = solve_request(&query).unwrap();
        assert_eq!(request.attributes["context"], "upload-request:b2");
        assert_eq!(request.exporters[0].kind, "local");
        assert!(solve_request(&Query::parse("squash=1")).is_err());
    }
}
