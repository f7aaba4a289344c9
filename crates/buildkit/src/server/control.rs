//! `moby.buildkit.v1.Control`: builds as a whole.

use std::{collections::HashMap, sync::Arc};

use futures_util::stream;
use http::Response;
use shoal_build::Built;
use shoal_engine::image::host_platform;

use super::{
    builds::Running,
    frontend,
    grpc::{Body, Messages, Status, answer, answer_one, encode},
    messages::{
        BuildResult, Empty, FrontendRequest, InfoResponse, ListWorkersResponse, Platform,
        SolveRequest, SolveResponse, StatusRequest, Version, Worker,
    },
    options::refused,
};
use crate::server::{
    Engine,
    routes::build::{note_built, output::Output, own, request::names},
};

/// The entitlement that permits `RUN --network=host`.
pub(super) const HOST_NETWORK: &str = "network.host";

/// The label of a worker whose images are those of the engine is left out: then clients refuse by themselves what asks for another
/// store (`snapshotter`).
pub(super) async fn workers(engine: &Engine) -> ListWorkersResponse {
    let platform = host_platform();
    let mut parts = platform.split('/').map(str::to_owned);
    let mut next = || parts.next().unwrap_or_default();
    let (os, architecture, variant) = (next(), next(), next());
    // Clients put it in the place of `host-gateway`.
    let mut labels = HashMap::new();
    if let Ok(own) = own(engine)
        && let Ok(bridge) = own.networks().bridge().await
    {
        let label = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";
        let configured = own.defaults().host_gateway.first().copied();
        let gateway = configured.unwrap_or_else(|| bridge.gateway.into());
        labels.insert(label.to_owned(), gateway.to_string());
    }
    ListWorkersResponse {
        records: vec![Worker {
            id: "shoal".to_owned(),
            labels,
            platforms: vec![Platform {
                architecture,
                os,
                variant,
            }],
            version: Some(version()),
        }],
    }
}

fn version() -> Version {
    Version {
        package: "shoal".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

pub(super) fn info() -> InfoResponse {
    InfoResponse {
        version: Some(version()),
    }
}

/// Ends what the client sees of a build when its call ends, also when the client has hung up.
struct Shown(Arc<Running>);

impl Drop for Shown {
    fn drop(&mut self) {
        self.0.forget();
        self.0.progress.finish();
        self.0.clone().linger();
    }
}

pub(super) async fn solve(engine: &Engine, request: SolveRequest) -> Result<SolveResponse, Status> {
    let running = engine.kit.builds.get(&request.reference);
    let shown = Shown(running.clone());
    let request = Arc::new(request);
    // Before a refusal, too: the call for its progress waits for this.
    running.begin(request.clone());
    check(&request)?;
    let options = request
        .exporters
        .iter()
        .flat_map(|exporter| exporter.attributes.keys());
    for name in options.filter(|name| name.starts_with("annotation")) {
        running
            .progress
            .warn(&format!("the output option {name} has no effect"));
    }
    let result = if request.frontend.is_empty() {
        let returned = running.returned().await;
        match returned.error {
            Some(error) if error.code != 0 => return Err(error.into()),
            _ => returned.result,
        }
    } else {
        let front = FrontendRequest {
            frontend: request.frontend.clone(),
            options: request.attributes.clone(),
            ..FrontendRequest::default()
        };
        frontend::solve(engine, &request.reference, front)
            .await?
            .result
    };
    let answer = export(engine, &running, &request, result.unwrap_or_default()).await;
    drop(shown);
    answer
}

fn check(request: &SolveRequest) -> Result<(), Status> {
    if request
        .definition
        .as_ref()
        .is_some_and(|graph| !graph.is_empty())
    {
        return Err(refused("building another graph than that of a Dockerfile"));
    }
    if request
        .source_policy
        .as_ref()
        .is_some_and(|policy| !policy.is_empty())
    {
        return Err(refused("a policy for sources"));
    }
    if let Some(other) = request.entitlements.iter().find(|e| *e != HOST_NETWORK) {
        return Err(refused(&format!("the entitlement {other}")));
    }
    match request
        .exporters
        .iter()
        .find(|exporter| exporter.kind != "moby" && Output::parse(&exporter.kind).is_none())
    {
        Some(other) => Err(refused(&format!("output of type {}", other.kind))),
        None => Ok(()),
    }
}

/// Gives the client what was built, in the ways it has asked for.
async fn export(
    engine: &Engine,
    running: &Running,
    request: &SolveRequest,
    result: BuildResult,
) -> Result<SolveResponse, Status> {
    let id = result.reference.unwrap_or_default().id;
    let mut answer = SolveResponse::default();
    // The answer to a question, for clients that do not call the front end themselves.
    for (key, value) in result.metadata {
        if matches!(key.as_str(), "result.txt" | "result.statuscode") {
            let value = String::from_utf8_lossy(&value).into_owned();
            answer.exporter.insert(key, value);
        }
    }
    let caches = request.cache.iter().flat_map(|cache| &cache.exports);
    for cache in caches.filter(|cache| cache.kind != "inline") {
        let warning = format!(
            "WARNING: no cache of type {} is written; name the image itself in --cache-from",
            cache.kind
        );
        running.progress.internal(&warning).end(None);
    }
    // Without one it is a question about what we can do, or a build for the sake of its cache.
    for (number, exporter) in request.exporters.iter().enumerate() {
        if id.is_empty() {
            break;
        }
        let built = engine.kit.builds.built(&id);
        let gone = || Status::new(Status::NOT_FOUND, format!("no build has given {id}"));
        let built = built.ok_or_else(gone)?;
        let named = exporter.attributes.get("name").map_or("", String::as_str);
        let names = names(named.split(','));
        let names = names.map_err(|error| Status::new(Status::INVALID, error.message))?;
        let Some(output) = Output::parse(&exporter.kind) else {
            let step = running.progress.internal("exporting to image");
            let kept = keep(engine, &built, &names).await;
            if let Ok(told) = &kept {
                // Scripts and tools look for these two lines.
                step.did(&format!("writing image {}", built.id));
                for name in told.get("image.name").iter().flat_map(|all| all.split(',')) {
                    step.did(&format!("naming to {name}"));
                }
            }
            step.end(kept.as_ref().err().map(|status| status.message.as_str()));
            answer.exporter.extend(kept?);
            continue;
        };
        let step = running.progress.internal(match output {
            Output::Files => "exporting to client directory",
            Output::Tar | Output::Image => "exporting to client tarball",
        });
        let own = own(engine).map_err(|error| Status::new(Status::UNAVAILABLE, error.message))?;
        let lent = engine.kit.sessions.get(&request.session).await?;
        let call = lent.output(number).await?;
        let images = own.images();
        let sent = output.send(&built, images, &names, call).await;
        step.end(sent.as_ref().err().map(|status| status.message.as_str()));
        sent?;
    }
    Ok(answer)
}

/// Makes it an image of the node; gives what clients want to know of it.
async fn keep(
    engine: &Engine,
    built: &Built,
    names: &[String],
) -> Result<HashMap<String, String>, Status> {
    let kept = built.keep(names).await;
    kept.map_err(|error| Status::new(Status::UNKNOWN, error.to_string()))?;
    let id = built.id.to_string();
    note_built(engine, &id, names);
    let mut told = HashMap::from([
        ("containerimage.digest".to_owned(), id.clone()),
        ("containerimage.config.digest".to_owned(), id),
    ]);
    if !names.is_empty() {
        let whole = names.iter().filter_map(|name| {
            let reference = shoal_engine::image::Reference::parse(name).ok()?;
            Some(format!(
                "{}/{}:{}",
                reference.domain(),
                reference.path(),
                reference.tag().unwrap_or("latest")
            ))
        });
        told.insert("image.name".to_owned(), whole.collect::<Vec<_>>().join(","));
    }
    Ok(told)
}

/// Tells how a build goes, from its beginning to its end.
pub(super) async fn status(engine: &Engine, messages: Messages) -> Response<Body> {
    let request: StatusRequest = match messages.one().await {
        Ok(request) => request,
        Err(status) => return answer_one::<Empty>(Err(status)),
    };
    let running = engine.kit.builds.get(&request.reference);
    if let Err(status) = running.asked().await {
        return answer_one::<Empty>(Err(status));
    }
    answer(stream::unfold(running, |running| async {
        let message = running.progress.next().await?;
        Some((Ok(encode(&message)), running))
    }))
}
