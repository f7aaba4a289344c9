//! `POST /build`: the classic builder. The context is the request body, and the response is a stream of JSON lines.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use axum::{body::Body, response::Response};
use base64::{Engine as _, prelude::BASE64_URL_SAFE};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::HeaderMap;
use parking_lot::Mutex;
use serde_json::{Value, json};
use shoal_build::{
    BuildError, Built, Client, Credentials, Event, GitAccess, Request, parse_tags, read_dockerfile,
    read_ignored_for,
};
use shoal_buildkit::server::Events as _;
use shoal_engine::{Engine, Tree, image::RegistryAuth};
use shoal_types::{ContainerId, text::without_error_numbers};
use tokio::sync::mpsc::{self, UnboundedSender};

use super::{request, version2};
use crate::{
    convert,
    server::{
        backend::Backend,
        body::reader,
        error::{ApiError, ApiResult},
        query::Query,
        stream::while_running,
    },
    wire,
};

/// Docker Hub's key in a client's configuration.
const HUB: &str = "https://index.docker.io/v1/";

pub(crate) async fn build(
    backend: Backend,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> ApiResult<Response> {
    let server = backend.require_builder()?;
    if query.text("version") == "2" {
        return version2::build(server, &query, body).await;
    }
    let request = request::read(&query)?;
    let names = parse_tags(query.all("t"))?;
    let is_quiet = query.flag("q");
    let dockerfile = match query.text("dockerfile") {
        "" => "Dockerfile".to_owned(),
        name => name.to_owned(),
    };
    let credentials: Arc<dyn Credentials> = Arc::new(Logins::from_headers(&headers));
    let images = backend.engine.images();
    let files = match query.text("remote") {
        "" => shoal_build::receive_context(images, reader(body)).await?,
        url => {
            let access = GitAccess::new(&credentials, url, request.keeps_git_dir()).await;
            shoal_build::remote_context(images, url, &dockerfile, &access).await?
        }
    };
    let (request, context) = with_files(request, files, &dockerfile).await?;
    let (lines, mut receiver) = mpsc::unbounded_channel();
    let client = Arc::new(Classic {
        context,
        lines,
        is_quiet,
        pending_id: Mutex::default(),
        next_step: AtomicU32::new(1),
        failed_image: Mutex::default(),
    });
    let work = async move {
        let built = shoal_build::build(&backend.engine, request, client.clone(), credentials).await;
        let failed_image = client.failed_image.lock().take();
        if let Some(image) = failed_image {
            let text = match Box::pin(create_container(&backend.engine, image)).await {
                Ok(id) => format!(" ---> Kept the failed step as container {}\n", id.short()),
                Err(error) => format!(
                    "failed to create a container for the step: {}\n",
                    error.message
                ),
            };
            let _ = client.lines.send(text_line(&text));
        }

        let built = built?;
        built.store(&names).await?;
        backend.journal.image_stored(built.id.as_str(), &names);
        Ok(result_lines(&built, &names, is_quiet))
    };
    let lines = stream::poll_fn(move |context| receiver.poll_recv(context));
    Ok(while_running(lines.boxed(), work.boxed(), failure).await?)
}

/// Creates the container in which a failed step can be examined.
async fn create_container(engine: &Engine, image: String) -> ApiResult<ContainerId> {
    let config = wire::ContainerConfig {
        image,
        ..wire::ContainerConfig::default()
    };
    let mut more = wire::ContainerCreate::default();
    convert::fill_defaults(&mut more.host_config, &engine.defaults());

    let new = convert::new_container("", config, more)?;
    Ok(engine.create(new).await?)
}

/// Reads the Dockerfile and the ignore file, and removes the ignored files from the context.
async fn with_files(request: Request, files: Tree, name: &str) -> ApiResult<(Request, Arc<Tree>)> {
    let missing = || ApiError::bad_request(format!("Cannot locate specified Dockerfile: {name}"));
    let dockerfile = read_dockerfile(&files, name)?;
    let dockerfile = dockerfile.ok_or_else(missing)?;
    let ignored = read_ignored_for(&files, name)?;
    // Clients send the Dockerfile and the ignore file even if they are ignored, and some do not support `NAME.dockerignore`.
    let files = shoal_build::without_ignored(files, ignored.clone(), Vec::new()).await;
    let files = files.map_err(|error| {
        ApiError::bad_request(format!("failed to read the build context: {error}"))
    })?;
    let request = Request {
        dockerfile,
        ignored,
        ..request
    };
    Ok((request, Arc::new(files)))
}

/// The registry logins of the `X-Registry-Config` header, by registry.
struct Logins(BTreeMap<String, Value>);

impl Logins {
    fn from_headers(headers: &HeaderMap) -> Self {
        let header = headers.get("x-registry-config");
        let json = header.and_then(|value| BASE64_URL_SAFE.decode(value).ok());
        Self(
            json.and_then(|json| serde_json::from_slice(&json).ok())
                .unwrap_or_default(),
        )
    }
}

impl Credentials for Logins {
    fn registry_login<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Option<RegistryAuth>> {
        let keys = match host {
            "docker.io" => vec![HUB, "docker.io", "index.docker.io"],
            host => vec![host],
        };
        let login = keys.into_iter().find_map(|key| {
            let plain = |name: &str| {
                let name = name
                    .trim_start_matches("https://")
                    .trim_start_matches("http://");
                name.trim_end_matches('/') == key
            };
            let exact = self.0.get(key);
            exact.or_else(|| Some(self.0.iter().find(|(name, _)| plain(name))?.1))
        });
        let header = login.map(|login| BASE64_URL_SAFE.encode(login.to_string()));
        let auth = header.and_then(|header| RegistryAuth::from_header(&header).ok().flatten());
        std::future::ready(auth).boxed()
    }
}

struct Classic {
    context: Arc<Tree>,
    lines: UnboundedSender<Value>,
    is_quiet: bool,
    /// The line with the ID of the latest step's result. It is sent when the next step starts, because the last step reports the
    /// image's ID instead.
    pending_id: Mutex<Option<Value>>,
    /// The number of the next instruction. `ONBUILD` triggers have none.
    next_step: AtomicU32,
    /// The ID of the image with the files of a failed step.
    failed_image: Mutex<Option<String>>,
}

impl Client for Classic {
    fn context<'a>(
        &'a self,
        _: &'a [&'a str],
        _: &'a [String],
    ) -> BoxFuture<'a, Result<Arc<Tree>, BuildError>> {
        std::future::ready(Ok(self.context.clone())).boxed()
    }

    fn failed_step_kept(&self, image: String) {
        *self.failed_image.lock() = Some(image);
    }

    fn report(&self, event: Event<'_>) {
        if self.is_quiet {
            return;
        }
        let mut pending_id = self.pending_id.lock();
        if matches!(event, Event::Started { .. } | Event::StageBuilt { .. })
            && let Some(line) = pending_id.take()
        {
            let _ = self.lines.send(line);
        }
        let line = match event {
            Event::Started {
                is_trigger: true, ..
            }
            | Event::StageBuilt { image: "" } => return,
            Event::Started { total, source, .. } => {
                let step = self.next_step.fetch_add(1, Ordering::Relaxed);
                text_line(&format!("Step {step}/{} : {source}\n", total.max(step)))
            }
            Event::Progress { what, id, .. }
                if id.is_empty() || what.starts_with("Pulling from ") =>
            {
                json!({"status": what, "id": id})
            }
            Event::Progress {
                what,
                id,
                current,
                total,
                ..
            } => json!({
                "status": what,
                "id": id,
                "progressDetail": {"current": current, "total": total},
            }),
            // In red, as Docker's builder shows it.
            Event::Output {
                bytes, stream: 2, ..
            } => text_line(&format!(
                "\x1b[91m{}\x1b[0m",
                String::from_utf8_lossy(bytes)
            )),
            Event::Output { bytes, .. } => text_line(&String::from_utf8_lossy(bytes)),
            Event::Finished {
                is_cached, image, ..
            } => {
                let id = image.strip_prefix("sha256:");
                *pending_id = id.map(|id| text_line(&format!(" ---> {}\n", &id[..12])));
                if id.is_none() || !is_cached {
                    return;
                }
                text_line(" ---> Using cache\n")
            }
            Event::StageBuilt { image } => json!({"aux": {"ID": image}}),
            Event::Warning(warning) => text_line(&format!("[Warning] {warning}\n")),
        };
        // Fails only if the client has disconnected, which cancels the build.
        let _ = self.lines.send(line);
    }
}

fn text_line(text: &str) -> Value {
    json!({ "stream": text })
}

/// Clients parse these lines to find the image.
fn result_lines(built: &Built, names: &[String], is_quiet: bool) -> Vec<Value> {
    let id = built.id.to_string();
    let mut last = vec![json!({"aux": {"ID": id}})];
    if is_quiet {
        last.push(text_line(&format!("{id}\n")));
    } else {
        last.insert(0, text_line(&format!(" ---> {}\n", built.id.short())));
        if !built.unused_args.is_empty() {
            let names = built.unused_args.join(" ");
            last.push(text_line(&format!(
                "[Warning] One or more build-args [{names}] were not consumed\n"
            )));
        }
        last.push(text_line(&format!(
            "Successfully built {}\n",
            built.id.short()
        )));
        let tagged = names
            .iter()
            .map(|name| text_line(&format!("Successfully tagged {name}\n")));
        last.extend(tagged);
    }
    last
}

/// The last line of a failed build. Clients exit with its code.
fn failure(error: BuildError) -> Value {
    let (message, code) = match error {
        BuildError::Command { command, code, .. } => (
            format!("The command '{command}' returned a non-zero code: {code}"),
            code,
        ),
        error => (without_error_numbers(&error.to_string()), 1),
    };
    json!({"errorDetail": {"code": code, "message": message}, "error": message})
}
