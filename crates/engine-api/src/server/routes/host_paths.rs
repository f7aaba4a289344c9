//! Asks the nodes which of a deployment's host paths have files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    path::Path,
    time::Duration,
};

use axum::body::{Body, to_bytes};
use futures_util::future::join_all;
use http::{Request, header};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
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
        forward::node_proxy,
    },
    wire,
};

pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_PATHS: usize = 1000;
/// The number of subdirectories in which a node looks for a file.
const MAX_DIRECTORIES: usize = 100;
const MAX_RESPONSE_BYTES: usize = 8 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Content {
    Nothing,
    /// Subdirectories without any files.
    Directories,
    Files,
}

/// The content of each path. A path that cannot be read is left out.
type Answer = BTreeMap<String, Content>;

/// `POST /host-paths/check`, which the leader sends to each node.
pub(super) async fn check(Json(request): Json<wire::HostPathCheck>) -> ApiResult<Json<Answer>> {
    check_count(request.paths.len())?;
    let paths = request.paths.into_iter();
    let answers = paths.filter_map(|path| content_of(Path::new(&path)).map(|found| (path, found)));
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

fn content_of(path: &Path) -> Option<Content> {
    if let Err(error) = fs::read_dir(path) {
        return match error.kind() {
            ErrorKind::NotADirectory if path.exists() => Some(Content::Files),
            ErrorKind::NotFound | ErrorKind::NotADirectory => Some(Content::Nothing),
            _ => None,
        };
    }

    let (mut pending, mut directories) = (vec![path.to_owned()], 0);
    while let Some(directory) = pending.pop() {
        // What cannot be searched may hold files.
        let Ok(entries) = fs::read_dir(directory) else {
            return Some(Content::Files);
        };
        for entry in entries {
            let Ok(entry) = entry else {
                return Some(Content::Files);
            };
            if entry.file_name() == "lost+found" {
                continue;
            }
            if directories == MAX_DIRECTORIES || !entry.file_type().is_ok_and(|kind| kind.is_dir())
            {
                return Some(Content::Files);
            }
            directories += 1;
            pending.push(entry.path());
        }
    }
    Some(if directories == 0 {
        Content::Nothing
    } else {
        Content::Directories
    })
}

/// Empty directories count only if nothing else tells the nodes apart.
fn has_files(content: Content, all_nodes: &[Content]) -> bool {
    match content {
        Content::Nothing => false,
        Content::Directories => {
            all_nodes.contains(&Content::Nothing) && !all_nodes.contains(&Content::Files)
        }
        Content::Files => true,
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
        let known = answers.iter().flatten();
        let contents: Vec<Content> = known
            .filter_map(|answer| answer.get(&path).copied())
            .collect();
        let found = nodes
            .iter()
            .zip(&answers)
            .map(|(node, answer)| wire::HostPathNode {
                id: node.id.to_string(),
                hostname: node.description.hostname.clone(),
                has_files: answer
                    .as_ref()
                    .and_then(|answer| answer.get(&path))
                    .map(|content| has_files(*content, &contents)),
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

/// Returns `false` only if the node confirms that the path has no files.
pub(super) async fn may_have_files(backend: Backend, node: NodeId, path: String) -> bool {
    let request = wire::HostPathCheck { paths: vec![path] };
    let answer = timeout(TIMEOUT, ask(&backend, node, &request)).await;
    let content = answer
        .ok()
        .flatten()
        .and_then(|own| own.into_values().next());
    content.is_none_or(|content| content == Content::Files)
}

async fn ask(backend: &Backend, node: NodeId, check: &wire::HostPathCheck) -> Option<Answer> {
    let request = Request::post("/host-paths/check")
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(serde_json::to_vec(check).ok()?))
        .ok()?;
    fetch(backend, node, request).await
}

/// Returns the JSON of a node's response, or `None` after any failure.
pub(super) async fn fetch<T: DeserializeOwned>(
    backend: &Backend,
    node: NodeId,
    request: Request<Body>,
) -> Option<T> {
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

#[cfg(test)]
mod tests {
    use super::{
        Content::{Directories, Files, Nothing},
        *,
    };

    #[test]
    fn scanning_a_host_directory_finds_files_in_its_subdirectories() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::create_dir(root.join("lost+found")).unwrap();
        assert_eq!(content_of(root), Some(Nothing));
        assert_eq!(content_of(&root.join("a")), Some(Nothing));

        fs::create_dir_all(root.join("a/b")).unwrap();
        assert_eq!(content_of(root), Some(Directories));

        fs::write(root.join("a/b/film"), "").unwrap();
        assert_eq!(content_of(root), Some(Files));
        assert_eq!(content_of(&root.join("a/b/film")), Some(Files));
    }

    #[test]
    fn a_huge_directory_tree_is_assumed_to_contain_files() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir_all(directory.path().join("a/".repeat(MAX_DIRECTORIES + 1))).unwrap();
        assert_eq!(content_of(directory.path()), Some(Files));
    }

    #[test]
    fn a_bind_mount_prefers_nodes_where_its_source_contains_files() {
        for (nodes, expected) in [
            ([Nothing, Directories, Files], [false, false, true]),
            ([Nothing, Directories, Nothing], [false, true, false]),
            ([Directories; 3], [false; 3]),
        ] {
            assert_eq!(nodes.map(|content| has_files(content, &nodes)), expected);
        }
    }
}
