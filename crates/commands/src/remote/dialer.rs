//! Reaches a daemon through `shoal system dial-stdio` on its server.

use std::{
    io,
    pin::Pin,
    process::Stdio,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use shoal_api_types::{
    client::{Connection, Dialer, Endpoint},
    wire::{Info, SwarmInfo, json},
};
use shoal_project::text::{printable::one_line, shell::quote};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    process::{Child, ChildStdin},
    sync::Mutex,
};

use super::{search::Search, ssh::Ssh};
use crate::error::Result;

/// The exit status of a shell that did not find the command.
const NOT_FOUND: i32 = 127;

/// The daemon closes the connection after this request, which ends the relay.
const INFO_REQUEST: &[u8] = b"GET /info HTTP/1.0\r\nHost: api.shoal.localhost\r\n\r\n";
pub(super) const PROGRAM: &str = "shoal";

/// What to do about the other managers of the host's cluster.
#[derive(Debug)]
pub(super) enum Fallbacks {
    None,
    /// If the host is unreachable, the error suggests this one.
    Suggest(String),
    Use(Search),
}

/// Returns an endpoint for the daemon of `host`. `program` is the shell command for `shoal` there.
pub(crate) fn endpoint(host: Arc<Ssh>, program: &str) -> Endpoint {
    endpoint_with(host, program, Fallbacks::None)
}

pub(super) fn endpoint_with(host: Arc<Ssh>, program: &str, fallbacks: Fallbacks) -> Endpoint {
    Endpoint::Custom(Arc::new(SshDialer {
        host,
        fallbacks,
        program: program.to_owned(),
        selected: Mutex::new(None),
    }))
}

#[derive(Debug, derive_more::Display)]
#[display("{}", host.address())]
struct SshDialer {
    host: Arc<Ssh>,
    fallbacks: Fallbacks,
    program: String,
    /// A command stays with one host, because later requests depend on that node's images, builds and exec sessions.
    selected: Mutex<Option<Arc<Ssh>>>,
}

/// A server whose daemon has answered.
pub(super) struct Selected {
    pub(super) ssh: Arc<Ssh>,
    /// A relay that has started during the probe, on a connection that was already open.
    spare: Option<Relay>,
}

fn relay_command(ssh: &Ssh, program: &str) -> String {
    let socket = ssh.address().socket.as_ref();
    let host = socket.map(|path| format!(" --host {}", quote(&format!("unix://{path}"))));
    format!("{program}{} system dial-stdio", host.unwrap_or_default())
}

/// Opens the shared connection, and checks that the relay reaches the daemon. Returns the response
/// to `request`, which may be empty.
async fn probe(ssh: Arc<Ssh>, program: &str, request: &[u8]) -> Result<(Selected, Vec<u8>)> {
    let (line, opened_at) = (relay_command(&ssh, program), ssh.opened_at());
    let spare = opened_at.and_then(|_| Relay::start(ssh.clone(), program).ok());
    let output = ssh.exchange(&line, request, !request.is_empty()).await?;

    match output.status.code() {
        Some(0) if output.stdout.is_empty() || output.stdout.starts_with(b"HTTP/") => {
            // The probe replaces a connection that has died.
            let spare = spare.filter(|_| ssh.opened_at() == opened_at);
            Ok((Selected { ssh, spare }, output.stdout))
        }
        Some(0) => Err(ssh.failure(
            "the login shell prints text. Make its startup files silent for non-interactive sessions",
        )),
        Some(NOT_FOUND) => Err(ssh.failure(
            "shoal is not installed there, or is not in the PATH. Install it with: shoal node add USER@HOST",
        )),
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            Err(ssh.failure(stderr.trim()))
        }
    }
}

/// Asks for the daemon's place in its swarm within the probe, which saves a round trip.
pub(super) async fn identify(ssh: Arc<Ssh>) -> Result<(Selected, SwarmInfo)> {
    let (selected, response) = probe(ssh, PROGRAM, INFO_REQUEST).await?;
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();

    match json::from_slice::<Info>(body.as_bytes()) {
        Ok(info) if head.split(' ').nth(1) == Some("200") => Ok((selected, info.swarm)),
        _ => {
            let reason = format!(
                "its daemon failed to describe itself. {:.200}",
                one_line(body.trim())
            );
            Err(selected.ssh.failure(reason.trim_end()))
        }
    }
}

impl SshDialer {
    async fn select(&self) -> Result<Selected> {
        let mut selected = self.selected.lock().await;
        let open = |ssh: &Arc<Ssh>| probe(ssh.clone(), &self.program, b"");
        let found = match (&*selected, &self.fallbacks) {
            (Some(ssh), _) if ssh.is_closed() => open(ssh).await?.0,
            (Some(ssh), _) => Selected {
                ssh: ssh.clone(),
                spare: None,
            },
            (None, Fallbacks::Use(search)) => search.run(&self.host).await?,
            (None, Fallbacks::None) => open(&self.host).await?.0,
            (None, Fallbacks::Suggest(other)) => {
                let hint = format!(
                    "\nThis command acts on one node, so it uses no fallback. To run it on another manager: shoal --host {other} ..."
                );
                open(&self.host)
                    .await
                    .map_err(|error| error.wrap("", hint))?
                    .0
            }
        };

        *selected = Some(found.ssh.clone());
        Ok(found)
    }
}

impl Dialer for SshDialer {
    fn dial(&self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async {
            let selected = self.select().await;
            let Selected { ssh, spare } =
                selected.map_err(|error| io::Error::other(error.to_string()))?;
            spare
                .map_or_else(|| Relay::start(ssh, &self.program), Ok)
                .map(Connection::new)
        })
    }

    fn is_remote(&self) -> bool {
        true
    }
}

/// The standard input and output of `ssh`, as one stream.
#[derive(Debug)]
struct Relay {
    child: Child,
    /// Keeps the shared connection open.
    _ssh: Arc<Ssh>,
}

impl Relay {
    fn start(ssh: Arc<Ssh>, program: &str) -> io::Result<Self> {
        let mut command = ssh.background_command(&relay_command(&ssh, program));
        let child = command.stderr(Stdio::null()).spawn()?;

        #[cfg(target_os = "linux")]
        if let (Some(input), Some(output)) = (&child.stdin, &child.stdout) {
            crate::platform::enlarge_pipe(input);
            crate::platform::enlarge_pipe(output);
        }
        Ok(Self { child, _ssh: ssh })
    }

    fn stdin(self: Pin<&mut Self>) -> Option<Pin<&mut ChildStdin>> {
        self.get_mut().child.stdin.as_mut().map(Pin::new)
    }
}

impl AsyncRead for Relay {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().child.stdout {
            Some(stdout) => Pin::new(stdout).poll_read(cx, buf),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for Relay {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.stdin() {
            Some(stdin) => stdin.poll_write(cx, buf),
            None => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.stdin() {
            Some(stdin) => stdin.poll_flush(cx),
            None => Poll::Ready(Ok(())),
        }
    }

    /// Closes the pipe, so that the daemon sees the end of the input. The output stays open.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(self.as_mut().poll_flush(cx))?;
        self.child.stdin = None;
        Poll::Ready(Ok(()))
    }
}
