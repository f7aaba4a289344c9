//! Exports the result of a build: into the node's image store, or to the client.

use std::{collections::HashMap, io::BufWriter, os::unix::net::UnixStream, sync::Arc};

use shoal_build::{Built, Credentials, parse_tags};
use shoal_engine::image::{Extent, ImageStore, Reference, Removal};
use shoal_types::text::error_chain;

use super::{
    builds::Build, cache_transfer::Export, progress::InternalStep, send, session::PIPE_SIZE,
    state::Server,
};
use crate::{
    directory::{self, Directory},
    grpc::{Call, Status},
    messages::{BuildResult, SolveRequest, SolveResponse, TypedAttributes},
};

/// The response's key for the ID of a stored image, or the manifest digest of a pushed one.
const IMAGE_DIGEST: &str = "containerimage.digest";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exporter {
    /// Stores an image on the node.
    Store,
    /// Sends the root filesystem as a directory.
    Directory,
    /// Sends the root filesystem as a tar archive.
    Tar,
    /// Sends an archive that `docker load` and OCI tools can read.
    ImageArchive,
}

impl Exporter {
    pub(super) fn parse(exporter: &TypedAttributes) -> Result<Self, Status> {
        if exporter.flag("tar") == Some(false) {
            return Err(Status::unsupported("the output option tar=false"));
        }
        match exporter.kind.as_str() {
            "moby" => Ok(Self::Store),
            "local" => Ok(Self::Directory),
            "tar" => Ok(Self::Tar),
            "docker" | "oci" => Ok(Self::ImageArchive),
            other => Err(Status::unsupported(format!("output of type {other}"))),
        }
    }

    fn step_name(self) -> &'static str {
        match self {
            Self::Store => "exporting to image",
            Self::Directory => "exporting to client directory",
            Self::Tar | Self::ImageArchive => "exporting to client tarball",
        }
    }
}

/// Runs every exporter of the request, and then exports the caches.
pub(super) async fn export(
    server: &Server,
    build: &Build,
    request: &SolveRequest,
    caches: &[Export],
    result: BuildResult,
) -> Result<SolveResponse, Status> {
    let (progress, mut response) = (&build.progress, SolveResponse::default());
    // Pass on the result of a Dockerfile check, for clients that do not call the frontend themselves.
    for (key, value) in result.metadata {
        if matches!(key.as_str(), "result.txt" | "result.statuscode") {
            let value = String::from_utf8_lossy(&value).into_owned();
            response.exporter.insert(key, value);
        }
    }
    let id = result.reference.unwrap_or_default().id;
    // A Dockerfile check or a query for capabilities produces no image.
    if id.is_empty() || request.exporters.is_empty() && caches.is_empty() {
        return Ok(response);
    }
    // Another build may have produced the same image from other stages, so this build's own result comes first.
    let built = build.result(&id).or_else(|| server.builds.result(&id));
    let built = built.ok_or_else(|| Status::not_found(format!("no such build result: {id}")))?;
    for (index, exporter) in request.exporters.iter().enumerate() {
        let tags = exporter.attributes.get("name").map_or("", String::as_str);
        let tags = parse_tags(tags.split(',')).map_err(Status::invalid)?;
        if built.is_multi_platform() && exporter.flag("platform-split") == Some(false) {
            return Err(Status::unsupported(
                "the output option platform-split=false",
            ));
        }
        let pushes = exporter.flag("push") == Some(true);
        if pushes {
            server.require_admin("push images")?;
        }
        let exporter = Exporter::parse(exporter)?;
        let step = progress.start(exporter.step_name());
        let output = || async {
            let session = server.sessions.get(&request.session).await?;
            session.output(index).await
        };
        let exported = match exporter {
            Exporter::Store => store(server, &built, &tags, &step, &mut response.exporter).await,
            Exporter::Directory => send_directory(&built, output().await?).await,
            Exporter::Tar => send_tar(built.clone(), output().await?).await,
            Exporter::ImageArchive => {
                send_image(&built, server.engine.images(), &tags, output().await?).await
            }
        };
        step.finish(exported)?;
        if pushes && exporter == Exporter::Store {
            let credentials = server.sessions.credentials(&request.session).await?;
            for tag in &tags {
                let step = progress.start(&format!("pushing {tag}"));
                let pushed = push(server, tag, &*credentials, &step).await;
                let digest = step.finish(pushed)?;
                response.exporter.insert(IMAGE_DIGEST.to_owned(), digest);
            }
        }
    }
    for cache in caches {
        let exported = cache.run(
            server,
            &request.session,
            &built,
            progress,
            &mut response.exporter,
        );
        exported.await?;
    }
    Ok(response)
}

/// Stores the image, and adds its ID and names to `response`.
async fn store(
    server: &Server,
    built: &Built,
    tags: &[String],
    step: &InternalStep,
    response: &mut HashMap<String, String>,
) -> Result<(), Status> {
    let stored = match &server.scope {
        Some(scope) => tags
            .iter()
            .filter_map(|tag| scope.private_name(tag))
            .collect(),
        None => tags.to_vec(),
    };
    built.store(&stored).await.map_err(Status::unknown)?;
    let id = built.id.to_string();
    server.events.image_stored(&id, &stored);
    let full_name = |tag: &String| Reference::parse(tag).ok()?.into_tag_key();
    let names: Vec<_> = tags.iter().filter_map(full_name).collect();
    // Scripts and tools parse these lines.
    step.add_status(&format!("writing image {id}"));
    for name in &names {
        step.add_status(&format!("naming to {name}"));
    }
    if !names.is_empty() {
        response.insert("image.name".to_owned(), names.join(","));
    }
    response.insert(IMAGE_DIGEST.to_owned(), id.clone());
    response.insert("containerimage.config.digest".to_owned(), id);
    Ok(())
}

/// Pushes all platforms of a stored image, and returns its digest in the registry.
async fn push(
    server: &Server,
    tag: &str,
    credentials: &dyn Credentials,
    step: &InternalStep,
) -> Result<String, Status> {
    let reference = Reference::parse(tag).map_err(Status::invalid)?;
    let auth = credentials.registry_login(reference.domain()).await;
    let pushing = server
        .engine
        .images()
        .push(tag, Extent::Whole, auth, step.transfers());
    let pushed = pushing.await.map_err(failed(&format!("push {tag}")))?;
    server.events.image_pushed(tag);
    Ok(pushed.digest.to_string())
}

async fn send_directory(built: &Built, call: Call) -> Result<(), Status> {
    let files = built.files().map_err(failed("open the built files"))?;
    let files = files.into_iter();
    let mut files: Vec<_> = files
        .map(|(name, tree)| (name, send::Files(tree)))
        .collect();
    let files: Box<dyn Directory> = match files.len() {
        1 => Box::new(files.remove(0).1),
        _ => Box::new(send::PlatformFiles(files)),
    };
    directory::send(call, files).await
}

async fn send_tar(built: Arc<Built>, call: Call) -> Result<(), Status> {
    let pipe = UnixStream::pair().and_then(|(writer, reader)| {
        reader.set_nonblocking(true)?;
        Ok((writer, tokio::net::UnixStream::from_std(reader)?))
    });
    let (writer, reader) = pipe.map_err(failed("create a pipe"))?;
    let writer = BufWriter::with_capacity(PIPE_SIZE, writer);
    let packing = tokio::task::spawn_blocking(move || built.archive(writer));
    let sent = send::archive(call, reader).await;
    let packed = packing.await;
    let packed = packed.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    // Report a send error first, because it also causes packing to fail.
    sent?;
    packed.map_err(failed("archive the built files"))
}

/// Stores the image temporarily to send it as an archive.
async fn send_image(
    built: &Built,
    images: &ImageStore,
    tags: &[String],
    call: Call,
) -> Result<(), Status> {
    let existed = images.get(built.id.as_str()).is_ok();
    built.store(&[]).await.map_err(Status::unknown)?;
    let (reader, writer) = tokio::io::duplex(PIPE_SIZE);
    let saving = images.save_as(&built.id, tags, writer);
    let (saved, sent) = tokio::join!(saving, send::archive(call, reader));
    if !existed {
        let removal = Removal {
            force: true,
            keep_parents: true,
        };
        let removed = images
            .remove(built.id.as_str(), removal, &|_| Vec::new())
            .await;
        removed.map_err(failed("remove the temporary image"))?;
    }
    sent?;
    saved.map_err(failed("save the image"))
}

fn failed<E: std::error::Error>(action: &str) -> impl FnOnce(E) -> Status {
    move |error| Status::unknown(format!("failed to {action}: {}", error_chain(&error)))
}
