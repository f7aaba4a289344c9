//! Serves a session (moby/buildkit:session). Through the session, a build requests directories, secrets, logins, SSH agents and
//! archives from its client, and sends its output to the client.

use std::{collections::HashMap, io, path::PathBuf, sync::Arc};

use futures_util::future::BoxFuture;
use http::HeaderMap;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, DuplexStream};

use super::{
    blobs::{self, CacheDirectory},
    ssh_agent,
};
use crate::{
    directory::{self, Directory},
    grpc::{
        self, Call, Messages, Request, Response, Status, Transport, chunks, respond, respond_stream,
    },
    messages::{
        AgentRequest, CredentialsRequest, CredentialsResponse, Empty, SecretRequest, SecretResponse,
    },
    metadata, protocol,
};

/// The size limit of request metadata. It is large because it includes the lines of a `.dockerignore`.
const METADATA_MAX: u32 = 16 << 20;

/// The size of the buffer between the daemon's output and its [`Receiver`].
const OUTPUT_BUFFER: usize = 256 << 10;

/// A build context that is streamed to the daemon.
pub type Archive = Box<dyn AsyncRead + Send + Unpin>;

/// Consumes the output of a build.
pub type Receiver = Box<dyn FnOnce(DuplexStream) -> BoxFuture<'static, io::Result<()>> + Send>;

/// The part of a directory that a build requests.
#[derive(Debug, Default)]
pub struct Selection {
    /// The requested paths and patterns. Each one also selects its descendants and link targets. An empty list selects
    /// everything.
    pub paths: Vec<String>,
    /// The lines of a `.dockerignore`.
    pub ignored: Vec<String>,
}

/// Opens a directory by name. The error is shown to the user.
pub type Directories = Box<dyn Fn(&str, Selection) -> io::Result<Box<dyn Directory>> + Send + Sync>;

/// Returns the login for a registry host, which is empty if there is none.
pub type Logins = Box<dyn Fn(&str) -> CredentialsResponse + Send + Sync>;

/// The resources that a client makes available to its build.
#[derive(Default)]
pub struct Session {
    pub directories: Option<Directories>,
    pub logins: Option<Logins>,
    pub secrets: HashMap<String, Vec<u8>>,
    /// The sockets of SSH agents, by the ID that a Dockerfile uses.
    pub agents: HashMap<String, PathBuf>,
    /// The archives that the build can request. Each can be read only once.
    pub archives: Mutex<HashMap<String, Archive>>,
    /// The cache directories, by the path that the request names.
    pub caches: HashMap<String, CacheDirectory>,
    pub output: Mutex<Option<Receiver>>,
}

impl Session {
    /// Serves the session until either end closes the connection.
    pub async fn serve(self, transport: impl Transport) {
        let session = Arc::new(self);
        let handler = move |request| session.clone().handle(request);
        // Ignore connection errors, because the build then fails with its own error that names the missing input.
        let _ = grpc::serve(transport, METADATA_MAX, handler).await;
    }

    async fn handle(self: Arc<Self>, request: Request) -> Result<Response, Status> {
        let Request {
            method,
            metadata: headers,
            messages,
        } = request;
        Ok(match method.as_str() {
            protocol::GET_DIRECTORY => {
                let name = metadata::get(&headers, protocol::DIRECTORY_NAME);
                let selection = Selection {
                    paths: metadata::get_all(&headers, protocol::FOLLOW_PATHS),
                    ignored: metadata::get_all(&headers, protocol::EXCLUDE_PATTERNS),
                };
                let open = self.directories.as_ref();
                let open = open.ok_or_else(|| Status::not_found(format!("no directory {name}")))?;
                let files = open(&name, selection).map_err(Status::not_found)?;
                let (call, response) = Call::accept(messages);
                // If the transfer fails, the error is sent to the daemon, which fails the build.
                tokio::spawn(directory::send(call, files));
                response
            }
            protocol::GET_CREDENTIALS => {
                let CredentialsRequest { host } = messages.one().await?;
                let login = self.logins.as_ref().map(|find| find(&host));
                respond(&login.unwrap_or_default())
            }
            protocol::GET_SECRET => {
                let SecretRequest { id } = messages.one().await?;
                let data = self.secrets.get(&id).cloned();
                let data =
                    data.ok_or_else(|| Status::not_found(format!("secret {id} not found")))?;
                respond(&SecretResponse { data })
            }
            protocol::CHECK_AGENT => {
                let AgentRequest { id } = messages.one().await?;
                self.agent(&id)?;
                respond(&Empty {})
            }
            protocol::FORWARD_AGENT => {
                let socket = self.agent(&metadata::get(&headers, protocol::AGENT_ID))?;
                ssh_agent::forward(socket, messages)
            }
            protocol::PULL_UPLOAD => {
                let path = metadata::get(&headers, protocol::UPLOAD_PATH);
                let name = path.trim_start_matches('/');
                let archive = self.archives.lock().remove(name);
                let archive =
                    archive.ok_or_else(|| Status::not_found(format!("no archive {name}")))?;
                respond_stream(chunks(archive))
            }
            protocol::SEND_OUTPUT => {
                self.receive_output(messages).await?;
                respond(&Empty {})
            }
            protocol::READ_BLOB => blobs::read(&self.cache(&headers, false)?, messages).await?,
            protocol::WRITE_BLOB => blobs::write(&self.cache(&headers, true)?, messages).await?,
            method => return Err(Status::unsupported(method)),
        })
    }

    fn cache(&self, headers: &HeaderMap, writes: bool) -> Result<PathBuf, Status> {
        let id = metadata::get_all(headers, protocol::STORE_ID).concat();
        let found = id
            .strip_prefix(protocol::LOCAL_STORE)
            .and_then(|name| self.caches.get(name));
        let found = found.filter(|cache| cache.is_writable || !writes);
        let found = found.ok_or_else(|| Status::not_found(format!("no cache directory {id}")))?;
        Ok(found.path.clone())
    }

    fn agent(&self, id: &str) -> Result<PathBuf, Status> {
        let socket = self.agents.get(id).cloned();
        socket.ok_or_else(|| Status::not_found(format!("unset ssh forward key {id}")))
    }

    async fn receive_output(&self, mut messages: Messages) -> Result<(), Status> {
        let receiver = self.output.lock().take();
        let receiver = receiver.ok_or_else(|| Status::not_found("no output was requested"))?;
        let (writer, reader) = tokio::io::duplex(OUTPUT_BUFFER);
        let copying = async move { messages.copy_to(writer).await };
        let (copied, received) = tokio::join!(copying, receiver(reader));
        received?;
        copied
    }
}
