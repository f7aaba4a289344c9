//! Lets a client read the files of a remote context. buildx uses this to look for policies and `bake` files.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use shoal_build::{Credentials, DOCKERFILE_MAX, GitAccess};
use shoal_engine::{FileStatus, Tree, image::dockerfile::is_remote};

use super::{builds::Build, send, state::Server};
use crate::{
    grpc::Status,
    messages::{
        BuildResult, BytesMessage, Definition, FileRequest, FrontendResponse, Operation, Reference,
        StatResponse,
    },
};

/// Fetches the context that an LLB definition names, and keeps it until the build ends.
pub(super) async fn solve(
    server: &Server,
    build: &Build,
    graph: Bytes,
) -> Result<FrontendResponse, Status> {
    server.require_admin("build from a URL")?;
    let graph = Definition::decode(graph).unwrap_or_default();
    let url = url_of(&graph).ok_or_else(|| Status::unsupported("building an LLB definition"))?;
    let session: Arc<dyn Credentials> =
        server.sessions.get(&build.request().await?.session).await?;
    let access = GitAccess::new(&session, &url, false).await;
    let files = shoal_build::remote_files(server.engine.images(), &url, "context", &access).await;
    let reference = Reference {
        id: build.add_context(files.map_err(Status::unknown)?),
        definition: Some(graph),
    };
    Ok(FrontendResponse {
        result: Some(BuildResult {
            reference: Some(reference),
            ..BuildResult::default()
        }),
    })
}

/// Returns the source URL of an LLB graph. The graph must consist of a source, an optional step that unpacks it, and the
/// terminal operation.
fn url_of(graph: &Definition) -> Option<String> {
    let ([first, _] | [first, _, _]) = &graph.operations[..] else {
        return None;
    };
    let source = Operation::decode(&first[..]).ok()?.source?;
    let url = match (
        source.attributes.get("git.fullurl"),
        source.identifier.split_once('#'),
    ) {
        (Some(url), Some((_, part))) => format!("{url}#{part}"),
        (Some(url), None) => url.clone(),
        (None, _) => source.identifier,
    };
    Some(url).filter(|url| is_remote(url))
}

fn find(build: &Build, request: &FileRequest) -> Result<(Arc<Tree>, FileStatus), Status> {
    let files = build.context(&request.reference);
    let files = files.ok_or_else(|| Status::unsupported("reading the files of a result"))?;
    let path = files.resolve(request.path.as_bytes());
    let status = path.and_then(|path| files.status(&path)).ok().flatten();
    // Clients match this text.
    let missing = || Status::not_found(format!("{}: no such file or directory", request.path));
    Ok((files, status.ok_or_else(missing)?))
}

pub(super) fn stat(build: &Build, request: &FileRequest) -> Result<StatResponse, Status> {
    let (_, status) = find(build, request)?;
    let stat = Some(send::stat(request.path.as_bytes(), &status));
    Ok(StatResponse { stat })
}

pub(super) fn read(build: &Build, request: &FileRequest) -> Result<BytesMessage, Status> {
    let (files, _) = find(build, request)?;
    let data = files.read(request.path.as_bytes(), DOCKERFILE_MAX);
    let data = data.map_err(|error| Status::unknown(format!("{}: {error}", request.path)))?;
    let data = data.unwrap_or_default().into();
    Ok(BytesMessage { data })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::Origin;

    #[test]
    fn a_graph_names_its_repository_or_archive() {
        let of = |identifier: &str, full: Option<&str>| {
            let attributes = full.map(|url| ("git.fullurl".to_owned(), url.to_owned()));
            let source = Some(Origin {
                identifier: identifier.to_owned(),
                attributes: attributes.into_iter().collect(),
            });
            let first = Operation {
                source,
                ..Operation::default()
            }
            .encode_to_vec();
            url_of(&Definition {
                operations: vec![first, Vec::new()],
                ..Definition::default()
            })
        };
        assert_eq!(
            of("git://h/r.git#main:d", Some("https://h/r.git")).unwrap(),
            "https://h/r.git#main:d"
        );
        assert_eq!(of("http://h/c.tar", None).unwrap(), "http://h/c.tar");
        assert_eq!(of("docker-image://a", None), None);
    }
}
