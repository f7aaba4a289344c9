//! The holder: keeps the listening sockets and the last table, and restarts the worker.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sched::{CloneFlags, setns};
use shoal_process::{Hooks, SocketWatch, unexpected};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::time::{self, Instant};

use super::log;
use super::protocol::{Channel, Frame, Message, Sockets};
use super::spawn::{self, Role};

/// The shortest time between two starts of a worker.
const RESTART_INTERVAL: Duration = Duration::from_millis(250);
/// How long a worker may take to load its first table.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs a holder until it is killed or loses its control socket. `directory` holds the control sockets, and `log` is the router's log file.
pub fn holder_main(directory: &Path, log: &Path, hooks: Hooks) -> ExitCode {
    let result = spawn::detach().and_then(|runtime| runtime.block_on(run(directory, log, hooks)));
    if let Err(error) = result {
        log::note(log, &format!("the holder failed: {error}"));
    }
    ExitCode::FAILURE
}

struct Holder {
    directory: PathBuf,
    log: PathBuf,
    sockets: Sockets,
    /// The last table. It is empty until the daemon sends one.
    table: Vec<u8>,
    worker: Option<(Child, i32)>,
    /// Why there is no worker.
    error: String,
    next_start: Instant,
}

async fn run(directory: &Path, log: &Path, hooks: Hooks) -> io::Result<()> {
    let inherited = spawn::inherit().await?;
    setns(&inherited.sockets.namespace, CloneFlags::CLONE_NEWNET)?;
    let fifo = pipe::Receiver::from_file(log::open_fifo(directory)?)?;
    tokio::spawn(log::copy(fifo, log.to_owned()));
    let mut holder = Holder {
        directory: directory.to_owned(),
        log: log.to_owned(),
        sockets: inherited.sockets,
        table: Vec::new(),
        worker: None,
        error: String::new(),
        next_start: Instant::now(),
    };
    tokio::spawn((hooks.release_idle_memory)());
    let socket = SocketWatch::new(directory, Role::Holder.name());
    let mut removed = std::pin::pin!(socket.removed());
    let mut daemon = None;
    loop {
        let needs_worker = holder.worker.is_none() && !holder.table.is_empty();
        // Every branch is cancel-safe.
        let served = tokio::select! {
            accepted = inherited.control.accept() => {
                let channel = daemon.insert(Channel::to_parent(accepted?.0));
                channel.send(&Message::Hello, &[], &holder.sockets.fds()).await
            }
            frame = Channel::receive_from(daemon.as_mut()) => match (frame, &mut daemon) {
                (Ok(frame), Some(channel)) => holder.reply(frame, channel).await,
                _ => Err(unexpected()),
            },
            status = exit_of(&mut holder.worker) => {
                holder.worker = None;
                holder.fail(format!("the worker exited with {}", status?));
                Ok(())
            }
            // No daemon can find this router any more, so it must free its ports for the next one.
            // Dropping the holder kills the worker.
            () = &mut removed => return Err(io::Error::other("its control socket was removed")),
            () = time::sleep_until(holder.next_start), if needs_worker => {
                holder.start_worker().await;
                Ok(())
            }
        };
        if served.is_err() {
            daemon = None;
        }
    }
}

async fn exit_of(worker: &mut Option<(Child, i32)>) -> io::Result<ExitStatus> {
    match worker {
        Some((child, _)) => child.wait().await,
        None => std::future::pending().await,
    }
}

impl Holder {
    async fn reply(&mut self, frame: Frame, daemon: &mut Channel) -> io::Result<()> {
        if frame.message != Message::Table {
            return Err(unexpected());
        }
        self.table = frame.body;
        if self.worker.is_none() {
            self.start_worker().await;
        }
        let reply = Message::Worker {
            pid: self.worker.as_ref().map(|(_, pid)| *pid),
            error: self.error.clone(),
        };
        daemon.send(&reply, &[], &[]).await
    }

    async fn start_worker(&mut self) {
        self.next_start = Instant::now() + RESTART_INTERVAL;
        match self.spawn_worker().await {
            Ok(worker) => {
                self.worker = Some(worker);
                self.error.clear();
            }
            Err(error) => self.fail(format!("failed to start the worker: {error}")),
        }
    }

    async fn spawn_worker(&self) -> io::Result<(Child, i32)> {
        let output = log::open_fifo(&self.directory)?;
        // Warnings come from the threads that serve clients, so they are dropped while the FIFO is full.
        let errors = log::open_fifo(&self.directory)?;
        fcntl(&errors, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        // A worker that does not start is killed when its handle is dropped.
        let configure = |command: &mut Command| {
            command.stdout(output).stderr(errors).kill_on_drop(true);
        };
        let start = async {
            let (directory, sockets) = (&self.directory, &self.sockets);
            let mut worker =
                spawn::spawn(Role::Worker, directory, configure, sockets, &self.table).await?;
            match worker.channel.receive().await?.message {
                Message::Started { error: None } => Ok((worker.child, worker.pid)),
                Message::Started { error: Some(error) } => Err(io::Error::other(error)),
                _ => Err(unexpected()),
            }
        };
        time::timeout(START_TIMEOUT, start).await?
    }

    fn fail(&mut self, error: String) {
        if error != self.error {
            // A stalled disk must not delay the next worker.
            let (path, error) = (self.log.clone(), error.clone());
            tokio::task::spawn_blocking(move || log::note(&path, &error));
        }
        self.error = error;
    }
}
