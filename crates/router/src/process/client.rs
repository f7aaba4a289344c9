//! The daemon's side: finds, starts, updates and stops the router's processes.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures_util::future::select_all;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{Backlog, listen, setsockopt, sockopt};
use nix::unistd::Pid;
use shoal_measure::Sum as _;
use shoal_measure::requests::Services;
use shoal_process::{Directory, runs_this_build, unexpected};
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::protocol::{Channel, Frame, Message, Sockets};
use super::spawn::{Role, spawn};
use crate::table::{Status, Table};
use crate::traffic::{Counts, RouteKey};

/// A process that does not reply within this time is killed and replaced. The holder may need ten seconds to start a worker.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error("failed to {0}")]
    Io(&'static str, #[source] io::Error),
    /// The holder's explanation of why it has no worker.
    #[error("{0}")]
    Worker(String),
}

fn failed(action: &'static str) -> impl Fn(io::Error) -> ProcessError {
    move |source| ProcessError::Io(action, source)
}

/// The router's processes on this node. They keep running when this value is dropped.
#[derive(Debug)]
pub struct Processes {
    directory: PathBuf,
    log: PathBuf,
    sockets: Option<Sockets>,
    peers: Vec<Peer>,
    /// A worker was discarded, and [`Self::changed`] has not reported that yet.
    has_lost_worker: bool,
}

#[derive(Debug)]
struct Peer {
    role: Role,
    pid: i32,
    channel: Channel,
    is_retired: bool,
    status: Status,
}

impl Processes {
    /// `directory` is for the control sockets and is removed by [`Self::stop`]. `log` is the router's log file.
    pub fn new(directory: PathBuf, log: PathBuf) -> Self {
        Self {
            directory,
            log,
            sockets: None,
            peers: Vec::new(),
            has_lost_worker: false,
        }
    }

    /// Connects to the running processes that are not known yet, and takes over their sockets.
    pub async fn adopt(&mut self) -> Result<(), ProcessError> {
        let directory = match Directory::open(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            opened => opened.map_err(failed("open the router's directory"))?,
        };
        let mut listed = Vec::new();
        for role in [Role::Holder, Role::Worker] {
            let pids = directory.list(role.name());
            let pids = pids.map_err(failed("list the router's processes"))?;
            listed.extend(pids.into_iter().map(|pid| (role, pid)));
        }
        for (role, pid) in listed {
            if self.position(role, pid).is_some() {
                continue;
            }
            let path = directory.socket(role.name(), pid);
            match UnixStream::connect(&path).await {
                Ok(stream) => self.greet(role, pid, Channel::to_child(stream)).await,
                // A running process may be about to listen, so only the socket of a dead one is removed.
                Err(_) if kill(Pid::from_raw(pid), None).is_err() => drop(fs::remove_file(path)),
                Err(_) => {}
            }
        }
        Ok(())
    }

    async fn greet(&mut self, role: Role, pid: i32, channel: Channel) {
        let mut peer = Peer {
            role,
            pid,
            channel,
            is_retired: false,
            status: Status::default(),
        };
        match peer.request(None, &[]).await {
            Ok(frame) => {
                let sockets = Sockets::take(&mut frame.fds.into_iter());
                peer.is_retired = sockets.is_none();
                self.sockets = self.sockets.take().or(sockets);
                self.peers.push(peer);
            }
            Err(error) => peer.discard(&error).await,
        }
    }

    /// Returns the network namespace from which the router reaches backends, or `None` before [`Self::listen`].
    pub fn namespace(&self) -> Option<BorrowedFd<'_>> {
        Some(self.sockets.as_ref()?.namespace.as_fd())
    }

    /// Returns whether a holder or a worker has the listening sockets.
    pub fn is_running(&self) -> bool {
        self.peers.iter().any(|peer| !peer.is_retired)
    }

    /// Listens on two bound sockets, and creates the router's network namespace.
    pub fn listen(&mut self, http: OwnedFd, https: OwnedFd) -> Result<(), ProcessError> {
        let namespace = create_namespace().map_err(failed("create a network namespace"))?;
        for socket in [&http, &https] {
            // Connections inherit the option. Without it, those in TIME-WAIT would block the port after the router stops.
            setsockopt(socket, sockopt::ReuseAddr, &true)
                .and_then(|()| listen(socket, Backlog::MAXALLOWABLE))
                .map_err(|errno| failed("listen on ports 80 and 443")(errno.into()))?;
        }
        Directory::create(&self.directory).map_err(failed("create the router's directory"))?;
        self.sockets = Some(Sockets {
            http,
            https,
            namespace,
        });
        Ok(())
    }

    /// Starts or upgrades the processes as needed. When this succeeds, every worker uses `table`.
    pub async fn apply(&mut self, table: &Table) -> Result<(), ProcessError> {
        let table = serde_json::to_vec(table);
        let table = table.map_err(|error| failed("encode the table")(error.into()))?;
        // The holder gets the table first, so any worker that is missed below starts with this table.
        let current = self.update_holder(&table).await;
        self.adopt().await?;
        self.ask_workers(&Message::Table, &table).await;
        // Without a new worker, the previous one keeps serving.
        let current = current?;
        if self.position(Role::Worker, current).is_none() {
            return Err(ProcessError::Worker("the worker exited".to_owned()));
        }
        for peer in &mut self.peers {
            if peer.role == Role::Worker && peer.pid != current && !peer.is_retired {
                info!(pid = peer.pid, "retiring the router's previous worker");
                let sent = peer.channel.send(&Message::Retire, &[], &[]).await;
                peer.is_retired = sent.is_ok();
            }
        }
        Ok(())
    }

    /// Returns the IDs of the routes that had requests since the last call. An ID may be repeated.
    pub async fn take_active(&mut self) -> Vec<String> {
        let mut active = Vec::new();
        for reply in self.ask_workers(&Message::TakeActive, &[]).await {
            if let Message::Active(ids) = reply {
                active.extend(ids);
            }
        }
        active
    }

    /// Returns the request counters of the worker that accepts connections. They restart at zero with each new worker.
    /// Returns `None` while there is no such worker, or while it runs an older build.
    pub async fn traffic(&mut self) -> Option<Vec<(RouteKey, Counts)>> {
        let at = self.peers.iter().position(|peer| {
            peer.role == Role::Worker && !peer.is_retired && runs_this_build(peer.pid)
        })?;
        let reply = self.peers[at]
            .request(Some(&Message::ReadTraffic), &[])
            .await;
        let error = match reply.map(|frame| frame.message) {
            Ok(Message::Traffic(routes)) => return Some(routes),
            Ok(_) => unexpected(),
            Err(error) => error,
        };
        self.has_lost_worker = true;
        self.peers.remove(at).discard(&error).await;
        None
    }

    /// Returns the requests since the previous call, by route ID. A worker of an older build has none.
    pub async fn take_requests(&mut self) -> Services {
        let (mut all, mut at) = (Services::new(), 0);
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while let Some(peer) = self.peers.get_mut(at)
            && Instant::now() < deadline
        {
            if peer.role != Role::Worker || !runs_this_build(peer.pid) {
                at += 1;
                continue;
            }
            let reply = peer.request(Some(&Message::TakeRequests), &[]).await;
            match reply.map(|frame| frame.message) {
                Ok(Message::Requests { taken, has_more }) => {
                    all.absorb(taken);
                    at += usize::from(!has_more);
                }
                other => {
                    self.has_lost_worker = true;
                    let error = other.err().unwrap_or_else(unexpected);
                    self.peers.remove(at).discard(&error).await;
                }
            }
        }
        all
    }

    /// Sends a request to every worker, and returns the replies. Workers that do not reply are discarded.
    async fn ask_workers(&mut self, message: &Message, body: &[u8]) -> Vec<Message> {
        let (mut replies, mut at) = (Vec::new(), 0);
        while let Some(peer) = self.peers.get_mut(at) {
            if peer.role == Role::Worker {
                match peer.request(Some(message), body).await {
                    Ok(frame) => replies.push(frame.message),
                    Err(error) => {
                        self.has_lost_worker = true;
                        self.peers.remove(at).discard(&error).await;
                        continue;
                    }
                }
            }
            at += 1;
        }
        replies
    }

    /// Sends the table to a holder of this build. Returns the PID of its worker.
    async fn update_holder(&mut self, table: &[u8]) -> Result<i32, ProcessError> {
        let is_outdated = |peer: &Peer| peer.role == Role::Holder && !runs_this_build(peer.pid);
        while let Some(at) = self.peers.iter().position(is_outdated) {
            self.peers.remove(at).kill().await;
        }
        let is_holder = |peer: &Peer| peer.role == Role::Holder;
        if !self.peers.iter().any(is_holder) {
            let started = self.start_holder().await;
            started.map_err(failed("start the router's holder"))?;
            self.adopt().await?;
        }
        let Some(at) = self.peers.iter().position(is_holder) else {
            let error = "the holder exited; see \"shoal router logs\"";
            return Err(ProcessError::Worker(error.to_owned()));
        };
        let reply = self.peers[at].request(Some(&Message::Table), table).await;
        let error = match reply.map(|frame| frame.message) {
            Ok(Message::Worker { pid, error }) => return pid.ok_or(ProcessError::Worker(error)),
            Ok(_) => unexpected(),
            Err(error) => error,
        };
        self.peers.remove(at).discard(&error).await;
        Err(failed("send the table to the router's holder")(error))
    }

    async fn start_holder(&self) -> io::Result<()> {
        let sockets = self.sockets.as_ref().ok_or(io::ErrorKind::NotConnected)?;
        let configure = |command: &mut Command| {
            command.arg(&self.log);
            command.stdout(Stdio::null()).stderr(Stdio::null());
        };
        let mut holder = spawn(Role::Holder, &self.directory, configure, sockets, &[]).await?;
        info!(pid = holder.pid, "started the router's holder");
        tokio::spawn(async move { holder.child.wait().await });
        Ok(())
    }

    /// Returns the status of each worker.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.peers.iter().map(|peer| &peer.status)
    }

    /// Waits until a status changes or a process exits. Returns whether [`Self::apply`] is needed to replace that process.
    /// This method is cancel-safe.
    pub async fn changed(&mut self) -> bool {
        if std::mem::take(&mut self.has_lost_worker) {
            return true;
        }
        if self.peers.is_empty() {
            return std::future::pending().await;
        }
        let peers = self.peers.iter_mut();
        let receiving = peers.map(|peer| Box::pin(peer.channel.receive()));
        let (frame, at, others) = select_all(receiving).await;
        drop(others);
        if let Ok(Message::Changed(status)) = frame.map(|frame| frame.message) {
            self.peers[at].status = status;
            return false;
        }
        let peer = self.peers.remove(at);
        if !peer.is_retired {
            let (process, pid) = (peer.role.name(), peer.pid);
            warn!(process, pid, "a router process exited; replacing it");
        }
        !peer.is_retired
    }

    /// Kills all processes, which closes their connections, and releases the ports.
    pub async fn stop(&mut self) -> Result<(), ProcessError> {
        // A holder may start another worker until it is killed, so the processes are listed twice.
        for _ in 0..2 {
            self.adopt().await?;
            self.peers.sort_unstable_by_key(|peer| peer.role);
            for peer in std::mem::take(&mut self.peers) {
                peer.kill().await;
            }
        }
        self.sockets = None;
        match fs::remove_dir_all(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed("remove the router's directory")),
        }
    }

    fn position(&self, role: Role, pid: i32) -> Option<usize> {
        let mut peers = self.peers.iter();
        peers.position(|peer| (peer.role, peer.pid) == (role, pid))
    }
}

impl Peer {
    /// Sends a message, if any, and returns the next frame that is not a status change.
    async fn request(&mut self, message: Option<&Message>, body: &[u8]) -> io::Result<Frame> {
        let exchange = async {
            if let Some(message) = message {
                self.channel.send(message, body, &[]).await?;
            }
            loop {
                let frame = self.channel.receive().await?;
                if let Message::Applied(status) | Message::Changed(status) = &frame.message {
                    self.status.clone_from(status);
                }
                if !matches!(frame.message, Message::Changed(_)) {
                    return io::Result::Ok(frame);
                }
            }
        };
        timeout(REPLY_TIMEOUT, exchange).await?
    }

    /// Kills the process after a failed request, unless it has exited: its PID may then belong to another process.
    async fn discard(self, error: &io::Error) {
        if let io::ErrorKind::TimedOut | io::ErrorKind::InvalidData = error.kind() {
            let (process, pid) = (self.role.name(), self.pid);
            warn!(process, pid, %error, "a router process failed to reply; killing it");
            self.kill().await;
        }
    }

    async fn kill(mut self) {
        if kill(Pid::from_raw(self.pid), Signal::SIGKILL).is_ok() {
            // A process that is stuck in the kernel must not block the daemon.
            let _ = timeout(REPLY_TIMEOUT, self.channel.closed()).await;
        }
    }
}

/// Creates a network namespace on a temporary thread. It exists as long as a descriptor or a process refers to it.
fn create_namespace() -> io::Result<OwnedFd> {
    let create = || -> io::Result<OwnedFd> {
        unshare(CloneFlags::CLONE_NEWNET)?;
        // The namespace joins several networks and must not forward between them, but it inherits the host's setting.
        fs::write("/proc/sys/net/ipv4/ip_forward", "0")?;
        // These optional settings let the router open many short connections.
        let _ = fs::write("/proc/sys/net/ipv4/tcp_tw_reuse", "1");
        let _ = fs::write("/proc/sys/net/ipv4/ip_local_port_range", "1024 65535");
        Ok(File::open("/proc/thread-self/ns/net")?.into())
    };
    let thread = std::thread::Builder::new().spawn(create)?;
    let joined = thread.join();
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
