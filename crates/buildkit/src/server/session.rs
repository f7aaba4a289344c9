//! What a client offers through its session beside directories: secrets, logins, SSH agents, archives, and places for what was built.

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use futures_util::FutureExt as _;
use http::{HeaderMap, HeaderName, HeaderValue};
use hyper::client::conn::http2::SendRequest;
use shoal_build::GitAccess;
use shoal_engine::{
    Bundle, Tree,
    image::{ImageStore, RegistryAuth},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    net::UnixStream,
};

use super::{
    PIECE, TUNNEL,
    grpc::{Body, Call, Status, encode},
    messages::{
        AgentRequest, BytesMessage, CredentialsRequest, CredentialsResponse, Empty, SecretRequest,
        SecretResponse,
    },
};

/// Docker Hub, as BuildKit calls it.
const HUB: &str = "registry-1.docker.io";

/// One session.
#[derive(Clone)]
pub(in crate::server::routes::build) struct Lent {
    pub(super) connection: SendRequest<Body>,
    /// What the client calls the directory that it builds from; empty: it has no name for it.
    pub(super) directory: String,
}

impl Lent {
    pub(in crate::server::routes::build) async fn secret(
        &self,
        id: &str,
    ) -> Result<Option<Vec<u8>>, String> {
        let question = SecretRequest { id: id.to_owned() };
        let method = "/moby.buildkit.secrets.v1.Secrets/GetSecret";
        let answer = Call::ask::<SecretResponse>(self.connection.clone(), method, &question);
        match answer.await {
            Ok(secret) => Ok(Some(secret.data)),
            Err(status) if matches!(status.code, Status::NOT_FOUND | Status::UNIMPLEMENTED) => {
                Ok(None)
            }
            Err(status) => Err(format!("secret {id}: {}", status.message)),
        }
    }

    pub(super) async fn login(&self, host: &str) -> Option<RegistryAuth> {
        let host = if host == "docker.io" { HUB } else { host };
        let question = CredentialsRequest {
            host: host.to_owned(),
        };
        let method = "/moby.filesync.v1.Auth/Credentials";
        let answer = Call::ask::<CredentialsResponse>(self.connection.clone(), method, &question);
        // A client without logins says so by an error.
        let CredentialsResponse {
            username,
            secret,
            registry_token,
        } = answer.await.ok()?;
        if !registry_token.is_empty() {
            let mut auth = RegistryAuth::basic(username, secret);
            auth.registry_token = registry_token;
            return Some(auth);
        }
        if secret.is_empty() {
            return None;
        }
        if username.is_empty() || username == "<token>" {
            let mut auth = RegistryAuth::basic("", "");
            auth.identity_token = secret;
            return Some(auth);
        }
        Some(RegistryAuth::basic(username, secret))
    }

    /// Says why there is no SSH agent of this name, if there is none.
    pub(in crate::server::routes::build) async fn has_agent(&self, id: &str) -> Result<(), String> {
        let question = AgentRequest { id: id.to_owned() };
        let method = "/moby.sshforward.v1.SSH/CheckAgent";
        let answer = Call::ask::<Empty>(self.connection.clone(), method, &question).await;
        answer.map(drop).map_err(|status| match status.code {
            Status::UNIMPLEMENTED => no_agent(id),
            _ => format!("{}: {}", no_agent(id), status.message),
        })
    }

    /// Lets a program and an agent of the client talk.
    pub(in crate::server::routes::build) async fn agent(self, id: String, program: UnixStream) {
        let mut metadata = HeaderMap::new();
        put(&mut metadata, "buildkit.ssh.id", [id.as_str()]);
        let method = "/moby.sshforward.v1.SSH/ForwardAgent";
        let Ok(call) = Call::begin(self.connection, method, metadata, None).await else {
            // The program sees its connection end.
            return;
        };
        let Call {
            sender,
            mut messages,
        } = call;
        let (mut reader, mut writer) = program.into_split();
        let questions = async move {
            let mut buffer = vec![0; PIECE];
            while let Ok(count @ 1..) = reader.read(&mut buffer).await {
                let data = bytes::Bytes::copy_from_slice(&buffer[..count]);
                if sender.send(encode(&BytesMessage { data })).await.is_err() {
                    return;
                }
            }
        };
        let answers = async move {
            while let Ok(Some(BytesMessage { data })) = messages.next().await {
                if writer.write_all(&data).await.is_err() {
                    return;
                }
            }
        };
        tokio::join!(questions, answers);
    }

    /// An archive that the client has under this name.
    async fn archive(&self, name: &str) -> Result<DuplexStream, String> {
        let mut metadata = HeaderMap::new();
        put(&mut metadata, "urlpath", [format!("/{name}").as_str()]);
        put(&mut metadata, "urlhost", [UPLOADS]);
        let method = "/moby.upload.v1.Upload/Pull";
        let call = Call::begin(self.connection.clone(), method, metadata, None).await;
        let Call {
            sender,
            mut messages,
        } = call.map_err(|status| status.message)?;
        let first = messages.next::<BytesMessage>().await;
        let mut next = first.map_err(|status| status.message)?;
        let (ours, mut theirs) = tokio::io::duplex(TUNNEL);
        tokio::spawn(async move {
            while let Some(BytesMessage { data }) = next {
                if theirs.write_all(&data).await.is_err() {
                    return;
                }
                // An archive that is cut off has no end, which its reader sees.
                next = messages.next().await.unwrap_or_default();
            }
            drop(sender);
        });
        Ok(ours)
    }

    /// The files of such an archive.
    pub(in crate::server::routes::build) async fn files(
        &self,
        name: &str,
        images: &ImageStore,
    ) -> Result<Tree, String> {
        let archive = self.archive(name).await?;
        let spool = images.spool().map_err(|error| error.to_string())?;
        let bundle = Bundle::receive(spool, archive).await;
        let bundle = bundle.map_err(|error| format!("Error processing tar file: {error}"))?;
        Ok(Tree::bundle(bundle))
    }

    /// Begins to give the client what it has asked for by its `number`th output.
    pub(in crate::server::routes::build) async fn output(
        &self,
        number: usize,
    ) -> Result<Call, Status> {
        let mut metadata = HeaderMap::new();
        let number = number.to_string();
        put(
            &mut metadata,
            "buildkit-attachable-exporter-id",
            [number.as_str()],
        );
        let method = "/moby.filesync.v1.FileSend/DiffCopy";
        Call::begin(self.connection.clone(), method, metadata, None).await
    }
}

/// How the repository of a build's context is fetched.
pub(in crate::server::routes::build) async fn git_access(
    lent: Option<&Lent>,
    url: &str,
    args: &BTreeMap<String, String>,
) -> GitAccess {
    let secret = |id: String| async move { lent?.secret(&id).await.ok().flatten() }.boxed();
    let access = GitAccess::of(url, GitAccess::is_history_asked(args), &secret).await;
    match lent.cloned() {
        Some(lent) if lent.has_agent("default").await.is_ok() => {
            let agent = move |program| lent.clone().agent("default".to_owned(), program).boxed();
            access.with_agent(Arc::new(agent))
        }
        _ => access,
    }
}

pub(in crate::server::routes::build) fn no_agent(id: &str) -> String {
    format!("no SSH key {id:?} forwarded from the client: build with --ssh {id}")
}

/// The host in URLs of archives that a session has.
pub(super) const UPLOADS: &str = "buildkit-session";

/// Adds values of which one may not be plain text.
pub(super) fn put<'a>(
    metadata: &mut HeaderMap,
    key: &'static str,
    values: impl IntoIterator<Item = &'a str>,
) {
    let values: Vec<&str> = values.into_iter().collect();
    let name = HeaderName::from_static(key);
    let is_plain = |text: &&str| text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    if values.iter().all(is_plain) {
        for value in values {
            if let Ok(value) = HeaderValue::from_str(value) {
                metadata.append(&name, value);
            }
        }
        return;
    }
    for value in values {
        let mut escaped = String::with_capacity(3 * value.len());
        for byte in value.bytes() {
            let _ = write!(escaped, "%{byte:02X}");
        }
        if let Ok(value) = HeaderValue::from_str(&escaped) {
            metadata.append(&name, value);
        }
    }
    if let Ok(name) = HeaderName::try_from(format!("{key}-encoded")) {
        metadata.insert(name, HeaderValue::from_static("1"));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use hyper_util::rt::TokioIo;
    use tokio::net::UnixListener;

    use super::{super::Sessions, *};
    use shoal_api_types::client;

    #[tokio::test]
    async fn builds_may_ask_an_agent_and_not_change_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent");
        let listener = UnixListener::bind(&path).unwrap();
        // Answers with what it was asked.
        tokio::spawn(async move {
            loop {
                let (mut program, _) = listener.accept().await.unwrap();
                tokio::spawn(async move {
                    let (mut reader, mut writer) = program.split();
                    tokio::io::copy(&mut reader, &mut writer).await.unwrap();
                });
            }
        });
        let lent = client::Lent {
            agents: HashMap::from([("default".to_owned(), path)]),
            secrets: HashMap::from([("a".to_owned(), b"b".to_vec())]),
            ..client::Lent::default()
        };
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        tokio::spawn(lent.serve_on(TokioIo::new(theirs)));
        let sessions = Sessions::default();
        let held = sessions.clone();
        tokio::spawn(async move { held.hold("x".to_owned(), String::new(), ours).await });
        let session = sessions.get("x").await.unwrap();
        assert_eq!(session.secret("a").await.unwrap().unwrap(), b"b");
        assert_eq!(session.secret("c").await.unwrap(), None);
        session.has_agent("default").await.unwrap();
        let missing = session.has_agent("other").await.unwrap_err();
        assert!(missing.contains("unset ssh forward key other"), "{missing}");
        let (mut program, theirs) = UnixStream::pair().unwrap();
        let talk = tokio::spawn(session.agent("default".to_owned(), theirs));
        for (question, expected) in [
            (&[0, 0, 0, 2, 11, 7][..], &[0, 0, 0, 2, 11, 7][..]),
            // Removes all keys.
            (&[0, 0, 0, 1, 19][..], &[0, 0, 0, 1, 5][..]),
            (&[0, 0, 0, 1, 13][..], &[0, 0, 0, 1, 13][..]),
        ] {
            program.write_all(question).await.unwrap();
            let mut answer = vec![0; expected.len()];
            program.read_exact(&mut answer).await.unwrap();
            assert_eq!(answer, expected);
        }
        drop(program);
        talk.await.unwrap();
    }
}
