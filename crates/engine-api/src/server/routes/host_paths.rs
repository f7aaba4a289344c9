//! Asks the nodes which of a deployment's host paths have files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    time::Duration,
};

use axum::body::{Body, to_bytes};
use futures_util::future::join_all;
use http::{Request, header};
use shoal_manager::{State, bound_data_paths};
use shoal_types::{
    NodeId,
    object::{Node, NodeState},
    spec::Constraint,
};
use tokio::{task::spawn_blocking, time::timeout};

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        node_proxy,
    },
    wire,
};

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_PATHS: usize = 1000;
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// Whether each path has files. A path that cannot be read is left out.
type Answer = BTreeMap<String, bool>;

/// `POST /host-paths/check`, which the leader sends to each node.
pub(super) async fn check(Json(request): Json<wire::HostPathCheck>) -> ApiResult<Json<Answer>> {
    check_count(request.paths.len())?;
    let paths = request.paths.into_iter();
    let answers = paths.filter_map(|path| has_files(&path).map(|found| (path, found)));
    let answer = spawn_blocking(move || answers.collect::<Answer>()).await;
    Ok(Json(answer.unwrap_or_default()))
}

fn check_count(count: usize) -> ApiResult<()> {
    if count > MAX_PATHS {
        return Err(ApiError::bad_request(format!(
            "a project can mount at most {MAX_PATHS} host paths: mount their parent directories"
        )));
    }
    Ok(())
}

fn has_files(path: &str) -> Option<bool> {
    match fs::read_dir(path) {
        Ok(entries) => {
            let mut entries = entries.map_while(Result::ok);
            Some(entries.any(|entry| entry.file_name() != "lost+found"))
        }
        Err(error) => match error.kind() {
            ErrorKind::NotFound => Some(false),
            ErrorKind::NotADirectory => Some(fs::metadata(path).is_ok()),
            _ => None,
        },
    }
}

/// Locates the host paths of the services `names`. The caller must be allowed to deploy the specs
/// that they have in `state`.
pub(super) async fn survey(
    backend: &Backend,
    state: &State,
    names: &[String],
) -> ApiResult<Vec<wire::HostPathSurvey>> {
    let mut mounts = Vec::new();
    for name in names {
        if let Some(service) = state.service_named(name) {
            for path in bound_data_paths(state, service) {
                mounts.push((&service.spec, path));
            }
        }
    }
    let paths: BTreeSet<String> = mounts.iter().map(|(_, path)| path.clone()).collect();
    check_count(paths.len())?;
    if paths.is_empty() {
        return Ok(Vec::new());
    }

    let request = wire::HostPathCheck {
        paths: paths.into_iter().collect(),
    };
    let nodes: Vec<&Node> = state.nodes().map(|node| &**node).collect();
    let mut questions = Vec::new();
    for node in &nodes {
        let (id, is_down, request) = (node.id, node.status.state == NodeState::Down, &request);
        questions.push(async move {
            if is_down {
                return None;
            }
            timeout(TIMEOUT, ask(backend, id, request)).await.ok()?
        });
    }
    let answers = join_all(questions).await;

    let surveys = mounts.into_iter().map(|(spec, path)| {
        let found = nodes
            .iter()
            .zip(&answers)
            .map(|(node, answer)| wire::HostPathNode {
                id: node.id.to_string(),
                hostname: node.description.hostname.clone(),
                has_files: answer
                    .as_ref()
                    .and_then(|answer| answer.get(&path).copied()),
                meets_constraints: Constraint::all_match(&spec.task.placement.constraints, node),
            });
        let nodes = found.collect();
        wire::HostPathSurvey {
            service: spec.name.clone(),
            path,
            nodes,
        }
    });
    Ok(surveys.collect())
}

async fn ask(backend: &Backend, node: NodeId, check: &wire::HostPathCheck) -> Option<Answer> {
    let request = Request::post("/host-paths/check")
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(serde_json::to_vec(check).ok()?))
        .ok()?;
    let response = node_proxy::send_to_node(backend, node, request)
        .await
        .ok()?;
    if !response.status().is_success() {
        return None;
    }

    let body = to_bytes(response.into_body(), MAX_RESPONSE_BYTES)
        .await
        .ok()?;
    serde_json::from_slice(&body).ok()
}
