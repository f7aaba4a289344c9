//! BuildKit's services (moby/buildkit), as buildx and Compose call them: `Control` for a whole build, `LLBBridge` for its front end. Of
//! the front ends there is the one for Dockerfiles, which is ours.

mod builds;
mod cache;
mod contexts;
mod control;
mod files;
mod frontend;
mod lent;
mod older;
mod options;
mod progress;
mod remote;
pub(super) mod send;
mod session;

use std::convert::Infallible;

use axum::{body::Body as HttpBody, extract::State, response::Response};
use http::{HeaderMap, Request};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::{builds::Builds, contexts::Contexts, older::Uploads, session::Sessions};
pub(super) use self::{
    lent::{git_access, no_agent},
    older::older,
};
use super::own;
use crate::{
    buildkit::{
        grpc::{self, Body, Messages, Status, answer, answer_one, encode},
        messages::{self, BytesMessage, Empty},
    },
    server::{
        Engine,
        error::{ApiError, ApiResult},
        hijack::hijack,
    },
};

const SESSION_ID: &str = "x-docker-expose-session-uuid";
/// What a client calls the directory that it builds from.
const DIRECTORY: &str = "x-docker-expose-session-sharedkey";
/// In which calls of a front end name their build.
const BUILD_ID: &str = "buildkit-controlapi-buildid";
/// What is on its way through a session within a call.
const TUNNEL: usize = 256 << 10;
const PIECE: usize = 32 << 10;

/// What calls of one build share, for all builds.
#[derive(Clone, Default)]
pub(crate) struct Kit {
    pub(super) sessions: Sessions,
    builds: Builds,
    contexts: Contexts,
    uploads: Uploads,
}

impl Kit {
    /// Ends a build that was begun by `POST /build?version=2`.
    pub(crate) fn cancel(&self, build: &str) {
        self.builds.cancel(build);
    }
}

/// The connection becomes one of gRPC, on which the client calls.
pub(crate) async fn serve(
    State(engine): State<Engine>,
    mut request: Request<HttpBody>,
) -> ApiResult<Response> {
    own(&engine)?;
    let served = hijack(&mut request, false, move |client| async move {
        let service = service_fn(move |request| {
            let engine = engine.clone();
            async move { Ok::<_, Infallible>(call(engine, request).await) }
        });
        let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        builder
            .initial_connection_window_size(grpc::CONNECTION_WINDOW)
            .initial_stream_window_size(grpc::STREAM_WINDOW);
        let served = builder.serve_connection(TokioIo::new(client), service);
        if let Err(error) = served.await {
            // Clients look whether there is a builder, and close without a byte.
            tracing::debug!(%error, "connection of a builder's client cut off");
        }
    });
    served.ok_or_else(not_upgraded)
}

/// The connection becomes one of gRPC, on which we call.
pub(crate) async fn session(
    State(engine): State<Engine>,
    mut request: Request<HttpBody>,
) -> ApiResult<Response> {
    own(&engine)?;
    let id = text(request.headers(), SESSION_ID);
    if id.is_empty() {
        return Err(ApiError::bad_request("a session needs an id"));
    }
    let directory = text(request.headers(), DIRECTORY);
    let sessions = engine.kit.sessions.clone();
    let served = hijack(&mut request, false, move |client| async move {
        sessions.hold(id, directory, client).await;
    });
    served.ok_or_else(not_upgraded)
}

fn not_upgraded() -> ApiError {
    ApiError::bad_request("this path is for connections that are upgraded to h2c")
}

fn text(headers: &HeaderMap, name: &str) -> String {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().to_owned()
}

async fn call(engine: Engine, request: Request<Incoming>) -> http::Response<Body> {
    let (parts, body) = request.into_parts();
    let messages = Messages::new(body);
    let build = text(&parts.headers, BUILD_ID);
    match parts.uri.path() {
        "/moby.buildkit.v1.Control/ListWorkers" => answer_one(Ok(control::workers(&engine).await)),
        "/moby.buildkit.v1.Control/Info" => answer_one(Ok(control::info())),
        "/moby.buildkit.v1.Control/Solve" => {
            answer_one(with_one(messages, |request| control::solve(&engine, request)).await)
        }
        "/moby.buildkit.v1.Control/Status" => control::status(&engine, messages).await,
        "/moby.buildkit.v1.Control/DiskUsage" => {
            answer_one(with_one(messages, |request| cache::usage(&engine, request)).await)
        }
        "/moby.buildkit.v1.Control/Prune" => cache::prune(&engine, messages).await,
        "/moby.buildkit.v1.Control/Session" => tunnel(
            &engine.kit.sessions,
            text(&parts.headers, SESSION_ID),
            text(&parts.headers, DIRECTORY),
            messages,
        ),
        "/moby.buildkit.v1.frontend.LLBBridge/Ping" => answer_one(Ok(frontend::pong())),
        "/moby.buildkit.v1.frontend.LLBBridge/Solve" => answer_one(
            with_one(messages, |request| {
                frontend::solve(&engine, &build, request)
            })
            .await,
        ),
        "/moby.buildkit.v1.frontend.LLBBridge/Return" => answer_one(
            with_one(messages, |request| async {
                let running = engine.kit.builds.get(&build);
                // It may overtake the call that waits for it.
                running.asked().await?;
                running.give_back(request);
                Ok(Empty {})
            })
            .await,
        ),
        "/moby.buildkit.v1.frontend.LLBBridge/StatFile" => answer_one(
            messages
                .one()
                .await
                .and_then(|file| remote::stat(&engine, &build, &file)),
        ),
        "/moby.buildkit.v1.frontend.LLBBridge/ReadFile" => answer_one(
            messages
                .one()
                .await
                .and_then(|file| remote::read(&engine, &build, &file)),
        ),
        // What it asks for was built before.
        "/moby.buildkit.v1.frontend.LLBBridge/Evaluate" => answer_one(Ok(Empty {})),
        path => {
            let text = format!("{path} is not supported by shoal");
            answer_one::<Empty>(Err(Status::new(Status::UNIMPLEMENTED, text)))
        }
    }
}

async fn with_one<M: prost::Message + Default, T, F: Future<Output = Result<T, Status>>>(
    messages: Messages,
    answer: impl FnOnce(M) -> F,
) -> Result<T, Status> {
    answer(messages.one().await?).await
}

/// A session whose bytes travel in the messages of a call.
fn tunnel(
    sessions: &Sessions,
    id: String,
    directory: String,
    mut messages: Messages,
) -> http::Response<Body> {
    let (ours, theirs) = tokio::io::duplex(TUNNEL);
    let (reader, mut writer) = tokio::io::split(theirs);
    let sessions = sessions.clone();
    tokio::spawn(async move { sessions.hold(id, directory, ours).await });
    tokio::spawn(async move {
        while let Ok(Some(BytesMessage { data })) = messages.next().await {
            if writer.write_all(&data).await.is_err() {
                return;
            }
        }
        // Ends the session, and with it the answer: the client waits for that.
        let _ = writer.shutdown().await;
    });
    let pieces = futures_util::stream::unfold(reader, |mut reader| async {
        let mut data = bytes::BytesMut::with_capacity(PIECE);
        let count = reader.read_buf(&mut data).await.unwrap_or(0);
        let data = data.freeze();
        (count > 0).then(|| (Ok(encode(&BytesMessage { data })), reader))
    });
    answer(pieces)
}
