//! Reaches a daemon through `shoal system dial-stdio` on its server.

use std::{
    fmt, io,
    pin::Pin,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use shoal_api_types::client::{Connection, Dialer, Endpoint};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    process::{Child, ChildStdin},
    sync::Mutex,
};

use super::ssh::{Ssh, quote};
use crate::{
    error::{CliError, Result},
    output,
};

/// The exit status of a shell that did not find the command.
const NOT_FOUND: i32 = 127;

static USES_FALLBACK: AtomicBool = AtomicBool::new(false);

/// Returns whether this command has connected to a fallback instead of its context's host.
pub(crate) fn uses_fallback() -> bool {
    USES_FALLBACK.load(Ordering::Relaxed)
}

/// Returns an endpoint for the first of `hosts` whose daemon is reachable. `program` is the shell command for `shoal` there.
pub(crate) fn endpoint(hosts: Vec<Arc<Ssh>>, program: &str) -> Endpoint {
    endpoint_with_hint(hosts, program, None)
}

/// Like [`endpoint`]. If no host is reachable, the error suggests `unused_fallback`.
pub(super) fn endpoint_with_hint(
    hosts: Vec<Arc<Ssh>>,
    program: &str,
    unused_fallback: Option<String>,
) -> Endpoint {
    Endpoint::Custom(Arc::new(SshDialer {
        unused_fallback,
        hosts,
        program: program.to_owned(),
        selected: Mutex::new(None),
    }))
}

#[derive(Debug)]
struct SshDialer {
    unused_fallback: Option<String>,
    hosts: Vec<Arc<Ssh>>,
    program: String,
    /// A command stays with one host, because later requests depend on that node's images, builds and exec sessions.
    selected: Mutex<Option<Arc<Ssh>>>,
}

impl SshDialer {
    fn relay_command(&self, ssh: &Ssh) -> String {
        let socket = ssh.address().socket.as_ref();
        let host = socket.map(|path| format!(" --host {}", quote(&format!("unix://{path}"))));
        let host = host.unwrap_or_default();
        format!("{}{host} system dial-stdio", self.program)
    }

    /// Opens the shared connection, and checks that the relay reaches the daemon. It sends no request.
    async fn probe(&self, ssh: &Ssh) -> Result {
        let output = ssh.run(&self.relay_command(ssh), b"").await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        match output.status.code() {
            Some(0) if output.stdout.is_empty() => Ok(()),
            Some(0) => Err(ssh.failure(
                "the login shell prints text. Make its startup files silent for non-interactive sessions",
            )),
            Some(NOT_FOUND) => Err(ssh.failure(
                "shoal is not installed there, or is not in the PATH. Install it with: shoal node add USER@HOST",
            )),
            _ => {
                // 0.2.0 reports an unknown command with the same status as an unreachable daemon.
                let help = format!("{} --help", self.relay_command(ssh));
                let has_relay = ssh.run(&help, b"").await?.status.success();
                let hint = if has_relay { "" } else { "\nIf the server has Shoal 0.2.0 or older, upgrade it with: shoal node add USER@HOST" };
                Err(ssh.failure(&format!("{}{hint}", stderr.trim())))
            }
        }
    }

    async fn select(&self) -> Result<Arc<Ssh>> {
        let mut selected = self.selected.lock().await;
        if let Some(ssh) = &*selected {
            if ssh.is_closed() {
                self.probe(ssh).await?;
            }
            return Ok(ssh.clone());
        }
        let mut errors = Vec::new();
        for ssh in &self.hosts {
            if let Err(error) = self.probe(ssh).await {
                errors.push(error);
                continue;
            }
            if !errors.is_empty() {
                USES_FALLBACK.store(true, Ordering::Relaxed);
                let (errors, address) = (CliError::Several(errors), ssh.address());
                output::note(format!("WARNING: {errors}\nUsing {address} instead"));
            }
            *selected = Some(ssh.clone());
            return Ok(ssh.clone());
        }

        errors.extend(self.unused_fallback.iter().map(|fallback| CliError::message(format!("This command acts on one node, so it uses no fallback. To run it on another manager: shoal --host {fallback} ..."))));
        Err(CliError::Several(errors))
    }
}

impl Dialer for SshDialer {
    fn dial(&self) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async {
            let selected = self.select().await;
            let ssh = selected.map_err(|error| io::Error::other(error.to_string()))?;
            let mut command = ssh.background_command(&self.relay_command(&ssh));
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::null());
            let child = command.spawn()?;
            #[cfg(target_os = "linux")]
            if let (Some(input), Some(output)) = (&child.stdin, &child.stdout) {
                crate::platform::enlarge_pipe(input);
                crate::platform::enlarge_pipe(output);
            }
            Ok(Connection::new(Relay { child, _ssh: ssh }))
        })
    }

    fn is_remote(&self) -> bool {
        true
    }
}

impl fmt::Display for SshDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.hosts.first();
        first.map_or(Ok(()), |ssh| write!(f, "{}", ssh.address()))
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
