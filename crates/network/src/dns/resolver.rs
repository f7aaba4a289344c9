//! The resolver process: runs a server for each container, and receives updates from the daemon.

use std::{
    collections::BTreeMap, io, os::unix::net, path::Path, process::ExitCode, sync::Arc, thread,
    time::Duration,
};

use parking_lot::RwLock;
use shoal_process::{Frame, Hooks, SocketWatch, confine, empty_root, unexpected};
use tokio::{
    net::{UnixListener, UnixStream},
    signal::unix::{SignalKind, signal},
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{self, Instant},
};

use super::{
    forward::Forwarder,
    opener::{self, Opener},
    server::{Server, Shared},
    sockets::{ClientKey, Sockets},
    table::{Channel, Message, Table, Update},
};
use crate::sys;

/// The first argument for which the program must call [`resolver_main`].
pub const RESOLVER: &str = "dns-resolver";
/// The first part of the control sockets' names.
pub(super) const ROLE: &str = "resolver";
/// The resolver's user and group ID.
const ID: u32 = 65_531;
/// How long the resolver stays without containers, so that a series of short-lived containers starts only one.
const LINGER: Duration = Duration::from_secs(5);
/// How long a retired resolver may take to finish its queries. Forwarding a query takes at most 12 seconds.
const RETIREMENT: Duration = Duration::from_secs(15);
/// The pause after accepting a control connection has failed, for example for lack of descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Runs a resolver until it has no containers, is replaced, or loses its control socket in `directory`. The process must have
/// one thread.
pub fn resolver_main(directory: &Path, hooks: Hooks) -> ExitCode {
    // The daemon reports a resolver that fails to start or exits early.
    match fork_and_run(directory, hooks) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn fork_and_run(directory: &Path, hooks: Hooks) -> io::Result<()> {
    shoal_process::detach(c"shoal-dns")?;
    let (ours, theirs) = net::UnixStream::pair()?;
    if sys::fork_is_child()? {
        // The opener and the daemon each learn of the resolver's exit when its end of their connection closes.
        drop(ours);
        nix::unistd::close(libc::STDIN_FILENO)?;
        return opener::serve(&theirs);
    }
    drop(theirs);
    shoal_process::runtime()?.block_on(run(directory, hooks, Opener::new(ours)))
}

async fn run(directory: &Path, hooks: Hooks, opener: Opener) -> io::Result<()> {
    let mut opener_exit = signal(SignalKind::child())?;
    let inherited = shoal_process::inherit::<Message>().await?;
    let mut daemon = inherited.parent.with_large_messages();
    let socket = SocketWatch::new(directory, ROLE);
    let confined = confine(&empty_root(directory), ID, hooks);
    // No socket is read before the table is complete, so no query gets a wrong answer.
    let table = Table::receive(&mut daemon).await?.ok_or_else(unexpected)?;
    let started = confined.and_then(|_| Resolver::start(table, opener));
    let error = started.as_ref().err().map(ToString::to_string);
    // The resolver serves even if the daemon was killed in the meantime.
    let _ = daemon.send(&Message::Started { error }, &[], &[]).await;
    let resolver = started?;
    tokio::spawn((hooks.release_idle_memory)());
    tokio::select! {
        () = resolver.serve(daemon, Some(inherited.control)) => {}
        _ = opener_exit.recv() => {}
        () = socket.removed() => {}
    }
    Ok(())
}

/// Runs a resolver inside this process, until the returned channel is dropped.
pub(super) fn spawn_task(table: Table) -> io::Result<Channel> {
    let (ours, theirs) = net::UnixStream::pair()?;
    thread::Builder::new().spawn(move || opener::serve(&theirs))?;
    let resolver = Resolver::start(table, Opener::new(ours))?;
    let (ours, theirs) = UnixStream::pair()?;
    tokio::spawn(resolver.serve(Channel::to_parent(theirs).with_large_messages(), None));
    Ok(Channel::to_child(ours))
}

struct Resolver {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    servers: BTreeMap<ClientKey, AbortHandle>,
    retired: watch::Sender<bool>,
    /// When the resolver exits, if it is retired or has no containers.
    deadline: Instant,
}

impl Resolver {
    fn start(table: Table, opener: Opener) -> io::Result<Self> {
        let keys: Vec<ClientKey> = table.clients.keys().copied().collect();
        let mut resolver = Self {
            shared: Arc::new(Shared {
                table: RwLock::new(table),
                forwarder: Forwarder::new(opener),
            }),
            tasks: JoinSet::new(),
            servers: BTreeMap::new(),
            retired: watch::Sender::new(false),
            deadline: Instant::now() + LINGER,
        };
        for key in keys {
            resolver.reconcile(key)?;
        }
        Ok(resolver)
    }

    async fn serve(mut self, daemon: Channel, control: Option<UnixListener>) {
        let mut daemon = Some(daemon);
        while daemon.is_some() || control.is_some() {
            let is_retired = *self.retired.borrow();
            if is_retired && self.tasks.is_empty() {
                return;
            }
            // Every branch is cancel-safe. The last updates of a killed daemon come before the next daemon's connection.
            let served = tokio::select! {
                biased;
                frame = Channel::receive_from(daemon.as_mut()) => match (frame, &mut daemon) {
                    (Ok(frame), Some(channel)) => self.execute(frame, channel).await,
                    (Err(error), _) => Err(error),
                    (Ok(_), None) => Ok(()),
                },
                stream = accept(control.as_ref()) => {
                    let channel = daemon.insert(Channel::to_parent(stream).with_large_messages());
                    if is_retired {
                        channel.send(&Message::Retire, &[], &[]).await
                    } else {
                        let table = self.shared.table.read().clone();
                        table.send(channel).await
                    }
                }
                Some(ended) = self.tasks.join_next() => match ended {
                    // The daemon replaces the resolver.
                    Err(error) if error.is_panic() => return,
                    _ => Ok(()),
                },
                () = time::sleep_until(self.deadline), if is_retired || self.servers.is_empty() => return,
            };
            match served {
                Ok(()) => {}
                // A resolver that has missed an update would give wrong answers.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return,
                Err(_) => daemon = None,
            }
        }
    }

    async fn execute(&mut self, frame: Frame<Message>, daemon: &mut Channel) -> io::Result<()> {
        match frame.message {
            Message::Update(update) => {
                let client = match &update {
                    Update::Client(key, _) | Update::RemoveClient(key) => Some(*key),
                    _ => None,
                };
                let sockets = Sockets::from_fds(frame.fds);
                self.shared.table.write().apply(update, sockets);
                let served = client.map_or(Ok(()), |key| self.reconcile(key));
                served.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
            }
            Message::Sync => daemon.send(&Message::Sync, &[], &[]).await,
            Message::Retire => {
                self.deadline = Instant::now() + RETIREMENT;
                self.retired.send_replace(true);
                Ok(())
            }
            _ => Err(unexpected()),
        }
    }

    /// Starts or stops a client's server to match the table.
    fn reconcile(&mut self, key: ClientKey) -> io::Result<()> {
        let client = self.shared.table.read().clients.get(&key).cloned();
        match client {
            Some(_) if self.servers.contains_key(&key) => {}
            Some((_, sockets)) => {
                let server = Arc::new(Server::new(self.shared.clone(), key, sockets)?);
                let task = self.tasks.spawn(server.run(self.retired.subscribe()));
                self.servers.insert(key, task);
            }
            None => {
                self.servers.remove(&key).inspect(AbortHandle::abort);
                self.deadline = Instant::now() + LINGER;
            }
        }
        Ok(())
    }
}

/// Accepts the next control connection, or waits forever if there is no listener.
async fn accept(control: Option<&UnixListener>) -> UnixStream {
    let Some(control) = control else {
        return std::future::pending().await;
    };
    loop {
        match control.accept().await {
            Ok((stream, _)) => return stream,
            Err(_) => time::sleep(ACCEPT_RETRY).await,
        }
    }
}
