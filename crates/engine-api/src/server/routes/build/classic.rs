//! `POST /build`: a context as an archive, and lines of JSON in return.

use std::{collections::BTreeMap, sync::Arc};

use axum::{body::Body, extract::State, response::Response};
use base64::{Engine as _, prelude::BASE64_URL_SAFE};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use shoal_build::{BuildError, Built, Client, Event, Request, read_dockerfile, read_ignored_for};
use shoal_engine::{Bundle, Tree, image::RegistryAuth};
use shoal_types::text::without_error_numbers;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::{
    kit::{git_access, no_agent, older},
    note_built, own, request,
};
use crate::server::{
    Engine,
    body::reader,
    error::{ApiError, ApiResult},
    query::Query,
    stream::response,
};

/// Docker Hub as clients call it in their configuration.
const HUB: &str = "https://index.docker.io/v1/";

pub(crate) async fn classic(
    State(engine): State<Engine>,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> ApiResult<Response> {
    if query.text("version") == "2" {
        return older(engine, &query, body).await;
    }
    let own = own(&engine)?;
    let request = request::read(&query)?;
    let names = request::names(query.all("t"))?;
    let is_quiet = query.flag("q");
    let dockerfile = match query.text("dockerfile") {
        "" => "Dockerfile".to_owned(),
        name => name.to_owned(),
    };
    let images = own.images();
    let files = match query.text("remote") {
        "" => {
            let spool = images.spool().map_err(failed)?;
            let bundle = Bundle::receive(spool, reader(body)).await;
            let bundle = bundle.map_err(|error| format!("Error processing tar file: {error}"));
            bundle.map(Tree::bundle)
        }
        url => {
            let access = git_access(None, url, &request.args).await;
            shoal_build::remote_context(images, url, &dockerfile, &access).await
        }
    };
    let files = files.map_err(ApiError::bad_request)?;
    let (request, context) = with_files(request, files, &dockerfile).await?;
    let (lines, receiver) = mpsc::unbounded_channel();
    let client = Arc::new(Classic {
        context,
        logins: logins(&headers),
        lines: lines.clone(),
        is_quiet,
        reached: Mutex::default(),
    });
    let work = async move {
        let built = shoal_build::build(&own, request, client).await?;
        built.keep(&names).await?;
        note_built(&engine, built.id.as_str(), &names);
        tell_built(&lines, &built, &names, is_quiet);
        Ok(())
    };
    answer(receiver, work.boxed()).await
}

fn failed(error: std::io::Error) -> ApiError {
    let text = format!("keep the build context: {error}");
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}

/// Reads the Dockerfile, and what is not to be copied.
async fn with_files(request: Request, files: Tree, name: &str) -> ApiResult<(Request, Arc<Tree>)> {
    let missing = || ApiError::bad_request(format!("Cannot locate specified Dockerfile: {name}"));
    let dockerfile = read_dockerfile(&files, name).map_err(ApiError::bad_request)?;
    let dockerfile = dockerfile.ok_or_else(missing)?;
    let ignored = read_ignored_for(&files, name).map_err(ApiError::bad_request)?;
    // Clients send the Dockerfile and the list whatever it says, and some do not know the Dockerfile's own list.
    let files = shoal_build::leave_out(files, ignored.clone(), Vec::new()).await;
    let files =
        files.map_err(|error| ApiError::bad_request(format!("read the build context: {error}")))?;
    let request = Request {
        dockerfile,
        ignored,
        ..request
    };
    Ok((request, Arc::new(files)))
}

/// The credentials of `X-Registry-Config`, by registry.
fn logins(headers: &HeaderMap) -> BTreeMap<String, Value> {
    let header = headers.get("x-registry-config");
    let decoded = header.and_then(|value| {
        let text = value.to_str().ok()?;
        BASE64_URL_SAFE.decode(text).ok()
    });
    let known = decoded.and_then(|json| serde_json::from_slice(&json).ok());
    known.unwrap_or_default()
}

struct Classic {
    context: Arc<Tree>,
    logins: BTreeMap<String, Value>,
    lines: UnboundedSender<Value>,
    is_quiet: bool,
    /// The line with the id that the last step has come to. It is sent when the next step begins: the id after the last step
    /// is that of the image.
    reached: Mutex<Option<Value>>,
}

impl Client for Classic {
    fn context<'a>(
        &'a self,
        _: &'a [&'a str],
        _: &'a [String],
    ) -> BoxFuture<'a, Result<Arc<Tree>, String>> {
        std::future::ready(Ok(self.context.clone())).boxed()
    }

    fn has_agent<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), String>> {
        std::future::ready(Err(no_agent(id))).boxed()
    }

    fn login<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Option<RegistryAuth>> {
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
            let exact = self.logins.get(key);
            exact.or_else(|| Some(self.logins.iter().find(|(name, _)| plain(name))?.1))
        });
        let header = login.map(|login| BASE64_URL_SAFE.encode(login.to_string()));
        let auth = header.and_then(|header| RegistryAuth::from_header(&header).ok().flatten());
        std::future::ready(auth).boxed()
    }

    fn tell(&self, event: Event<'_>) {
        if self.is_quiet {
            return;
        }
        let mut reached = self.reached.lock();
        if matches!(event, Event::Begun { .. } | Event::StageBuilt { .. })
            && let Some(line) = reached.take()
        {
            let _ = self.lines.send(line);
        }
        let line = match event {
            Event::Begun {
                step,
                total,
                source,
                ..
            } => said(&format!("Step {step}/{} : {source}\n", total.max(step))),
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
            } => said(&format!(
                "\x1b[91m{}\x1b[0m",
                String::from_utf8_lossy(bytes)
            )),
            Event::Output { bytes, .. } => said(&String::from_utf8_lossy(bytes)),
            Event::Ended {
                is_cached, image, ..
            } => {
                let id = image.strip_prefix("sha256:");
                *reached = id.map(|id| said(&format!(" ---> {}\n", &id[..12])));
                if id.is_none() || !is_cached {
                    return;
                }
                said(" ---> Using cache\n")
            }
            Event::StageBuilt { image: "" } => return,
            Event::StageBuilt { image } => json!({"aux": {"ID": image}}),
            Event::Warning(warning) => said(&format!("[Warning] {warning}\n")),
        };
        // Nobody reads any more, and the build is about to be dropped.
        let _ = self.lines.send(line);
    }
}

fn said(text: &str) -> Value {
    json!({ "stream": text })
}

/// Clients find the image by these words.
fn tell_built(lines: &UnboundedSender<Value>, built: &Built, names: &[String], is_quiet: bool) {
    let id = built.id.to_string();
    let mut last = vec![json!({"aux": {"ID": id}})];
    if is_quiet {
        last.push(said(&format!("{id}\n")));
    } else {
        last.insert(0, said(&format!(" ---> {}\n", built.id.short())));
        if !built.unused_args.is_empty() {
            let names = built.unused_args.join(" ");
            last.push(said(&format!(
                "[Warning] One or more build-args [{names}] were not consumed\n"
            )));
        }
        last.push(said(&format!("Successfully built {}\n", built.id.short())));
        let tagged = names
            .iter()
            .map(|name| said(&format!("Successfully tagged {name}\n")));
        last.extend(tagged);
    }
    for line in last {
        let _ = lines.send(line);
    }
}

type Work = BoxFuture<'static, Result<(), BuildError>>;

/// Sends lines while the work goes on. An error before the first line is an answer of its own, as Docker does it. Dropping the
/// answer ends the build.
async fn answer(lines: UnboundedReceiver<Value>, work: Work) -> ApiResult<Response> {
    let mut sending = Sending {
        lines,
        work: Some(work),
    };
    let first = match sending.next().await {
        Some(Ok(first)) => Some(first),
        Some(Err(error)) => return Err(refusal(&error)),
        None => None,
    };
    let rest = stream::unfold(sending, |mut sending| async move {
        let line = match sending.next().await? {
            Ok(line) => line,
            Err(error) => failure(&error),
        };
        Some((line, sending))
    });
    let all = stream::iter(first).chain(rest);
    Ok(response(
        "application/json",
        all.map(|line| Bytes::from(format!("{line}\r\n"))),
    ))
}

struct Sending {
    lines: UnboundedReceiver<Value>,
    /// `None` once it is done.
    work: Option<Work>,
}

impl Sending {
    async fn next(&mut self) -> Option<Result<Value, BuildError>> {
        let Some(work) = &mut self.work else {
            return self.lines.try_recv().ok().map(Ok);
        };
        // Cancel-safe: a line is taken only when returned, and the work may be polled again.
        let done = tokio::select! {
            biased;
            Some(line) = self.lines.recv() => return Some(Ok(line)),
            done = work => done,
        };
        self.work = None;
        match done {
            Ok(()) => self.lines.try_recv().ok().map(Ok),
            Err(error) => {
                // What was said before comes first.
                if let Ok(line) = self.lines.try_recv() {
                    self.work = Some(std::future::ready(Err(error)).boxed());
                    return Some(Ok(line));
                }
                Some(Err(error))
            }
        }
    }
}

fn refusal(error: &BuildError) -> ApiError {
    match error {
        BuildError::Failed(text) => ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text.clone()),
        error => ApiError::bad_request(error.to_string()),
    }
}

/// The last line of a build that failed. Clients end with its code.
fn failure(error: &BuildError) -> Value {
    let (message, code) = match error {
        BuildError::Command { command, code, .. } => (
            format!("The command '{command}' returned a non-zero code: {code}"),
            *code,
        ),
        error => (without_error_numbers(&error.to_string()), 1),
    };
    json!({"errorDetail": {"code": code, "message": message}, "error": message})
}
