//! Processes started in containers by users, with streams of their own.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::unix::pipe;

use super::error::{ExecError, OperationError};
use super::exec::{ExecSpec, plan};
use super::executor::watched;
use super::runtime::{Runtime, unexpected};
use crate::plan::SessionPlan;
use crate::protocol::{Reply, Request, SessionId};
use crate::sys::terminal::{self, TerminalSize};

/// A process to be started in a running container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecStart {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// `NAME=value` entries that override the container's environment.
    pub env: Vec<String>,
    /// The user, in Docker's syntax; `None` for the container's user.
    pub user: Option<String>,
    /// An absolute path in the container; `None`: the container's working directory.
    pub cwd: Option<String>,
    /// Grant all capabilities. The container's seccomp filter still applies.
    pub privileged: bool,
    /// Allocate a terminal. `stdin`, `stdout` and `stderr` are then ignored.
    pub terminal: bool,
    /// The terminal's initial size.
    pub size: Option<TerminalSize>,
    /// Connect standard input; otherwise there is nothing to read.
    pub stdin: bool,
    /// Connect standard output; otherwise it is discarded.
    pub stdout: bool,
    /// Connect standard error; otherwise it is discarded.
    pub stderr: bool,
}

/// A process that was started. Dropping this does not end it.
#[derive(derive_more::Debug)]
#[debug("RunningExec({pid:?} in {container:?})")]
pub struct RunningExec {
    /// Its pid on the host.
    pub pid: u32,
    /// Its streams, to be moved out with `std::mem::take`. Dropping them hangs up the terminal or breaks the pipes.
    pub streams: ExecStreams,
    runtime: Runtime,
    container: String,
    session: SessionId,
    terminal: Weak<AsyncFd<OwnedFd>>,
}

/// The streams of a process.
#[derive(Debug)]
pub enum ExecStreams {
    /// Its terminal.
    Terminal(ExecTerminal),
    /// Its connected standard streams.
    Pipes {
        /// Standard input.
        stdin: Option<pipe::Sender>,
        /// Standard output. Ends when the process and its background processes have closed it.
        stdout: Option<pipe::Receiver>,
        /// Standard error. Ends like standard output.
        stderr: Option<pipe::Receiver>,
    },
}

/// No streams.
impl Default for ExecStreams {
    fn default() -> Self {
        Self::Pipes {
            stdin: None,
            stdout: None,
            stderr: None,
        }
    }
}

/// The master side of a process's terminal.
#[derive(Debug)]
pub struct ExecTerminal(Arc<AsyncFd<OwnedFd>>);

impl Runtime {
    /// Starts an additional process in a running container, with the first process's namespaces, cgroups, root,
    /// environment, capabilities, seccomp filter and limits. Returns when its program runs.
    ///
    /// It outlives this runtime's process, unless the closing of its pipes or terminal makes it exit.
    pub fn start_exec<'a>(
        &'a self,
        container: &'a str,
        spec: ExecStart,
    ) -> BoxFuture<'a, Result<RunningExec, ExecError>> {
        Box::pin(async move {
            let wanted = [spec.stdin, spec.stdout, spec.stderr];
            let terminal = spec.terminal;
            let request = Request::StartSession {
                id: container.to_owned(),
                plan: Box::new(session_plan(spec)?),
            };
            let (session, fds) = match self.ask_to_exec(&request).await? {
                (Reply::Running(session), fds) => (session, fds),
                (other, _) => return Err(unexpected(container, other).into()),
            };
            let streams = if terminal {
                terminal_of(fds)
            } else {
                pipes_of(fds, wanted)
            };
            let streams = streams.map_err(|error| {
                OperationError::Step(format!("failed to connect the process's streams: {error}"))
            })?;
            let terminal = match &streams {
                ExecStreams::Terminal(terminal) => Arc::downgrade(&terminal.0),
                ExecStreams::Pipes { .. } => Weak::new(),
            };
            Ok(RunningExec {
                pid: session.pid,
                streams,
                runtime: self.clone(),
                container: container.to_owned(),
                session,
                terminal,
            })
        })
    }
}

impl RunningExec {
    /// Waits for the process to exit. Returns its exit code, 128 plus the number of the signal that killed it, or 255 if no
    /// supervisor saw the exit. Its background processes live until the container exits. The code is kept for a minute.
    pub fn wait(&self) -> BoxFuture<'static, Result<i32, ExecError>> {
        let (runtime, session) = (self.runtime.clone(), self.session);
        let container = self.container.clone();
        Box::pin(async move {
            match runtime.ask(Request::WaitForSession(session)).await? {
                Reply::Ended(code) => Ok(code),
                other => Err(unexpected(&container, other).into()),
            }
        })
    }

    /// Resizes the process's terminal.
    pub fn resize(&self, size: TerminalSize) -> io::Result<()> {
        let Some(open) = self.terminal.upgrade() else {
            let text = "the process has no terminal, or it was closed";
            return Err(io::Error::new(io::ErrorKind::NotConnected, text));
        };
        terminal::set_size(open.get_ref().as_fd(), size)
    }
}

fn session_plan(spec: ExecStart) -> Result<SessionPlan, ExecError> {
    let exec = plan(ExecSpec {
        args: spec.args,
        env: spec.env,
        user: spec.user,
        cwd: spec.cwd,
        ..ExecSpec::default()
    })?;
    Ok(SessionPlan {
        exec,
        privileged: spec.privileged,
        terminal: spec.terminal,
        size: spec.size,
        streams: [spec.stdin, spec.stdout, spec.stderr],
    })
}

fn terminal_of(fds: Vec<OwnedFd>) -> io::Result<ExecStreams> {
    let master = fds.into_iter().next().ok_or_else(missing)?;
    rustix::io::ioctl_fionbio(&master, true)?;
    let master = watched(master, Interest::READABLE | Interest::WRITABLE)?;
    Ok(ExecStreams::Terminal(ExecTerminal(Arc::new(master))))
}

fn pipes_of(fds: Vec<OwnedFd>, wanted: [bool; 3]) -> io::Result<ExecStreams> {
    let mut fds = fds.into_iter();
    let mut next = |wanted: bool| {
        if wanted {
            fds.next().map(Some).ok_or_else(missing)
        } else {
            Ok(None)
        }
    };
    let [stdin, stdout, stderr] = [next(wanted[0])?, next(wanted[1])?, next(wanted[2])?];
    let reader = |fd: Option<OwnedFd>| fd.map(pipe::Receiver::from_owned_fd).transpose();
    Ok(ExecStreams::Pipes {
        stdin: stdin.map(pipe::Sender::from_owned_fd).transpose()?,
        stdout: reader(stdout)?,
        stderr: reader(stderr)?,
    })
}

fn missing() -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        "the supervisor sent too few descriptors",
    )
}

impl AsyncRead for ExecTerminal {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.0.poll_read_ready(context))?;
            let read = ready.try_io(|terminal| {
                let count = rustix::io::read(terminal.get_ref(), buffer.initialize_unfilled());
                Ok(count?)
            });
            return Poll::Ready(match read {
                Err(_would_block) => continue,
                Ok(Ok(count)) => {
                    buffer.advance(count);
                    Ok(())
                }
                // No process has the terminal open any more.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::EIO) => Ok(()),
                Ok(Err(error)) => Err(error),
            });
        }
    }
}

impl AsyncWrite for ExecTerminal {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.0.poll_write_ready(context))?;
            match ready.try_io(|terminal| Ok(rustix::io::write(terminal.get_ref(), bytes)?)) {
                Err(_would_block) => {}
                Ok(result) => return Poll::Ready(result),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
