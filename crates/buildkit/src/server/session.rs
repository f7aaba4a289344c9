//! The daemon's handle to a client's session, through which it fetches files and credentials and sends outputs.

use std::{collections::HashMap, pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture};
use http::HeaderMap;
use shoal_build::{BuildError, Credentials, NoCredentials, missing_agent};
use shoal_engine::{
    Tree,
    image::{ImageStore, RegistryAuth},
};
use tokio::{
    io::AsyncRead,
    net::UnixStream,
    sync::{mpsc, watch},
    time,
};

use crate::{
    grpc::{Call, Channel, Status, Transport, chunks},
    messages::{
        AgentRequest, CredentialsRequest, CredentialsResponse, Empty, SecretRequest, SecretResponse,
    },
    metadata::put,
    protocol,
};

/// The size limit of the headers that a client sends.
pub(super) const METADATA_MAX: u32 = 16 << 10;
/// The buffer size of an in-process pipe.
pub(super) const PIPE_SIZE: usize = 256 << 10;
/// How long a build waits for its session to be attached.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// BuildKit's name for Docker Hub.
const HUB: &str = "registry-1.docker.io";

/// The attached sessions, by ID.
#[derive(Clone, Default)]
pub(super) struct Sessions(watch::Sender<HashMap<String, Arc<Session>>>);

impl Sessions {
    /// Registers a session until its connection closes.
    pub(super) async fn attach(&self, id: String, shared_key: String, transport: impl Transport) {
        let serving = async {
            let (channel, connection) = Channel::connect(transport, METADATA_MAX).await?;
            let session = Arc::new(Session {
                channel,
                shared_key,
            });
            self.0
                .send_modify(|all| drop(all.insert(id.clone(), session)));
            let closed = connection.await;
            self.0.send_modify(|all| drop(all.remove(&id)));
            closed
        };
        if let Err(error) = serving.await {
            tracing::debug!(%error, session = id, "failed to serve a build session");
        }
    }

    /// Returns the credentials of a session, or none if `id` is empty.
    pub(super) async fn credentials(&self, id: &str) -> Result<Arc<dyn Credentials>, Status> {
        if id.is_empty() {
            return Ok(Arc::new(NoCredentials));
        }
        let session: Arc<dyn Credentials> = self.get(id).await?;
        Ok(session)
    }

    pub(super) async fn get(&self, id: &str) -> Result<Arc<Session>, Status> {
        if id.is_empty() {
            return Err(no_session());
        }
        let mut all = self.0.subscribe();
        let found = time::timeout(ATTACH_TIMEOUT, all.wait_for(|all| all.contains_key(id))).await;
        let found = found.ok().and_then(|all| all.ok()?.get(id).cloned());
        found.ok_or_else(|| Status::new(Status::UNAVAILABLE, format!("no active session for {id}")))
    }
}

pub(super) fn no_session() -> Status {
    Status::invalid(
        "the build has no session, which is required to exchange files with the client: open one with POST /session",
    )
}

pub(super) struct Session {
    channel: Channel,
    /// Identifies the client's directories across sessions. May be empty.
    pub(super) shared_key: String,
}

impl Session {
    /// Starts the transfer of a directory. See [`Selection`](crate::client::Selection) for `paths` and `ignored`.
    pub(super) async fn directory(
        &self,
        name: &str,
        paths: &[&str],
        ignored: &[String],
    ) -> Result<Call, Status> {
        let mut metadata = HeaderMap::new();
        put(&mut metadata, protocol::DIRECTORY_NAME, &[name]);
        put(&mut metadata, protocol::FOLLOW_PATHS, paths);
        put(&mut metadata, protocol::EXCLUDE_PATTERNS, ignored);
        self.channel.call(protocol::GET_DIRECTORY, metadata).await
    }

    /// Fetches and unpacks the client's archive `name`.
    pub(super) async fn archive(&self, name: &str, images: &ImageStore) -> Result<Tree, Status> {
        let mut metadata = HeaderMap::new();
        put(&mut metadata, protocol::UPLOAD_PATH, &[format!("/{name}")]);
        put(
            &mut metadata,
            protocol::UPLOAD_HOST,
            &[protocol::SESSION_HOST],
        );
        let mut call = self.channel.call(protocol::PULL_UPLOAD, metadata).await?;
        let (reader, writer) = tokio::io::duplex(PIPE_SIZE);
        let mut unpacking = pin!(shoal_build::receive_context(images, reader));
        let files = tokio::select! {
            biased;
            copied = call.messages.copy_to(writer) => {
                copied?;
                unpacking.await
            }
            files = &mut unpacking => files,
        };
        files.map_err(Status::unknown)
    }

    /// Starts a call to the content service of the cache directory `path`.
    pub(super) async fn content(&self, method: &str, path: &str) -> Result<Call, Status> {
        let mut metadata = HeaderMap::new();
        let id = format!("{}{path}", protocol::LOCAL_STORE);
        put(&mut metadata, protocol::STORE_ID, &[id]);
        self.channel.call(method, metadata).await
    }

    /// Starts sending the output of the request's exporter number `index`.
    pub(super) async fn output(&self, index: usize) -> Result<Call, Status> {
        let mut metadata = HeaderMap::new();
        put(&mut metadata, protocol::EXPORTER_ID, &[index.to_string()]);
        self.channel.call(protocol::SEND_OUTPUT, metadata).await
    }
}

/// Sends all data of `reader` as `BytesMessage`s, then ends the outgoing stream. If the peer stops reading, this stops without
/// an error, because the peer's response reports the cause.
pub(super) async fn send_all(
    reader: impl AsyncRead + Unpin,
    sender: mpsc::Sender<bytes::Bytes>,
) -> Result<(), Status> {
    let mut chunks = pin!(chunks(reader));
    while let Some(chunk) = chunks.next().await {
        if sender.send(chunk?).await.is_err() {
            break;
        }
    }
    Ok(())
}

impl Credentials for Session {
    fn secret<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, BuildError>> {
        async move {
            let request = SecretRequest { id: id.to_owned() };
            match self.channel.unary(protocol::GET_SECRET, &request).await {
                Ok(SecretResponse { data }) => Ok(Some(data)),
                Err(status) if matches!(status.code, Status::NOT_FOUND | Status::UNIMPLEMENTED) => {
                    Ok(None)
                }
                Err(status) => Err(BuildError::Request(format!("secret {id}: {status}"))),
            }
        }
        .boxed()
    }

    fn check_agent<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<(), BuildError>> {
        async move {
            let request = AgentRequest { id: id.to_owned() };
            match self.channel.unary(protocol::CHECK_AGENT, &request).await {
                Ok(Empty {}) => Ok(()),
                Err(status) if status.code == Status::UNIMPLEMENTED => Err(missing_agent(id)),
                Err(status) => Err(BuildError::Request(format!(
                    "{}: {status}",
                    missing_agent(id)
                ))),
            }
        }
        .boxed()
    }

    fn forward_agent(&self, id: &str, program: UnixStream) -> BoxFuture<'static, ()> {
        let (channel, mut metadata) = (self.channel.clone(), HeaderMap::new());
        put(&mut metadata, protocol::AGENT_ID, &[id]);
        // Errors are not reported. The program that uses the SSH agent only sees its connection close.
        async move {
            if let Ok(mut call) = channel.call(protocol::FORWARD_AGENT, metadata).await {
                let (reader, writer) = program.into_split();
                let _ = tokio::join!(send_all(reader, call.sender), call.messages.copy_to(writer));
            }
        }
        .boxed()
    }

    fn registry_login<'a>(&'a self, host: &'a str) -> BoxFuture<'a, Option<RegistryAuth>> {
        async move {
            let host = if host == "docker.io" { HUB } else { host }.to_owned();
            let request = CredentialsRequest { host };
            // A client without logins responds with an error.
            let login = self
                .channel
                .unary(protocol::GET_CREDENTIALS, &request)
                .await;
            registry_auth(login.ok()?)
        }
        .boxed()
    }
}

fn registry_auth(login: CredentialsResponse) -> Option<RegistryAuth> {
    if !login.registry_token.is_empty() {
        let mut auth = RegistryAuth::basic(login.username, login.secret);
        auth.registry_token = login.registry_token;
        return Some(auth);
    }
    if login.secret.is_empty() {
        return None;
    }
    if login.username.is_empty() || login.username == "<token>" {
        let mut auth = RegistryAuth::basic("", "");
        auth.identity_token = login.secret;
        return Some(auth);
    }
    Some(RegistryAuth::basic(login.username, login.secret))
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::UnixListener,
    };

    use super::*;
    use crate::client;

    #[tokio::test]
    async fn a_build_can_use_an_agent_but_not_modify_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent");
        let listener = UnixListener::bind(&path).unwrap();
        // An agent that echoes requests.
        tokio::spawn(async move {
            loop {
                let (mut program, _) = listener.accept().await.unwrap();
                tokio::spawn(async move {
                    let (mut reader, mut writer) = program.split();
                    tokio::io::copy(&mut reader, &mut writer).await.unwrap();
                });
            }
        });
        let client = client::Session {
            agents: HashMap::from([("default".to_owned(), path)]),
            secrets: HashMap::from([("a".to_owned(), b"b".to_vec())]),
            ..client::Session::default()
        };
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        tokio::spawn(client.serve(theirs));
        let sessions = Sessions::default();
        let attached = sessions.clone();
        tokio::spawn(async move { attached.attach("x".to_owned(), String::new(), ours).await });
        let session = sessions.get("x").await.unwrap();
        assert_eq!(session.secret("a").await.unwrap().unwrap(), b"b");
        assert_eq!(session.secret("c").await.unwrap(), None);
        session.check_agent("default").await.unwrap();
        let missing = session.check_agent("other").await.unwrap_err().to_string();
        assert!(missing.contains("unset ssh forward key other"), "{missing}");
        let (mut program, theirs) = UnixStream::pair().unwrap();
        let forwarding = tokio::spawn(session.forward_agent("default", theirs));
        for (request, expected) in [
            (&[0, 0, 0, 2, 11, 7][..], &[0, 0, 0, 2, 11, 7][..]),
            // Removes all keys.
            (&[0, 0, 0, 1, 19][..], &[0, 0, 0, 1, 5][..]),
            (&[0, 0, 0, 1, 13][..], &[0, 0, 0, 1, 13][..]),
        ] {
            program.write_all(request).await.unwrap();
            let mut reply = vec![0; expected.len()];
            program.read_exact(&mut reply).await.unwrap();
            assert_eq!(reply, expected);
        }
        drop(program);
        forwarding.await.unwrap();
    }
}
