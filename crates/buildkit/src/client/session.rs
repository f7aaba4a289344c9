//! What a program lends to its builds by a session: directories, secrets, logins, SSH agents, archives, and a place for what is built
//! (moby/buildkit:session).

use std::{
    collections::HashMap,
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::{future::BoxFuture, stream};
use http::{HeaderMap, Request, Response};
use hyper::{body::Incoming, service::service_fn};
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::UnixStream,
    sync::mpsc,
};

use super::Hijacked;
use crate::buildkit::{
    directory::{self, Directory},
    grpc::{self, Body, Call, Messages, Status, answer, answer_one, encode, unescape},
    messages::{
        AgentRequest, BytesMessage, CredentialsRequest, CredentialsResponse, Empty, SecretRequest,
        SecretResponse,
    },
};

const PIECE: usize = 64 << 10;
/// Answers of an agent that wait to be sent.
const WAITING: usize = 16;
/// No agent takes a longer message.
const QUESTION_MAX: usize = 256 << 10;
/// Asks an SSH agent for its keys, and to sign with one (draft-ietf-sshm-ssh-agent). All else would change the agent.
const QUESTIONS: [u8; 2] = [11, 13];
const FAILURE: [u8; 5] = [0, 0, 0, 1, 5];

/// Reads what was built to its end, and does with it what the user wants.
pub type Receiver = Box<dyn FnOnce(UnixStream) -> BoxFuture<'static, io::Result<()>> + Send>;

/// Which part of a directory a build asks for.
#[derive(Debug, Default)]
pub struct Selection {
    /// Paths and patterns, with what is below them and what their links lead to; none: everything.
    pub paths: Vec<String>,
    /// Lines of a `.dockerignore`.
    pub ignored: Vec<String>,
}

/// Opens the directory of a name; the error is for the user.
pub type Directories =
    Box<dyn Fn(&str, Selection) -> Result<Box<dyn Directory>, String> + Send + Sync>;

/// Finds the login for a registry's host; empty without one.
pub type Logins = Box<dyn Fn(&str) -> CredentialsResponse + Send + Sync>;

#[derive(Default)]
pub struct Lent {
    pub directories: Option<Directories>,
    pub logins: Option<Logins>,
    pub secrets: HashMap<String, Vec<u8>>,
    /// Sockets of SSH agents by the names that a Dockerfile has for them.
    pub agents: HashMap<String, PathBuf>,
    /// Each is read once.
    pub archives: Mutex<HashMap<String, UnixStream>>,
    pub output: Mutex<Option<Receiver>>,
}

impl Lent {
    /// Serves a session until the daemon or the program ends it.
    pub async fn serve(self, connection: Hijacked) {
        self.serve_on(connection.0.into_inner()).await;
    }

    pub async fn serve_on(
        self,
        connection: impl hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
    ) {
        let lent = Arc::new(self);
        let service = service_fn(move |request| {
            let lent = lent.clone();
            async move { Ok::<_, Infallible>(lent.call(request).await) }
        });
        let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        builder
            .initial_connection_window_size(grpc::CONNECTION_WINDOW)
            .initial_stream_window_size(grpc::STREAM_WINDOW)
            // The lines of a `.dockerignore` come as headers.
            .max_header_list_size(16 << 20);
        // The build says what it lacks when it is cut off.
        let _ = builder.serve_connection(connection, service).await;
    }

    async fn call(&self, request: Request<Incoming>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let messages = Messages::new(body);
        match parts.uri.path() {
            "/moby.filesync.v1.FileSync/DiffCopy" => self.directory(&parts.headers, messages),
            "/moby.filesync.v1.Auth/Credentials" => answer_one(self.login(messages).await),
            "/moby.buildkit.secrets.v1.Secrets/GetSecret" => {
                answer_one(self.secret(messages).await)
            }
            "/moby.sshforward.v1.SSH/CheckAgent" => answer_one(self.check_agent(messages).await),
            "/moby.sshforward.v1.SSH/ForwardAgent" => {
                match self.agent(&text(&parts.headers, "buildkit.ssh.id")) {
                    Ok(agent) => forward(agent.to_owned(), messages),
                    Err(status) => answer_one::<Empty>(Err(status)),
                }
            }
            "/moby.upload.v1.Upload/Pull" => {
                let path = text(&parts.headers, "urlpath");
                let name = path.trim_start_matches('/');
                match self.archives.lock().remove(name) {
                    Some(archive) => answer(pieces(archive)),
                    None => answer_one::<Empty>(Err(missing(format!("no archive {name}")))),
                }
            }
            "/moby.filesync.v1.FileSend/DiffCopy" => answer_one(self.receive(messages).await),
            path => {
                let text = format!("{path} is not offered");
                answer_one::<Empty>(Err(Status::new(Status::UNIMPLEMENTED, text)))
            }
        }
    }

    fn directory(&self, metadata: &HeaderMap, messages: Messages) -> Response<Body> {
        let name = text(metadata, "dir-name");
        let selection = Selection {
            paths: texts(metadata, "followpaths"),
            ignored: texts(metadata, "exclude-patterns"),
        };
        let found = match &self.directories {
            Some(open) => open(&name, selection),
            None => Err(format!("no directory {name}")),
        };
        match found {
            Ok(files) => {
                let (call, response) = Call::accept(messages);
                // The build ends with the error, if there is one.
                tokio::spawn(directory::send(call, files));
                response
            }
            Err(problem) => answer_one::<Empty>(Err(missing(problem))),
        }
    }

    async fn login(&self, messages: Messages) -> Result<CredentialsResponse, Status> {
        let CredentialsRequest { host } = messages.one().await?;
        let found = self.logins.as_ref().map(|find| find(&host));
        Ok(found.unwrap_or_default())
    }

    async fn secret(&self, messages: Messages) -> Result<SecretResponse, Status> {
        let SecretRequest { id } = messages.one().await?;
        let data = self.secrets.get(&id).cloned();
        let data = data.ok_or_else(|| missing(format!("secret {id} not found")))?;
        Ok(SecretResponse { data })
    }

    async fn check_agent(&self, messages: Messages) -> Result<Empty, Status> {
        let AgentRequest { id } = messages.one().await?;
        self.agent(&id).map(|_| Empty {})
    }

    fn agent(&self, id: &str) -> Result<&Path, Status> {
        let agent = self.agents.get(id).map(PathBuf::as_path);
        agent.ok_or_else(|| missing(format!("unset ssh forward key {id}")))
    }

    async fn receive(&self, mut messages: Messages) -> Result<Empty, Status> {
        let receiver = self.output.lock().take();
        let receiver = receiver.ok_or_else(|| missing("no output is asked for".to_owned()))?;
        let failed = |error: io::Error| Status::new(Status::UNKNOWN, error.to_string());
        let (mut ours, theirs) = UnixStream::pair().map_err(failed)?;
        let passing = async move {
            while let Some(BytesMessage { data }) = messages.next().await? {
                if ours.write_all(&data).await.is_err() {
                    // The receiver says why.
                    break;
                }
            }
            Ok(())
        };
        let (passed, received) = tokio::join!(passing, receiver(theirs));
        received.map_err(failed)?;
        passed.map(|()| Empty {})
    }
}

fn missing(what: String) -> Status {
    Status::new(Status::NOT_FOUND, what)
}

fn text(headers: &HeaderMap, name: &str) -> String {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default().to_owned()
}

/// All values of a name. They are escaped if one of them is not plain text.
fn texts(headers: &HeaderMap, name: &str) -> Vec<String> {
    let is_escaped = headers.contains_key(format!("{name}-encoded"));
    let values = headers.get_all(name).iter();
    let values = values.filter_map(|value| value.to_str().ok());
    let plain = values.map(|value| {
        if is_escaped {
            unescape(value)
        } else {
            value.to_owned()
        }
    });
    plain.collect()
}

fn pieces(
    archive: impl AsyncRead + Unpin + Send + 'static,
) -> impl futures_util::Stream<Item = Result<Bytes, Status>> + Send + 'static {
    stream::unfold(archive, |mut archive| async {
        let mut data = BytesMut::with_capacity(PIECE);
        let count = archive.read_buf(&mut data).await.unwrap_or(0);
        let data = data.freeze();
        (count > 0).then(|| (Ok(encode(&BytesMessage { data })), archive))
    })
}

/// Lets a program of a build ask an agent of the user's.
fn forward(agent: PathBuf, messages: Messages) -> Response<Body> {
    let (answers, receiver) = mpsc::channel(WAITING);
    tokio::spawn(async move {
        if let Err(status) = relay(&agent, messages, &answers).await {
            let _ = answers.send(Err(status)).await;
        }
    });
    answer(stream::unfold(receiver, |mut receiver| async {
        Some((receiver.recv().await?, receiver))
    }))
}

async fn relay(
    agent: &Path,
    mut messages: Messages,
    answers: &mpsc::Sender<Result<Bytes, Status>>,
) -> Result<(), Status> {
    let failed = |error: io::Error| {
        let text = format!("ssh agent {}: {error}", agent.display());
        Status::new(Status::UNKNOWN, text)
    };
    let mut agent = UnixStream::connect(agent).await.map_err(failed)?;
    let mut heard = BytesMut::new();
    while let Some(BytesMessage { data }) = messages.next().await? {
        heard.extend_from_slice(&data);
        while let Some(question) = cut(&mut heard).map_err(failed)? {
            let data = if question.get(4).is_some_and(|kind| QUESTIONS.contains(kind)) {
                ask(&mut agent, &question).await.map_err(failed)?
            } else {
                Bytes::from_static(&FAILURE)
            };
            if answers
                .send(Ok(encode(&BytesMessage { data })))
                .await
                .is_err()
            {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn ask(
    agent: &mut (impl AsyncRead + AsyncWrite + Unpin),
    question: &[u8],
) -> io::Result<Bytes> {
    agent.write_all(question).await?;
    let mut heard = BytesMut::new();
    loop {
        if let Some(answer) = cut(&mut heard)? {
            return Ok(answer);
        }
        if agent.read_buf(&mut heard).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Takes the first whole message, with its length before it.
fn cut(heard: &mut BytesMut) -> io::Result<Option<Bytes>> {
    let Some(mut prefix) = heard.get(..4) else {
        return Ok(None);
    };
    let length = prefix.get_u32() as usize;
    if length > QUESTION_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "a message is too long",
        ));
    }
    let is_whole = heard.len() >= 4 + length;
    Ok(is_whole.then(|| heard.split_to(4 + length).freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_cut_where_they_end() {
        let mut heard = BytesMut::from(&[0, 0, 0, 1, 11, 0, 0, 0, 2, 13][..]);
        assert_eq!(cut(&mut heard).unwrap().unwrap()[..], [0, 0, 0, 1, 11]);
        assert_eq!(cut(&mut heard).unwrap(), None);
        assert_eq!(heard.len(), 5);
        assert!(cut(&mut BytesMut::from(&[255, 0, 0, 0][..])).is_err());
    }
}
