//! The daemon's link to the resolver: finds, starts, updates and replaces the process.
//!
//! One procedure handles the first container, a dead resolver and an upgrade: start a resolver with the daemon's table, and then
//! retire the previous one. Both read the same sockets, so no query is lost in between.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use shoal_process::{Directory, Program, runs_this_build, unexpected};
use tokio::{
    net::UnixStream,
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until, timeout},
};
use tracing::{debug, warn};

use super::{
    resolver::{self, RESOLVER, ROLE},
    sockets::Sockets,
    table::{Channel, Message, Table, Update, send_update},
    zone::ZoneChange,
};
use crate::model::NetworkState;

/// A resolver that does not read or reply within this time is killed and replaced.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest time between two starts of a resolver.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// The interval doubles up to this value while starts fail.
const MAX_RESTART_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) enum Command {
    Update(Update, Option<Sockets>),
    /// Sends the differences between a network's zone and this state.
    Zone(Arc<NetworkState>),
    /// Replies when all earlier commands affect the answers.
    Sync(oneshot::Sender<()>),
}

pub(super) struct Link {
    /// The directory with the control sockets, or `None` if the resolver is a task of this process.
    directory: Option<PathBuf>,
    pub(super) table: Table,
    resolver: Option<Peer>,
    /// Whether the resolver runs another executable than the daemon.
    is_outdated: bool,
    /// Whether the resolver has confirmed all updates.
    is_synced: bool,
    next_start: Instant,
    restart_interval: Duration,
}

struct Peer {
    /// `None` for a task of this process.
    pid: Option<i32>,
    channel: Channel,
}

impl Link {
    /// Connects to the running resolver, if any, and receives its table.
    pub(super) async fn adopt(directory: Option<PathBuf>) -> Self {
        let peers = match &directory {
            Some(directory) => connect(directory).await,
            None => Vec::new(),
        };
        let mut link = Self {
            directory,
            table: Table::default(),
            resolver: None,
            is_outdated: false,
            is_synced: true,
            next_start: Instant::now(),
            restart_interval: RESTART_INTERVAL,
        };
        for mut peer in peers {
            match in_time(Table::receive(&mut peer.channel)).await {
                Ok(None) => {}
                // The previous daemon was killed while it replaced the resolver, so both have the same table.
                Ok(Some(_)) if link.resolver.is_some() => peer.retire().await,
                Ok(Some(table)) => {
                    link.is_outdated = !peer.pid.is_some_and(runs_this_build);
                    (link.table, link.resolver) = (table, Some(peer));
                }
                Err(error) => peer.discard(&error),
            }
        }
        link
    }

    /// Executes commands until their sender is dropped. A resolver process keeps running after that.
    pub(super) async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        loop {
            let has_clients = !self.table.clients.is_empty();
            let must_start = has_clients && (self.resolver.is_none() || self.is_outdated);
            let channel = self.resolver.as_mut().map(|peer| &mut peer.channel);
            // Every branch is cancel-safe.
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.execute(command).await,
                    None => return,
                },
                // The resolver sends nothing unasked, so this is its exit.
                frame = Channel::receive_from(channel) => {
                    if has_clients {
                        warn!("the DNS resolver exited; replacing it");
                    }
                    self.discard(&frame.err().unwrap_or_else(unexpected));
                }
                () = sleep_until(self.next_start), if must_start => self.replace().await,
            }
        }
    }

    async fn execute(&mut self, command: Command) {
        match command {
            Command::Update(update, sockets) => self.update(update, sockets).await,
            Command::Zone(state) => {
                let zone = self.table.zones.get(&state.id).map(Arc::as_ref);
                if let Some(change) = ZoneChange::between(zone, &state) {
                    let update = Update::Zone(state.id.clone(), Box::new(change));
                    self.update(update, None).await;
                }
            }
            Command::Sync(done) => {
                let was_synced = std::mem::replace(&mut self.is_synced, true);
                if let Some(peer) = self.resolver.as_mut().filter(|_| !was_synced)
                    && let Err(error) = in_time(peer.sync()).await
                {
                    self.discard(&error);
                }
                // The caller may have been cancelled.
                let _ = done.send(());
            }
        }
    }

    async fn update(&mut self, update: Update, sockets: Option<Sockets>) {
        if let Some(peer) = &mut self.resolver {
            // A change to the set of clients does not affect the answers to other clients.
            self.is_synced &= sockets.is_some() || matches!(update, Update::RemoveClient(_));
            let sent = send_update(&mut peer.channel, update.clone(), sockets.as_ref());
            if let Err(error) = in_time(sent).await {
                self.discard(&error);
            }
        }
        self.table.apply(update, sockets);
    }

    fn discard(&mut self, error: &io::Error) {
        let Some(peer) = self.resolver.take() else {
            return;
        };
        if let (Some(directory), Some(pid)) = (&self.directory, peer.pid) {
            // Otherwise the next daemon removes the socket.
            let _ =
                Directory::open(directory).and_then(|open| fs::remove_file(open.socket(ROLE, pid)));
        }
        peer.discard(error);
    }

    async fn replace(&mut self) {
        let started = match &self.directory {
            Some(directory) => start(directory, &self.table).await,
            None => {
                resolver::spawn_task(self.table.clone()).map(|channel| Peer { pid: None, channel })
            }
        };
        self.restart_interval = if started.is_ok() {
            RESTART_INTERVAL
        } else {
            shoal_backoff::doubled(self.restart_interval, MAX_RESTART_INTERVAL)
        };
        self.next_start = Instant::now() + self.restart_interval;
        match started {
            Ok(peer) => {
                debug!(pid = peer.pid, "started the DNS resolver");
                self.is_outdated = false;
                if let Some(previous) = self.resolver.replace(peer) {
                    previous.retire().await;
                }
            }
            // An outdated resolver keeps serving.
            Err(error) => warn!(%error, "failed to start the DNS resolver; retrying"),
        }
    }
}

async fn start(directory: &Path, table: &Table) -> io::Result<Peer> {
    let program = Program {
        argument: RESOLVER,
        directory,
        role: ROLE,
    };
    let configure = |command: &mut tokio::process::Command| {
        command.stdout(Stdio::null()).stderr(Stdio::null());
    };
    let spawned = shoal_process::spawn(program, configure, (&Message::Start, &[], &[])).await?;
    let (mut child, mut channel) = (spawned.child, spawned.channel);
    let load = async {
        table.send(&mut channel).await?;
        match channel.receive().await?.message {
            Message::Started { error: None } => Ok(()),
            Message::Started { error: Some(error) } => Err(io::Error::other(error)),
            _ => Err(unexpected()),
        }
    };
    let loaded = in_time(load).await;
    if loaded.is_err() {
        // The resolver may have exited already.
        let _ = child.start_kill();
        let _ = Directory::open(directory)
            .and_then(|open| fs::remove_file(open.socket(ROLE, spawned.pid)));
    }
    tokio::spawn(async move { child.wait().await });
    let pid = Some(spawned.pid);
    loaded.map(|()| Peer { pid, channel })
}

/// Connects to all running resolvers, and removes the control sockets of those that have exited.
async fn connect(directory: &Path) -> Vec<Peer> {
    let mut peers = Vec::new();
    let Ok(directory) = Directory::open(directory) else {
        return peers;
    };
    for pid in directory.list(ROLE).unwrap_or_default() {
        let path = directory.socket(ROLE, pid);
        match UnixStream::connect(&path).await {
            Ok(stream) => peers.push(Peer {
                pid: Some(pid),
                channel: Channel::to_child(stream).with_large_messages(),
            }),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                drop(fs::remove_file(path));
            }
            Err(error) => warn!(pid, %error, "failed to connect to the DNS resolver"),
        }
    }
    peers
}

/// Kills all resolvers and removes their directory.
pub(crate) async fn remove_all(directory: &Path) -> io::Result<()> {
    for mut peer in connect(directory).await {
        peer.kill();
        // A process that is stuck in the kernel must not block the removal.
        let _ = timeout(TIMEOUT, peer.channel.closed()).await;
    }
    shoal_fs::remove_tree(directory)
}

impl Peer {
    async fn sync(&mut self) -> io::Result<()> {
        self.channel.send(&Message::Sync, &[], &[]).await?;
        match self.channel.receive().await?.message {
            Message::Sync => Ok(()),
            _ => Err(unexpected()),
        }
    }

    async fn retire(mut self) {
        if let Err(error) = in_time(self.channel.send(&Message::Retire, &[], &[])).await {
            self.discard(&error);
        }
    }

    /// Kills the process after a failed exchange, unless it has exited: its PID may then belong to another process.
    fn discard(self, error: &io::Error) {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        if !matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) {
            warn!(pid = self.pid, %error, "failed to communicate with the DNS resolver; killing it");
            self.kill();
        }
    }

    /// Kills the resolver and its opener, which form a process group.
    fn kill(&self) {
        if let Some(pid) = self.pid {
            // The processes may have exited already.
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

async fn in_time<T>(exchange: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(TIMEOUT, exchange).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_dns_resolver_is_restarted_with_backoff() {
        // No directory can be created below a file.
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut link = Link::adopt(Some(file.path().join("dns"))).await;
        for seconds in [2, 4, 8, 16, 30, 30] {
            let (before, interval) = (Instant::now(), Duration::from_secs(seconds));
            link.replace().await;
            assert!(link.resolver.is_none());
            assert_eq!(link.restart_interval, interval);
            assert!(link.next_start >= before + interval);
        }
        link.directory = None;
        link.replace().await;
        assert!(link.resolver.is_some());
        assert_eq!(link.restart_interval, RESTART_INTERVAL);
    }
}
