//! Images on their way: from and to registries, archives and file systems.

use axum::{
    body::Body,
    extract::{Path, State},
    response::Response,
};
use http::HeaderMap;
use shoal_engine::image::{
    self, Extent, ImageStore, Platform, PushError, RegistryAuth, RegistryError,
};
use tokio_util::io::ReaderStream;

use super::{check_platform, check_reference, check_target, familiar, repository as name_of};
use crate::{
    engine::{EngineError, ImportRequest, Progress, ProgressSink, progress},
    server::{
        Engine,
        body::{Json, reader, registry_auth},
        error::{ApiError, ApiResult, with_causes},
        query::Query,
        stream,
    },
    wire,
};

impl Engine {
    /// The node's images themselves, for what needs more than [`LocalEngine`](crate::engine::LocalEngine) says of them.
    pub(super) fn images(&self, what: &'static str) -> ApiResult<ImageStore> {
        let own = self.local.own();
        own.map(|own| own.images().clone())
            .ok_or_else(|| ApiError::not_yet(what))
    }
}

/// Pull or import.
pub(crate) async fn create(
    State(engine): State<Engine>,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> ApiResult<Response> {
    match (query.text("fromImage"), query.text("fromSrc")) {
        ("", "") => Err(ApiError::bad_request("fromImage or fromSrc must be given")),
        ("", _) => import(engine, &query, body).await,
        (image, _) => pull(engine, image, &query, &headers).await,
    }
}

async fn pull(
    engine: Engine,
    image: &str,
    query: &Query,
    headers: &HeaderMap,
) -> ApiResult<Response> {
    let tag = query.text("tag");
    let reference = with_tag(image, tag);
    check_reference(&reference)?;
    // As in Docker a name alone stands for everything that the repository has.
    let all_tags_of = (tag.is_empty() && reference != image).then(|| image.to_owned());
    let (header, auth) = credentials(headers);
    // What others run comes in another way, since this node will not.
    let foreign = platform(query)?.filter(|platform| !platform.fits(&Platform::host()));
    let foreign = match foreign {
        Some(platform) => Some((engine.images("images of other platforms")?, platform)),
        None => None,
    };
    let (lines_in, lines) = progress();
    let work = async move {
        let header = header.as_deref();
        let references = match all_tags_of {
            None => vec![reference],
            Some(repository) => {
                let tags = engine.local.repository_tags(&repository, header).await?;
                let tagged = tags.iter().map(|tag| format!("{repository}:{tag}"));
                tagged.collect()
            }
        };
        for reference in references {
            if let Some((images, platform)) = &foreign {
                let sink = sink(lines_in.clone());
                let pulled = images.pull_for(&reference, platform.clone(), auth.clone(), sink);
                pulled.await.map_err(|error| pull_error(&error))?;
            } else {
                let sink = lines_in.clone();
                let pulled = engine.local.pull_image(&reference, header, None, sink);
                pulled.await?;
            }
            let familiar = familiar(&reference);
            engine
                .journal
                .note("image", "pull", familiar, [("name", name_of(familiar))]);
        }
        Ok(Vec::new())
    };
    stream::with_progress(lines, work).await
}

async fn import(engine: Engine, query: &Query, body: Body) -> ApiResult<Response> {
    let repository = query.text("repo");
    let reference = if repository.is_empty() {
        String::new()
    } else {
        with_tag(repository, query.text("tag"))
    };
    if !reference.is_empty() {
        check_target(&reference)?;
    }
    let foreign = match platform(query)?.filter(|platform| *platform != Platform::host()) {
        Some(platform) => Some((engine.images("images of other platforms")?, platform)),
        None => None,
    };
    let request = ImportRequest {
        reference,
        message: query.text("message").to_owned(),
        changes: query.all("changes").map(str::to_owned).collect(),
        platform: String::new(),
    };
    let (sink, lines) = progress();
    let archive = match query.text("fromSrc") {
        "-" => reader(body),
        url => {
            let file = engine.images("importing from a URL")?.download(url).await;
            let file = file.map_err(|error| {
                let text = format!("fromSrc {url}: {}", with_causes(&error));
                ApiError::bad_request(shoal_build::without_login(&text))
            })?;
            Box::pin(tokio::fs::File::from_std(file.content))
        }
    };
    let work = async move {
        let named = request.reference.clone();
        let id = if let Some((images, platform)) = foreign {
            let name = Some(named.as_str()).filter(|name| !name.is_empty());
            let (message, changes) = (&request.message, &request.changes);
            let imported = images
                .import_for(archive, platform, name, message, changes)
                .await;
            let image = imported.map_err(|error| ApiError::bad_request(with_causes(&error)))?;
            image.id.to_string()
        } else {
            engine.local.import_image(archive, request, sink).await?
        };
        if !named.is_empty() {
            let name = [("name", familiar(&named))];
            engine.journal.note("image", "tag", &id, name);
        }
        engine
            .journal
            .note("image", "import", &id, [("name", &*id)]);
        Ok(vec![wire::Progress {
            status: id,
            ..wire::Progress::default()
        }])
    };
    stream::with_progress(lines, work).await
}

pub(crate) async fn load(
    State(engine): State<Engine>,
    query: Query,
    body: Body,
) -> ApiResult<Response> {
    let platform = platform(&query)?;
    let images = match &platform {
        Some(_) => Some(engine.images("loading one platform of an archive")?),
        None => None,
    };
    let (sink_in, lines) = progress();
    // As in Docker silence is the default, and lines that nobody wants go nowhere.
    let lines = if query.has("quiet") && !query.flag("quiet") {
        lines
    } else {
        progress().1
    };
    let archive = reader(body);
    let work = async move {
        let loaded = if let Some(images) = images {
            let loaded = images.load_for(archive, platform, sink(sink_in)).await;
            let loaded = loaded.map_err(|error| with_causes(&error));
            loaded.map(|loaded| loaded.iter().map(ToString::to_string).collect())
        } else {
            let loaded = engine.local.load_images(archive, sink_in).await;
            loaded.map_err(|error| with_causes(&error))
        };
        let loaded: Vec<String> = match loaded {
            Ok(loaded) => loaded,
            // Docker has said that all is well before it reads the archive.
            Err(message) => return Ok(vec![wire::Progress::failure(message)]),
        };
        for name in &loaded {
            if let Ok(image) = engine.local.image(name).await {
                let id = &*image.info.id;
                engine.journal.note("image", "load", id, [("name", id)]);
            }
        }
        let line = |name: String| {
            let what = if name.starts_with("sha256:") {
                "Loaded image ID"
            } else {
                "Loaded image"
            };
            wire::Progress {
                stream: format!("{what}: {name}\n"),
                ..wire::Progress::default()
            }
        };
        Ok(loaded.into_iter().map(line).collect())
    };
    stream::with_progress(lines, work).await
}

pub(crate) async fn save_one(
    State(engine): State<Engine>,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    check_platform(&engine, &name, &query).await?;
    save(&engine, &[name]).await
}

pub(crate) async fn save_many(State(engine): State<Engine>, query: Query) -> ApiResult<Response> {
    let names: Vec<String> = query.all("names").map(str::to_owned).collect();
    if names.is_empty() {
        return Err(ApiError::bad_request("no image was named (names)"));
    }
    for name in names.iter().flat_map(|name| all_tags(&engine, name)) {
        check_platform(&engine, &name, &query).await?;
    }
    save(&engine, &names).await
}

/// A repository's name alone stands for all of its tags.
fn all_tags(engine: &Engine, name: &str) -> Vec<String> {
    let is_bare = !name.rsplit('/').next().unwrap_or(name).contains([':', '@']);
    let own = engine.local.own().filter(|_| is_bare);
    match own.and_then(|own| own.images().local_tags(name).ok()) {
        Some(tags) if !tags.is_empty() => tags.iter().map(|tag| format!("{name}:{tag}")).collect(),
        _ => vec![name.to_owned()],
    }
}

async fn save(engine: &Engine, names: &[String]) -> ApiResult<Response> {
    let names: &Vec<String> = &names
        .iter()
        .flat_map(|name| all_tags(engine, name))
        .collect();
    let archive = engine.local.save_images(names).await?;
    for name in names {
        let id = engine.local.image(name).await?.info.id;
        engine.journal.note("image", "save", &id, [("name", &*id)]);
    }
    // An error in the middle cuts the connection, so that no client takes a half archive for a whole one.
    let mut response = Response::new(Body::from_stream(ReaderStream::with_capacity(
        archive,
        64 << 10,
    )));
    let kind = http::HeaderValue::from_static("application/x-tar");
    response
        .headers_mut()
        .insert(http::header::CONTENT_TYPE, kind);
    Ok(response)
}

pub(crate) async fn distribution(
    State(engine): State<Engine>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> ApiResult<Json<wire::Distribution>> {
    check_reference(&name)?;
    let (auth, _) = credentials(&headers);
    let found = engine.local.distribution(&name, auth.as_deref()).await?;
    let platforms = found.platforms.into_iter().map(|p| wire::OciPlatform {
        architecture: p.architecture,
        os: p.os,
        variant: p.variant,
        ..wire::OciPlatform::default()
    });
    Ok(Json(wire::Distribution {
        descriptor: wire::Descriptor {
            media_type: found.media_type,
            digest: found.digest,
            size: i64::try_from(found.size).unwrap_or(i64::MAX),
        },
        platforms: Some(platforms.collect()),
    }))
}

/// `repository:tag`. What the repository brings itself counts only without a tag, as in Docker.
pub(super) fn with_tag(repository: &str, tag: &str) -> String {
    let last = repository
        .rfind('/')
        .map_or(repository, |slash| &repository[slash + 1..]);
    match tag {
        "" if last.contains(':') || repository.contains('@') => repository.to_owned(),
        "" => format!("{repository}:latest"),
        digest if digest.contains(':') => format!("{}@{digest}", name_of(repository)),
        tag => format!("{}:{tag}", name_of(repository)),
    }
}

/// The client's credentials. Docker takes a header that it cannot read for none.
fn credentials(headers: &HeaderMap) -> (Option<String>, Option<RegistryAuth>) {
    let header = registry_auth(headers);
    let read = header.as_deref().map(RegistryAuth::from_header);
    match read {
        Some(Ok(auth)) => (header, auth),
        _ => (None, None),
    }
}

/// The platform that is asked for, if it is not just any that this node runs.
pub(super) fn platform(query: &Query) -> ApiResult<Option<Platform>> {
    let text = query.text("platform");
    if text.is_empty() {
        return Ok(None);
    }
    // Newer routes have it as an object.
    let parts = wire::json::from_slice::<wire::OciPlatform>(text.as_bytes())
        .ok()
        .map(|platform| {
            let parts = [platform.os, platform.architecture, platform.variant];
            let known = parts.into_iter().filter(|part| !part.is_empty());
            known.collect::<Vec<_>>().join("/")
        });
    let parsed = parts.as_deref().unwrap_or(text).parse();
    parsed
        .map(Some)
        .map_err(|error: image::ParsePlatformError| ApiError::bad_request(error.to_string()))
}

fn sink(progress: ProgressSink) -> image::ProgressSink {
    image::ProgressSink::new(move |line| {
        progress.send(Progress {
            status: line.status,
            id: line.id,
            current: line.current,
            total: line.total,
        });
    })
}

/// Sends an image to its registry: one tag of it, or all that the repository has here.
pub(crate) async fn push(
    State(engine): State<Engine>,
    Path(name): Path<String>,
    query: Query,
    headers: HeaderMap,
) -> ApiResult<Response> {
    let (name, query) = (name.as_str(), &query);
    let tag = query.text("tag");
    check_reference(name)?;
    let images = engine.images("pushing images")?;
    let (_, auth) = credentials(&headers);
    let is_named = name_of(name) != name;
    let references = if tag.is_empty() && !is_named {
        let tags = images.local_tags(name);
        let tags = tags.map_err(|error| ApiError::bad_request(error.to_string()))?;
        if tags.is_empty() {
            let text = format!(
                "An image does not exist locally with the tag: {}",
                familiar(name)
            );
            return Err(ApiError::new(http::StatusCode::NOT_FOUND, text));
        }
        tags.iter().map(|tag| format!("{name}:{tag}")).collect()
    } else {
        vec![with_tag(name, tag)]
    };
    for reference in &references {
        check_platform(&engine, reference, query).await?;
    }
    let extent = match platform(query)? {
        Some(_) => Extent::OnePlatform,
        None => Extent::Whole,
    };
    let (lines_in, lines) = progress();
    let work = async move {
        let mut last = Vec::new();
        for reference in references {
            let progress = sink(lines_in.clone());
            let pushed = images
                .push_of(&reference, extent, auth.clone(), progress)
                .await;
            let pushed = pushed.map_err(push_error)?;
            let familiar = familiar(&reference);
            let name = [("name", name_of(familiar))];
            engine.journal.note("image", "push", familiar, name);
            last.push(wire::Progress {
                progress_detail: Some(wire::ProgressDetail::default()),
                aux: Some(serde_json::json!({
                    "Tag": pushed.tag,
                    "Digest": pushed.digest,
                    "Size": pushed.size,
                })),
                ..wire::Progress::default()
            });
        }
        Ok(last)
    };
    stream::with_progress(lines, work).await
}

fn pull_error(error: &image::PullError) -> ApiError {
    let text = with_causes(error);
    match error {
        image::PullError::Registry(error) if error.is_not_found() => EngineError::Missing(text),
        _ => EngineError::Unavailable(text),
    }
    .into()
}

fn push_error(error: PushError) -> ApiError {
    let text = with_causes(&error);
    let error = match error {
        PushError::Reference(_) | PushError::Digest => EngineError::Invalid(text),
        PushError::NoTag(_) | PushError::Lookup(_) => EngineError::Missing(text),
        PushError::Registry(RegistryError::Unauthorized { .. }) => EngineError::Unauthorized(text),
        PushError::Registry(error) if error.is_not_found() => EngineError::Missing(text),
        error => EngineError::Failed {
            what: "push".to_owned(),
            source: Box::new(error),
        },
    };
    error.into()
}
