//! Lets a client read single files of a context that is elsewhere: buildx looks there for policies and for the files of `bake`.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use shoal_build::DOCKERFILE_MAX;
use shoal_engine::{FileStatus, Tree};

use super::{
    grpc::Status,
    messages::{
        BuildResult, BytesMessage, Definition, FileRequest, FrontendResponse, Operation, Reference,
        StatResponse,
    },
    options::refused,
    send,
};
use crate::server::{Engine, routes::build::own};

/// Fetches the files, which stay until the build ends.
pub(super) async fn solve(
    engine: &Engine,
    build: &str,
    graph: Bytes,
) -> Result<FrontendResponse, Status> {
    let graph = Definition::decode(graph).unwrap_or_default();
    let url = url_of(&graph)
        .ok_or_else(|| refused("building another graph than that of a Dockerfile"))?;
    let own = own(engine).map_err(|error| Status::new(Status::UNAVAILABLE, error.message))?;
    let running = engine.kit.builds.get(build);
    let lent = engine
        .kit
        .sessions
        .get(&running.asked().await?.session)
        .await?;
    let access = super::git_access(Some(&lent), &url, &Default::default()).await;
    let files = shoal_build::remote_files(own.images(), &url, "context", &access).await;
    let files = files.map_err(|problem| Status::new(Status::UNKNOWN, problem))?;
    let reference = Reference {
        id: running.keep_files(Arc::new(files)),
        definition: Some(graph),
    };
    Ok(FrontendResponse {
        result: Some(BuildResult {
            reference: Some(reference),
            ..BuildResult::default()
        }),
    })
}

/// Of a graph that has a source, perhaps a step that unpacks it, and its end.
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
    Some(url).filter(|url| shoal_build::is_remote(url))
}

fn find(
    engine: &Engine,
    build: &str,
    request: &FileRequest,
) -> Result<(Arc<Tree>, FileStatus), Status> {
    let files = engine.kit.builds.get(build).files(&request.reference);
    let files = files.ok_or_else(|| refused("reading the files of a result"))?;
    let status = files
        .resolve(request.path.as_bytes())
        .and_then(|real| files.status(&real));
    // Clients know this case by its words.
    let missing = || {
        Status::new(
            Status::NOT_FOUND,
            format!("{}: no such file or directory", request.path),
        )
    };
    Ok((files, status.ok().flatten().ok_or_else(missing)?))
}

pub(super) fn stat(
    engine: &Engine,
    build: &str,
    request: &FileRequest,
) -> Result<StatResponse, Status> {
    let (_, status) = find(engine, build, request)?;
    Ok(StatResponse {
        stat: Some(send::stat(request.path.as_bytes(), &status)),
    })
}

pub(super) fn read(
    engine: &Engine,
    build: &str,
    request: &FileRequest,
) -> Result<BytesMessage, Status> {
    let (files, _) = find(engine, build, request)?;
    let data = files.read(request.path.as_bytes(), DOCKERFILE_MAX);
    let data =
        data.map_err(|error| Status::new(Status::UNKNOWN, format!("{}: {error}", request.path)))?;
    Ok(BytesMessage {
        data: data.unwrap_or_default().into(),
    })
}

#[cfg(test)]
mod tests {
    use super::{super::messages::Origin, *};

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
