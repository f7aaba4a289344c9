//! `POST /build?version=2`: BuildKit as Docker's command line asks for it without buildx (`DOCKER_BUILDKIT=1`).
//!
//! The client lends its files by a session, as to the other door; how the build goes comes in lines of JSON, with BuildKit's own
//! messages in them.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use axum::{
    body::Body,
    response::{IntoResponse as _, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture, stream};
use prost::Message as _;
use serde_json::{Value, json};
use shoal_engine::{Bundle, Tree};
use tokio::{sync::watch, time};

use super::{
    builds::Running,
    control,
    grpc::Status,
    messages::{SolveRequest, SolveResponse, StatusResponse, TypedAttributes},
};
use crate::server::{
    Engine,
    body::{Json, reader},
    error::{ApiError, ApiResult},
    query::Query,
    routes::build::{
        own,
        request::{WireOutput, WireUlimit, json as parsed, refuse},
    },
    stream::response,
};

/// How a client says that its context comes by another request, and how that one is called.
pub(super) const UPLOAD: &str = "upload-request";
/// How it says that it lends a directory.
const LENT: &str = "client-session";
/// A build may ask before its context is on its way.
const PATIENCE: Duration = Duration::from_secs(10);

/// Contexts that were sent as archives, by their builds; `None`: on its way.
#[derive(Clone)]
pub(super) struct Uploads(Arc<watch::Sender<HashMap<String, Option<Arc<Tree>>>>>);

impl Default for Uploads {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(HashMap::new())))
    }
}

impl Uploads {
    /// Takes a context; a build waits for it.
    async fn receive(&self, engine: &Engine, id: &str, body: Body) -> ApiResult<()> {
        let own = own(engine)?;
        self.0
            .send_modify(|all| drop(all.insert(id.to_owned(), None)));
        // Also when the client goes away in the middle.
        let coming = Coming(self.clone(), id.to_owned());
        let received = async {
            let spool = own.images().spool()?;
            Bundle::receive(spool, reader(body)).await
        };
        let received = received.await;
        let received = received.map_err(|error| {
            ApiError::bad_request(format!("Error processing tar file: {error}"))
        })?;
        let tree = Arc::new(Tree::bundle(received));
        self.0
            .send_modify(|all| drop(all.insert(id.to_owned(), Some(tree))));
        // One that no build takes goes, too.
        tokio::spawn(async move {
            time::sleep(PATIENCE).await;
            drop(coming);
        });
        Ok(())
    }

    pub(super) async fn take(&self, id: &str) -> Result<Arc<Tree>, String> {
        let mut all = self.0.subscribe();
        let begun = all.wait_for(|all| all.contains_key(id));
        let missing = || "the client has sent no context".to_owned();
        let begun = time::timeout(PATIENCE, begun).await;
        begun.map_err(|_| missing())?.map_err(|_| missing())?;
        let is_settled =
            |all: &HashMap<String, Option<Arc<Tree>>>| !matches!(all.get(id), Some(None));
        all.wait_for(is_settled).await.map_err(|_| missing())?;
        let mut taken = None;
        self.0.send_if_modified(|all| {
            taken = all.remove(id).flatten();
            false
        });
        taken.ok_or_else(missing)
    }
}

/// Forgets a context.
struct Coming(Uploads, String);

impl Drop for Coming {
    fn drop(&mut self) {
        let Self(uploads, id) = self;
        uploads.0.send_modify(|all| drop(all.remove(id)));
    }
}

/// Builds, or takes the context of a build.
pub(in crate::server::routes::build) async fn older(
    engine: Engine,
    query: &Query,
    body: Body,
) -> ApiResult<Response> {
    own(&engine)?;
    let id = query.text("buildid");
    if let Some(id) = id.strip_prefix(UPLOAD).and_then(|id| id.strip_prefix(':')) {
        engine.kit.uploads.receive(&engine, id, body).await?;
        return Ok(Json(json!({})).into_response());
    }
    let mut request = asked(query)?;
    if request.reference.is_empty() {
        request.reference = format!("{:032x}", rand::random::<u128>());
    }
    if query.text("remote").is_empty() {
        let id = &request.reference;
        engine.kit.uploads.receive(&engine, id, body).await?;
        let context = format!("{UPLOAD}:{id}");
        request.attributes.insert("context".to_owned(), context);
    }
    let is_quiet = query.flag("q");
    let running = engine.kit.builds.get(&request.reference);
    let work = async move { control::solve(&engine, request).await };
    let telling = Telling {
        running,
        work: Some(work.boxed()),
        result: None,
        is_quiet,
        last: None,
    };
    let lines = stream::unfold(telling, |mut telling| async move {
        let line = telling.next().await?;
        Some((Bytes::from(format!("{line}\r\n")), telling))
    });
    Ok(response("application/json", lines))
}

/// What the parameters ask for, in BuildKit's words.
fn asked(query: &Query) -> ApiResult<SolveRequest> {
    refuse(query)?;
    let mut options = HashMap::new();
    for (key, option) in [
        ("dockerfile", "filename"),
        ("target", "target"),
        ("platform", "platform"),
        ("networkmode", "force-network-mode"),
        ("shmsize", "shm-size"),
        ("memory", "memory"),
        ("memswap", "memswap"),
        ("cpushares", "cpushares"),
        ("cpuperiod", "cpuperiod"),
        ("cpuquota", "cpuquota"),
        ("cpusetcpus", "cpusetcpus"),
    ] {
        let value = query.text(key);
        if !matches!(value, "" | "0") {
            options.insert(option.to_owned(), value.to_owned());
        }
    }
    let mut set = |key: &str, value: String| drop(options.insert(key.to_owned(), value));
    if query.flag("nocache") {
        set("no-cache", String::new());
    }
    if query.flag("pull") {
        set("image-resolve-mode", "pull".to_owned());
    }
    let cache_from: Vec<String> = parsed(query, "cachefrom")?;
    if !cache_from.is_empty() {
        set("cache-from", cache_from.join(","));
    }
    let hosts: Vec<&str> = query.all("extrahosts").collect();
    if !hosts.is_empty() {
        set("add-hosts", hosts.join(","));
    }
    let ulimits: Vec<WireUlimit> = parsed(query, "ulimits")?;
    if !ulimits.is_empty() {
        let limits = ulimits
            .iter()
            .map(|limit| format!("{}={}:{}", limit.name, limit.soft, limit.hard));
        set("ulimit", limits.collect::<Vec<_>>().join(","));
    }
    let args: BTreeMap<String, Option<String>> = parsed(query, "buildargs")?;
    for (name, value) in args {
        if let Some(value) = value {
            set(&format!("build-arg:{name}"), value);
        }
    }
    let labels: BTreeMap<String, String> = parsed(query, "labels")?;
    for (name, value) in labels {
        set(&format!("label:{name}"), value);
    }
    let reference = query.text("buildid").to_owned();
    match query.text("remote") {
        // With the former it is the body.
        "" | LENT => {}
        UPLOAD => set("context", format!("{UPLOAD}:{reference}")),
        url => set("context", url.to_owned()),
    }
    let names: Vec<&str> = query.all("t").filter(|name| !name.is_empty()).collect();
    let image = TypedAttributes {
        kind: "moby".to_owned(),
        attributes: [("name".to_owned(), names.join(","))].into(),
    };
    let outputs: Vec<WireOutput> = parsed(query, "outputs")?;
    let exporters = outputs
        .into_iter()
        .map(|output| match output.r#type.as_str() {
            "" | "image" | "moby" => image.clone(),
            _ => TypedAttributes {
                kind: output.r#type,
                attributes: output.attrs.unwrap_or_default(),
            },
        });
    let mut exporters: Vec<_> = exporters.collect();
    if exporters.is_empty() {
        exporters.push(image);
    }
    Ok(SolveRequest {
        reference,
        session: query.text("session").to_owned(),
        frontend: "dockerfile.v0".to_owned(),
        attributes: options,
        exporters,
        ..SolveRequest::default()
    })
}

type Work = BoxFuture<'static, Result<SolveResponse, Status>>;

/// A build with a client that hears of it. Dropping it ends the build.
struct Telling {
    running: Arc<Running>,
    /// `None` once it is done.
    work: Option<Work>,
    result: Option<Result<SolveResponse, Status>>,
    /// The client wants to hear of nothing but the image, and shows what it is told.
    is_quiet: bool,
    last: Option<Value>,
}

impl Telling {
    async fn next(&mut self) -> Option<Value> {
        let progress = self.running.progress.clone();
        if let Some(work) = &mut self.work {
            let done = tokio::select! {
                biased;
                Some(message) = progress.next(), if !self.is_quiet => return Some(traced(&message)),
                () = self.running.cancelled() => {
                    let text = "the build was cancelled";
                    Err(Status::new(Status::CANCELLED, text))
                }
                done = work => done,
            };
            // Ends it, if it has not ended.
            self.work = None;
            self.result = Some(done);
        }
        // What was said before comes first.
        while let Some(message) = progress.next().await {
            if !self.is_quiet {
                return Some(traced(&message));
            }
        }
        let Some(result) = self.result.take() else {
            return self.last.take();
        };
        match result {
            Ok(answer) => {
                let id = answer.exporter.get("containerimage.digest")?;
                self.last = self.is_quiet.then(|| json!({"stream": format!("{id}\n")}));
                Some(json!({"id": "moby.image.id", "aux": {"ID": id}}))
            }
            Err(status) => {
                let message = status.message;
                Some(json!({"errorDetail": {"message": message}, "error": message}))
            }
        }
    }
}

fn traced(message: &StatusResponse) -> Value {
    let message = BASE64_STANDARD.encode(message.encode_to_vec());
    json!({"id": "moby.buildkit.trace", "aux": message})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_become_options_of_the_front_end() {
        let query = Query::parse(
            "version=2&buildid=b1&session=s1&remote=client-session&dockerfile=My.dockerfile&t=a&t=b%3A2&nocache=1&target=last\
             &buildargs=%7B%22a%22%3A%221%22%2C%22b%22%3Anull%7D&labels=%7B%22l%22%3A%22x%22%7D&extrahosts=db%3A1.2.3.4&shmsize=0\
             &ulimits=%5B%7B%22Name%22%3A%22nofile%22%2C%22Hard%22%3A2%2C%22Soft%22%3A1%7D%5D&networkmode=none&cachefrom=%5B%5D",
        );
        let request = asked(&query).unwrap();
        assert_eq!(
            (request.reference.as_str(), request.session.as_str()),
            ("b1", "s1")
        );
        let mut options: Vec<String> = request
            .attributes
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        options.sort();
        assert_eq!(
            options,
            [
                "add-hosts=db:1.2.3.4",
                "build-arg:a=1",
                "filename=My.dockerfile",
                "force-network-mode=none",
                "label:l=x",
                "no-cache=",
                "target=last",
                "ulimit=nofile=1:2",
            ]
        );
        assert_eq!(request.exporters[0].attributes["name"], "a,b:2");
        let query = Query::parse(
            "buildid=b2&remote=upload-request&outputs=%5B%7B%22Type%22%3A%22local%22%2C%22Attrs%22%3A%7B%7D%7D%5D",
        );
        let request = asked(&query).unwrap();
        assert_eq!(request.attributes["context"], "upload-request:b2");
        assert_eq!(request.exporters[0].kind, "local");
        assert!(asked(&Query::parse("squash=1")).is_err());
    }
}
