//! Attaches clients to the streams of containers and execs.

use axum::{
    body::Body,
    extract::Path,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use http::{Request, StatusCode, header};
use shoal_api_types::DetachKeys;
use shoal_engine::{
    EngineError, PendingStreams, StreamRequest, Streams,
    runtime::{ExecStreams, TerminalSize},
    standalone::Status,
};
use shoal_manager::access::Target;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy},
    time::{Duration, timeout},
};

use super::exec_drain::until;
use crate::{
    server::{
        access::auth::{Caller, Permission},
        backend::Backend,
        body::read,
        error::{ApiError, ApiResult},
        hijack::{Client, PIECE, Shared, copy_input, copy_output, hijack, media_type, multiplex},
        logs,
        query::Query,
        stream::from_reader,
    },
    wire::{self, LogStream, json},
};

pub(crate) async fn attach(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
    mut request: Request<Body>,
) -> ApiResult<Response> {
    let session = AttachSession::open(&backend, &id, &query).await?;
    let is_framed = session.is_framed;
    if !request.headers().contains_key(header::UPGRADE) {
        // Without an upgrade, the client can only read.
        let (here, there) = tokio::io::duplex(PIECE);
        tokio::spawn(session.serve(Box::new(there)));
        return Ok(from_reader(media_type(is_framed), here));
    }
    let answer = hijack(&mut request, is_framed, |client| session.serve(client));
    answer.ok_or_else(|| ApiError::bad_request("this connection cannot be upgraded"))
}

/// A client's request to attach to a container.
pub(super) struct AttachSession {
    /// The output is multiplexed in Docker's frames.
    pub(super) is_framed: bool,
    engine: shoal_engine::Engine,
    container: String,
    keys: DetachKeys,
    /// The session continues after the client closes its input.
    outlives_input: bool,
    past: Option<BoxStream<'static, Bytes>>,
    attachment: Option<PendingStreams>,
}

impl AttachSession {
    /// Parses the request and opens the container's streams.
    pub(super) async fn open(backend: &Backend, id: &str, query: &Query) -> ApiResult<Self> {
        let container = backend.engine.inspect(id).await?;
        if container.status() == Status::Paused {
            let message = format!(
                "container {} is paused, unpause the container before attach",
                container.id()
            );
            return Err(ApiError::new(StatusCode::CONFLICT, message));
        }
        // Without a terminal the input is data, so detach keys do not apply.
        let keys = if container.spec().tty {
            detach_keys(query.text("detachKeys"))?
        } else {
            DetachKeys::none()
        };
        let requested = StreamRequest {
            stdin: query.flag("stdin"),
            stdout: query.flag("stdout"),
            stderr: query.flag("stderr"),
        };
        let past = if query.flag("logs") && container.log.keeps_output() {
            let past = logs::past(backend, &container, requested.stdout, requested.stderr);
            Some(past.boxed())
        } else {
            None
        };
        let attachment = if query.flag("stream") {
            let id = container.id();
            Some(backend.engine.attach(id.as_str(), requested).await?)
        } else {
            None
        };
        Ok(Self {
            is_framed: !container.spec().tty,
            engine: backend.engine.clone(),
            container: container.id().to_string(),
            keys,
            outlives_input: !requested.stdin
                || (container.desired.blueprint.host.stdin_once && !container.spec().tty),
            past,
            attachment,
        })
    }

    /// Copies between a client and a container until the container exits, or the client disconnects or detaches.
    pub(super) async fn serve(self, client: Client) {
        let mut client = Shared::new(client);
        if let Some(past) = self.past
            && !logs::write_all(past, &mut client).await
        {
            return;
        }
        let streams = match self.attachment {
            Some(attachment) => tokio::select! {
                streams = attachment.streams() => streams,
                () = client.clone().closed() => return,
            },
            None => None,
        };
        let Some(Streams { output, input }) = streams else {
            let _ = client.shutdown().await;
            return;
        };
        let (mut reader, mut writer) = (client.clone(), client.clone());

        let has_output = output.is_some();
        let outgoing = async {
            if let Some(mut output) = output
                && let Err(error) = copy_output(&mut output, &mut writer).await
            {
                // Report that the output is incomplete. If the client's connection failed, this write fails too.
                let message = if self.is_framed {
                    LogStream::System.frame(format!("{error}\n").as_bytes())
                } else {
                    format!("\r\nerror from daemon in stream: {error}\r\n").into()
                };
                let _ = writer.write_all(&message).await;
            }
            let _ = writer.shutdown().await;
        };
        let incoming = async {
            // The container decides how to react to the end of its input.
            let detached = match input {
                Some(input) => copy_input(&mut reader, input, &self.keys).await,
                None => discard(&mut reader).await,
            };
            if detached {
                self.engine.report_detach(&self.container);
            } else if has_output && self.outlives_input {
                client.closed().await;
            }
        };
        if has_output {
            tokio::select! {
                () = outgoing => {}
                () = incoming => {}
            }
        } else {
            incoming.await;
            outgoing.await;
        }
        close(reader, writer).await;
    }
}

/// Shuts down our side and drains the client's input. Closing a connection with unread data resets it, and the client would
/// lose the end of the output.
async fn close(mut reader: impl AsyncRead + Unpin, mut writer: impl AsyncWrite + Unpin) {
    const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
    if writer.shutdown().await.is_ok() {
        let rest = async { copy(&mut reader, &mut tokio::io::sink()).await };
        let _ = timeout(DRAIN_TIMEOUT, rest).await;
    }
}

/// Discards the client's input until it ends. Returns `false`, which means that the client did not detach.
async fn discard(mut reader: impl tokio::io::AsyncRead + Unpin) -> bool {
    let _ = copy(&mut reader, &mut tokio::io::sink()).await;
    false
}

pub(super) fn detach_keys(text: &str) -> ApiResult<DetachKeys> {
    let invalid = || ApiError::bad_request(format!("Invalid detach keys ({text}) provided"));
    DetachKeys::parse(text).ok_or_else(invalid)
}

pub(crate) async fn resize(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let size = size(&query)?;
    let engine = backend.require_standalone(&id).await?;
    engine.resize(&id, size).await?;
    Ok(StatusCode::OK)
}

fn size(query: &Query) -> ApiResult<TerminalSize> {
    let number = |key: &str| {
        let text = query.text(key);
        let invalid = || ApiError::bad_request(format!("invalid resize {key}: {text:?}"));
        text.parse::<u16>().map_err(|_| invalid())
    };
    Ok(TerminalSize {
        rows: number("h")?,
        columns: number("w")?,
    })
}

pub(super) fn console_size(size: Option<[u16; 2]>) -> Option<TerminalSize> {
    let given = size.filter(|size| *size != [0, 0]);
    given.map(|[rows, columns]| TerminalSize { rows, columns })
}

pub(crate) async fn start_exec(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    mut request: Request<Body>,
) -> ApiResult<Response> {
    let body = read(std::mem::take(request.body_mut())).await?;
    let asked: wire::ExecStart = json::from_slice(&body)?;
    let engine = backend.engine.clone();
    let exec = engine.exec(&id)?;
    if exec.start.privileged {
        caller.authorize(Permission::Admin, Target::Cluster)?;
    }
    // The client's `Tty` field selects the format, even if the process was created differently.
    let is_framed = !asked.tty;
    let started = engine
        .start_exec(&id, console_size(asked.console_size), asked.detach)
        .await;
    let streams = match started {
        // An attached client expects the error in the stream, and then inspects the exit code as usual.
        Err(EngineError::Start { message, .. }) if !asked.detach => {
            return Ok(failed_exec(&mut request, &message, is_framed));
        }
        started => started?,
    };
    if asked.detach {
        return Ok(StatusCode::OK.into_response());
    }
    let keys = if exec.start.terminal {
        DetachKeys::parse(&exec.detach_keys).unwrap_or_else(DetachKeys::none)
    } else {
        DetachKeys::none()
    };
    if !request.headers().contains_key(header::UPGRADE) {
        return Ok(output_of(engine, id, streams, is_framed));
    }
    // Docker leaves a shell running when its client is gone, but none may outlast a login.
    let hangs_up = caller.login().is_some() && exec.start.stdin;
    let serve = async move |client: Client| {
        serve_exec(engine, id, client, streams, &keys, is_framed, hangs_up).await;
    };
    let answer = hijack(&mut request, is_framed, serve);
    answer.ok_or_else(|| ApiError::bad_request("this connection cannot be upgraded"))
}

fn failed_exec(request: &mut Request<Body>, why: &str, is_framed: bool) -> Response {
    let text = format!(
        "OCI runtime exec failed: exec failed: unable to start container process: {why}: unknown\r\n"
    );
    let text = if is_framed {
        LogStream::Stdout.frame(text.as_bytes())
    } else {
        text.into()
    };
    let said = text.clone();
    let serve = async move |mut client: Client| {
        if client.write_all(&said).await.is_ok() {
            let _ = client.shutdown().await;
        }
    };
    hijack(request, is_framed, serve)
        .unwrap_or_else(|| ([(header::CONTENT_TYPE, media_type(is_framed))], text).into_response())
}

async fn serve_exec(
    engine: shoal_engine::Engine,
    id: String,
    client: Client,
    streams: ExecStreams,
    keys: &DetachKeys,
    is_framed: bool,
    hangs_up: bool,
) {
    let (mut reader, mut writer) = tokio::io::split(client);
    match streams {
        ExecStreams::Terminal(terminal) => {
            let (output, input) = tokio::io::split(terminal);
            let incoming = async {
                if !copy_input(&mut reader, input, keys).await {
                    if hangs_up {
                        engine.hang_up_exec(&id);
                    }
                    std::future::pending::<()>().await;
                }
            };
            let mut output = until(output, ended(&engine, &id));
            let is_detached = tokio::select! {
                () = show(&mut output, &mut writer, is_framed) => false,
                () = incoming => true,
            };
            if hangs_up {
                engine.hang_up_exec(&id);
            }
            if is_detached {
                engine.report_exec_detach(&id);
                drop((reader, writer));
                // Keep the terminal open, because closing it would end the process.
                discard(output).await;
                return;
            }
        }
        ExecStreams::Pipes {
            stdin,
            stdout,
            stderr,
        } => {
            let incoming = async {
                match stdin {
                    Some(stdin) => copy_input(&mut reader, stdin, keys).await,
                    None => discard(&mut reader).await,
                };
                std::future::pending::<()>().await;
            };
            let [stdout, stderr] =
                [stdout, stderr].map(|pipe| Some(until(pipe?, ended(&engine, &id))));
            tokio::select! {
                _end = multiplex(stdout, stderr, &mut writer) => {}
                () = incoming => {}
            }
        }
    }
    // Clients ask for the exit code right after the end of the stream.
    engine.wait_exec(&id).await;
    close(reader, writer).await;
}

fn ended(engine: &shoal_engine::Engine, exec: &str) -> impl Future<Output = ()> + use<> {
    let (engine, exec) = (engine.clone(), exec.to_owned());
    async move { engine.wait_exec(&exec).await }
}

/// Copies a terminal's output until the terminal or the client closes.
async fn show(
    mut output: impl AsyncRead + Unpin,
    writer: &mut (impl AsyncWrite + Unpin),
    is_framed: bool,
) {
    let _ = if is_framed {
        multiplex(Some(output), None::<tokio::io::Empty>, writer).await
    } else {
        copy_output(&mut output, writer).await
    };
}

/// Streams only the output, for a client that does not upgrade the connection.
fn output_of(
    engine: shoal_engine::Engine,
    id: String,
    streams: ExecStreams,
    is_framed: bool,
) -> Response {
    let (reader, mut writer) = tokio::io::duplex(PIECE);
    tokio::spawn(async move {
        match streams {
            ExecStreams::Terminal(terminal) => {
                show(until(terminal, ended(&engine, &id)), &mut writer, is_framed).await;
            }
            ExecStreams::Pipes { stdout, stderr, .. } => {
                let [stdout, stderr] =
                    [stdout, stderr].map(|pipe| Some(until(pipe?, ended(&engine, &id))));
                let _ = multiplex(stdout, stderr, &mut writer).await;
            }
        }
        engine.wait_exec(&id).await;
    });
    from_reader(media_type(is_framed), reader)
}

pub(crate) async fn resize_exec(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    backend.engine.resize_exec(&id, size(&query)?)?;
    Ok(StatusCode::OK)
}
