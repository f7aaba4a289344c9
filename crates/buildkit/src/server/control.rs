//! `moby.buildkit.v1.Control`: describes the builder, runs builds and streams their progress.

use std::{collections::HashMap, sync::Arc};

use futures_util::stream;
use shoal_build::Machine;

use super::{
    cache_transfer::Export,
    export::{Exporter, export},
    frontend,
    options::HOST_NETWORK,
    state::Server,
};
use crate::{
    grpc::{Response, Status, encode, respond_stream},
    messages::{
        FrontendRequest, InfoResponse, ListWorkersResponse, SolveRequest, SolveResponse,
        StatusRequest, Version, Worker,
    },
};

/// Describes the builder's worker.
pub(super) async fn workers(server: &Server) -> ListWorkersResponse {
    // Without this label, buildx refuses multi-platform builds, cache exports and image archives. With it, buildx leaves pushes to
    // the builder.
    let snapshotter = "org.mobyproject.buildkit.worker.snapshotter";
    let mut labels = HashMap::from([(snapshotter.to_owned(), "shoal".to_owned())]);
    if let Ok(bridge) = server.engine.networks().bridge().await {
        // Clients substitute this address for `host-gateway`.
        let label = "org.mobyproject.buildkit.worker.moby.host-gateway-ip";
        let configured = server.engine.defaults().host_addresses().first().copied();
        let gateway = configured.unwrap_or_else(|| bridge.gateway.into());
        labels.insert(label.to_owned(), gateway.to_string());
    }
    let machine = Machine::detect();
    let platforms = [machine.native].into_iter().chain(machine.emulated);
    ListWorkersResponse {
        records: vec![Worker {
            id: "shoal".to_owned(),
            labels,
            platforms: platforms.map(frontend::platform).collect(),
            version: info().version,
        }],
    }
}

pub(super) fn info() -> InfoResponse {
    InfoResponse {
        version: Some(Version {
            package: "shoal".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }),
    }
}

pub(super) async fn solve(server: &Server, request: SolveRequest) -> Result<SolveResponse, Status> {
    let build = server.builds.get(&request.reference);
    let request = Arc::new(request);
    // Mark the build as started before validating the request, because the `Status` call waits for the start.
    let _finish = build.start(request.clone());
    check_supported(&request)?;
    let caches = Export::parse_all(server, &request, &build.progress)?;
    let options = request
        .exporters
        .iter()
        .flat_map(|exporter| exporter.attributes.keys());
    for name in options.filter(|name| name.starts_with("annotation")) {
        build
            .progress
            .warn(&format!("the output option {name} has no effect"));
    }
    let result = if request.frontend.is_empty() {
        let returned = build.gateway_result().await;
        match returned.error {
            Some(error) if error.code != 0 => return Err(error.into()),
            _ => returned.result,
        }
    } else {
        let request = FrontendRequest {
            frontend: request.frontend.clone(),
            options: request.attributes.clone(),
            ..FrontendRequest::default()
        };
        frontend::solve(server, &build, request).await?.result
    };
    export(
        server,
        &build,
        &request,
        &caches,
        result.unwrap_or_default(),
    )
    .await
}

fn check_supported(request: &SolveRequest) -> Result<(), Status> {
    let is_set =
        |field: &Option<bytes::Bytes>| field.as_ref().is_some_and(|bytes| !bytes.is_empty());
    if is_set(&request.definition) {
        return Err(Status::unsupported("building an LLB definition"));
    }
    if is_set(&request.source_policy) {
        return Err(Status::unsupported("a source policy"));
    }
    if let Some(other) = request.entitlements.iter().find(|e| *e != HOST_NETWORK) {
        return Err(Status::unsupported(format!("the entitlement {other}")));
    }
    for exporter in &request.exporters {
        Exporter::parse(exporter)?;
    }
    Ok(())
}

/// Streams the progress of a build from its start to its end.
pub(super) async fn status(server: &Server, request: StatusRequest) -> Result<Response, Status> {
    let build = server.builds.get(&request.reference);
    build.request().await?;
    Ok(respond_stream(stream::unfold(build, |build| async {
        let message = build.progress.next().await?;
        Some((Ok(encode(&message)), build))
    })))
}
