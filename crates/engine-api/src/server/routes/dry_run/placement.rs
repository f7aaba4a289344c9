//! Finds the services whose tasks would get no node, or only nodes that cannot start them.

use std::collections::BTreeMap;

use axum::body::Body;
use http::Request;
use serde_json::Value;
use shoal_manager::DryRun;
use shoal_types::{
    NodeId,
    spec::{ContainerOptions, Device},
};
use tokio::time::timeout;

use crate::{
    server::{
        backend::Backend,
        routes::host_paths::{TIMEOUT, fetch, may_have_files},
    },
    wire,
};

pub(super) async fn problems(
    backend: &Backend,
    run: &DryRun,
    names: &[String],
    labels: &BTreeMap<String, wire::Map>,
) -> Vec<wire::DeploymentProblem> {
    let mut found = Vec::new();
    for (name, placement) in run.placements(names, labels) {
        let message = match (placement, run.state().service_named(&name)) {
            (Ok(nodes), Some(service)) => {
                missing_on_all(backend, &nodes, &service.spec.task.extensions.options).await
            }
            (placement, _) => placement.err(),
        };
        found.extend(message.map(|message| wire::DeploymentProblem {
            kind: "Services".to_owned(),
            name,
            message,
            ..wire::DeploymentProblem::default()
        }));
    }
    found
}

async fn missing_on_all(
    backend: &Backend,
    nodes: &[NodeId],
    options: &ContainerOptions,
) -> Option<String> {
    let mut last = None;
    for node in nodes {
        last = Some(missing(backend, *node, options).await?);
    }
    last.map(|what| format!("no suitable node has {what}"))
}

/// The scheduler knows neither the device files nor the runtimes of a node, so the node is asked.
async fn missing(backend: &Backend, node: NodeId, options: &ContainerOptions) -> Option<String> {
    for device in &options.devices {
        if let Device::Path { source, .. } = device
            && !may_have_files(backend.clone(), node, source.clone()).await
        {
            return Some(format!("the device {source}"));
        }
    }
    if options.runtime.is_empty() {
        return None;
    }

    let (name, request) = (
        &options.runtime,
        Request::get("/info").body(Body::empty()).ok()?,
    );
    let info: Value = timeout(TIMEOUT, fetch(backend, node, request))
        .await
        .ok()??;
    info["Runtimes"][name]
        .is_null()
        .then(|| format!("the runtime {name} (shoal daemon --add-runtime {name}=PROGRAM)"))
}
