//! The supervisor's event loop: connections, ended processes, output, reports.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ffi::{CString, OsString};
use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::event::epoll;

use super::attached::Client;
use super::container::{Container, Stage};
use super::exec::{self, Exec};
use super::journal::{Journal, PendingBatch};
use super::log::note;
use super::pool::Pool;
use super::session::{self, Session};
use super::{adopt, protect};
use crate::cgroup::CgroupHost;
use crate::errors::chain;
use crate::paths::Paths;
use crate::plan::Rlimit;
use crate::protocol::{Decoder, Reply, Request, build_of, encode};
use crate::state::Stream;
use crate::sys::{fdpass, memory, process};

/// How often a container whose first process has exited is polled until cleanup is complete.
const ENDING_INTERVAL: Duration = Duration::from_millis(2);
/// How often the unknown statuses of exited adopted processes are polled.
const STATUS_INTERVAL: Duration = Duration::from_millis(20);
/// The delay before retrying an operation that ran out of descriptors or space.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The first argument of a supervisor that takes over its predecessor's process, session and log.
pub(super) const RESUME: &str = "--resume";

/// The source of an event. The keys of containers and connections are never reused.
#[derive(Clone, Copy)]
pub(super) enum Source {
    Listener,
    Connection(u64),
    Process(u64),
    Output(u64, Stream),
    Report(u64),
    Exec(u64, exec::EventSource),
    Sandbox(u64),
    Client(u64),
    Session(u64, session::EventSource),
}

impl Source {
    pub(super) fn pack(self) -> epoll::EventData {
        let (kind, key) = match self {
            Self::Listener => (0, 0),
            Self::Connection(key) => (1, key),
            Self::Process(key) => (2, key),
            Self::Output(key, Stream::Stdout) => (3, key),
            Self::Output(key, Stream::Stderr) => (4, key),
            Self::Report(key) => (5, key),
            Self::Exec(key, exec::EventSource::Process) => (6, key),
            Self::Exec(key, exec::EventSource::Output) => (7, key),
            Self::Exec(key, exec::EventSource::Report) => (8, key),
            Self::Sandbox(key) => (9, key),
            Self::Client(key) => (10, key),
            Self::Session(key, session::EventSource::Process) => (11, key),
            Self::Session(key, session::EventSource::Report) => (12, key),
        };
        epoll::EventData::new_u64(key << 4 | kind)
    }

    /// Registers a descriptor of this source, to be reported when it is readable.
    pub(super) fn watch(self, epoll: &OwnedFd, fd: impl AsFd) -> io::Result<()> {
        Ok(epoll::add(epoll, fd, self.pack(), epoll::EventFlags::IN)?)
    }

    fn unpack(data: u64) -> Self {
        let key = data >> 4;
        match data & 15 {
            0 => Self::Listener,
            1 => Self::Connection(key),
            2 => Self::Process(key),
            3 => Self::Output(key, Stream::Stdout),
            4 => Self::Output(key, Stream::Stderr),
            5 => Self::Report(key),
            6 => Self::Exec(key, exec::EventSource::Process),
            7 => Self::Exec(key, exec::EventSource::Output),
            8 => Self::Exec(key, exec::EventSource::Report),
            9 => Self::Sandbox(key),
            10 => Self::Client(key),
            11 => Self::Session(key, session::EventSource::Process),
            _ => Self::Session(key, session::EventSource::Report),
        }
    }
}

struct Connection {
    stream: UnixStream,
    decoder: Decoder,
    /// Frames not yet sent, with the descriptors that go with the first byte of each.
    outgoing: VecDeque<(Vec<u8>, Vec<OwnedFd>)>,
    /// The events that the connection is registered for.
    interest: epoll::EventFlags,
}

pub(super) struct Server {
    pub(super) paths: Paths,
    pub(super) cgroups: CgroupHost,
    /// The open file limit at startup.
    descriptors: Rlimit,
    /// The open file limit of containers.
    pub(super) open_files: Rlimit,
    pub(super) epoll: OwnedFd,
    listener: Option<UnixListener>,
    connections: HashMap<u64, Connection>,
    pub(super) containers: BTreeMap<u64, Container>,
    pub(super) by_id: HashMap<String, u64>,
    /// Additional processes in containers.
    pub(super) execs: BTreeMap<u64, Exec>,
    pub(super) sessions: BTreeMap<u64, Session>,
    pub(super) clients: HashMap<u64, Client>,
    /// Containers of a dead supervisor that could not be adopted yet, and when that is tried again.
    pub(super) postponed: BTreeSet<String>,
    adopt_at: Instant,
    pub(super) pool: Pool,
    pub(super) next_key: u64,
    pub(super) journal: Journal,
    unfinished: Option<PendingBatch>,
    pub(super) stopping: bool,
    /// The executable to upgrade to.
    pub(super) upgrade: Option<PathBuf>,
    /// Kept open while we are the supervisor; `None` when it was inherited over an upgrade.
    pub(super) lock: Option<fs::File>,
    /// The running build; see [`crate::protocol::build_of`].
    pub(super) build: String,
    /// The command-line arguments, which an upgrade passes on.
    pub(super) arguments: Vec<OsString>,
}

impl Server {
    pub(super) fn new(paths: Paths, cgroups: CgroupHost, descriptors: Rlimit) -> io::Result<Self> {
        let (journal, unfinished) = Journal::open(&paths)?;
        Ok(Self {
            paths,
            cgroups,
            open_files: of_containers(&descriptors),
            descriptors,
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            listener: None,
            connections: HashMap::new(),
            containers: BTreeMap::new(),
            by_id: HashMap::new(),
            execs: BTreeMap::new(),
            sessions: BTreeMap::new(),
            clients: HashMap::new(),
            postponed: BTreeSet::new(),
            adopt_at: Instant::now(),
            pool: Pool::default(),
            next_key: 1,
            journal,
            unfinished,
            stopping: false,
            upgrade: None,
            lock: None,
            build: build_of(Path::new("/proc/self/exe"))?,
            arguments: Vec::new(),
        })
    }

    /// Adopts the containers of a dead supervisor, after completing its last batch of output.
    pub(super) fn adopt(&mut self) -> io::Result<()> {
        let found = adopt::adopt(&self.paths, &self.cgroups)?;
        for error in found.errors {
            note(&error);
        }
        self.postponed = found.postponed;
        self.adopt_at = Instant::now() + RETRY_INTERVAL;
        let mut unfinished = self.unfinished.take();
        for mut container in found.containers {
            if let Some(batch) = unfinished.take_if(|batch| batch.id() == container.record.id)
                && let Err(error) = self.journal.finish(batch, &mut container.output)
            {
                note(&format!(
                    "failed to complete the log of container {}: {error}",
                    container.record.id
                ));
            }
            self.take_over(container);
        }
        self.journal.close();
        Ok(())
    }

    /// Resumes supervising an adopted container.
    fn take_over(&mut self, container: Container) {
        let (id, stage) = (container.record.id.clone(), container.stage);
        match self.insert(container) {
            Ok(key) => {
                note(&format!("adopted container {id} ({stage:?})"));
                self.adopt_sessions(key);
                if stage == Stage::Starting {
                    // The start byte may have been written already, but a second one is never read.
                    self.release(key);
                }
            }
            Err(rejected) => {
                note(&format!(
                    "failed to watch container {id}: {}",
                    rejected.error
                ));
                self.postponed.insert(id);
            }
        }
    }

    /// Retries the postponed adoptions.
    fn adopt_postponed(&mut self) {
        if self.postponed.is_empty() || Instant::now() < self.adopt_at {
            return;
        }
        self.adopt_at = Instant::now() + RETRY_INTERVAL;
        for id in std::mem::take(&mut self.postponed) {
            match adopt::adopt_one(&id, &self.paths, &self.cgroups) {
                Ok(Some(container)) => self.take_over(container),
                Ok(None) => {
                    for error in adopt::discard(&id, &self.paths, &self.cgroups) {
                        note(&error);
                    }
                }
                // The error was logged on the first attempt.
                Err(_) => {
                    self.postponed.insert(id);
                }
            }
        }
    }

    pub(super) fn listen(&mut self, listener: UnixListener) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        Source::Listener.watch(&self.epoll, &listener)?;
        self.listener = Some(listener);
        Ok(())
    }

    /// Handles events until a shutdown is requested.
    pub(super) fn run(&mut self) {
        // Most of the code that has run so far is needed only at startup.
        memory::forget_program();
        let mut events = Vec::with_capacity(128);
        while !(self.stopping && self.connections.values().all(|c| c.outgoing.is_empty())) {
            events.clear();
            let timeout = self.timeout().and_then(|left| left.try_into().ok());
            match epoll::wait(
                &self.epoll,
                rustix::buffer::spare_capacity(&mut events),
                timeout.as_ref(),
            ) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => {
                    note(&format!("failed to wait for events: {error}"));
                    return;
                }
            }
            for event in &events {
                let flags = event.flags;
                self.dispatch(Source::unpack(event.data.u64()), flags);
            }
            if self.containers_timeout().is_some() {
                self.poll_lost_statuses();
                self.poll_endings();
                self.retry_outputs();
            }
            self.poll_execs();
            self.adopt_postponed();
            self.maintain_pool();
            self.upgrade_if_asked();
        }
        self.destroy_pool();
        let _ = fs::remove_file(self.paths.socket());
        self.cgroups.remove_parent();
    }

    /// Returns the timeout for waiting on events, if there is one.
    fn timeout(&self) -> Option<Duration> {
        let containers = self.containers_timeout();
        let execs = self.execs_timeout();
        let pool = self.pool_timeout();
        [containers, execs, pool].into_iter().flatten().min()
    }

    /// Returns the shortest polling interval of any container, or `None` if none needs polling.
    fn containers_timeout(&self) -> Option<Duration> {
        let interval = |container: &Container| {
            if container.ending.is_some() {
                Some(ENDING_INTERVAL)
            } else if container.lost_since.is_some() {
                Some(STATUS_INTERVAL)
            } else {
                (container.retries != [None; 2]).then_some(RETRY_INTERVAL)
            }
        };
        let adoption = (!self.postponed.is_empty()).then_some(RETRY_INTERVAL);
        self.containers
            .values()
            .filter_map(interval)
            .chain(adoption)
            .min()
    }

    /// Executes the new executable once no operation is in progress. Records and partial lines are on disk, the
    /// children keep their parent, and descriptors close on exec. On failure, the current executable keeps running.
    fn upgrade_if_asked(&mut self) {
        if self.upgrade.is_none() {
            return;
        }
        let making = self
            .containers
            .values()
            .any(|container| container.stage == Stage::Creating);
        let unsent = self.connections.values().any(|c| !c.outgoing.is_empty());
        // These processes are being killed. They are our children, so no other process can reap
        // them.
        let executing = !self.execs.is_empty() || self.is_starting_sessions();
        if making || unsent || executing {
            return;
        }
        let Some(exe) = self.upgrade.take() else {
            return;
        };
        let c_string = |text: &OsString| CString::new(text.as_encoded_bytes()).ok();
        let words = [
            exe.clone().into_os_string(),
            "supervisor".into(),
            RESUME.into(),
        ];
        let args: Option<Vec<CString>> =
            words.iter().chain(&self.arguments).map(c_string).collect();
        if let Some(args) = args {
            note(&format!("re-executing as {}", exe.display()));
            self.destroy_pool();
            // Keep the lock across the exec, so that no other supervisor can take it in between.
            if let Some(lock) = &self.lock {
                let _ = rustix::io::fcntl_setfd(lock, rustix::io::FdFlags::empty());
            }
            // Restore the original limit, which the successor must know before it raises it again.
            let own = process::rlimit(process::RLIMIT_NOFILE);
            let error = protect::execute(&exe, &args, || {
                let Rlimit { soft, hard, .. } = self.descriptors;
                let _ = process::set_rlimit(process::RLIMIT_NOFILE, soft, hard);
            });
            if let Ok((soft, hard)) = own {
                let _ = process::set_rlimit(process::RLIMIT_NOFILE, soft, hard);
            }
            note(&format!("failed to execute {}: {error}", exe.display()));
        }
        // The client that requested the upgrade waits for its connection to close.
        let connections: Vec<u64> = self.connections.keys().copied().collect();
        for key in connections {
            self.disconnect(key);
        }
    }

    fn dispatch(&mut self, source: Source, flags: epoll::EventFlags) {
        match source {
            Source::Listener => self.accept(),
            Source::Connection(key) => self.serve(key, flags),
            Source::Process(key) => self.process_ended(key),
            Source::Output(key, stream) => self.output_ready(key, stream),
            Source::Report(key) => self.report_ready(key),
            Source::Exec(key, part) => self.exec_ready(key, part),
            Source::Sandbox(key) => self.sandbox_event(key),
            Source::Client(key) => self.client_ready(key, flags),
            Source::Session(key, part) => self.session_ready(key, part),
        }
    }

    /// Registers a container's descriptors and assigns it a key.
    pub(super) fn insert(&mut self, container: Container) -> Result<u64, Rejected> {
        let key = self.next_key;
        self.next_key += 1;
        if let Err(error) = self.watch(key, &container) {
            let container = Box::new(container);
            return Err(Rejected { container, error });
        }
        self.by_id.insert(container.record.id.clone(), key);
        self.containers.insert(key, container);
        Ok(key)
    }

    fn watch(&self, key: u64, container: &Container) -> io::Result<()> {
        let add = |fd: &OwnedFd, source: Source| source.watch(&self.epoll, fd);
        if let Some(pidfd) = &container.pidfd {
            add(pidfd, Source::Process(key))?;
        }
        for stream in Stream::BOTH {
            if let Some(fifo) = &container.fifos[stream as usize] {
                add(fifo, Source::Output(key, stream))?;
            }
        }
        if let Some(report) = &container.report {
            add(report, Source::Report(key))?;
        }
        Ok(())
    }

    fn accept(&mut self) {
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(UnixListener::accept) {
            let key = self.next_key;
            self.next_key += 1;
            let added = stream
                .set_nonblocking(true)
                .and_then(|()| Source::Connection(key).watch(&self.epoll, &stream));
            match added {
                Ok(()) => {
                    let connection = Connection {
                        stream,
                        decoder: Decoder::default(),
                        outgoing: VecDeque::new(),
                        interest: epoll::EventFlags::IN,
                    };
                    self.connections.insert(key, connection);
                }
                Err(error) => note(&format!("failed to accept a connection: {error}")),
            }
        }
    }

    fn serve(&mut self, key: u64, flags: epoll::EventFlags) {
        if flags.contains(epoll::EventFlags::OUT) {
            self.flush(key);
        }
        let Some(connection) = self.connections.get_mut(&key) else {
            return;
        };
        let mut buffer = [0; 16 * 1024];
        let mut fds = Vec::new();
        loop {
            match fdpass::receive(connection.stream.as_fd(), &mut buffer, &mut fds) {
                Ok(0) => return self.disconnect(key),
                Ok(count) => connection.decoder.bytes.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return self.disconnect(key),
            }
        }
        while let Some(connection) = self.connections.get_mut(&key) {
            match connection.decoder.next::<Request>() {
                Ok(Some((frame, _))) => self.request((key, frame.sequence), frame.body),
                Ok(None) => return,
                Err(error) => {
                    note(&format!("failed to decode a request: {}", chain(&error)));
                    self.disconnect(key);
                }
            }
        }
    }

    /// Drops a connection and its pending requests. A requested deletion still continues.
    fn disconnect(&mut self, key: u64) {
        self.connections.remove(&key);
        for container in self.containers.values_mut() {
            container.waiting.retain(|waiter| waiter.0 != key);
        }
        self.kill_execs(|exec| exec.waiter.0 == key);
        self.leave_sessions(key);
    }

    /// Replies to a request, unless the client has disconnected.
    pub(super) fn reply(&mut self, waiter: (u64, u64), reply: &Reply, fds: Vec<OwnedFd>) {
        if let Some(connection) = self.connections.get_mut(&waiter.0) {
            connection
                .outgoing
                .push_back((encode(waiter.1, fds.len(), reply), fds));
            self.flush(waiter.0);
        }
    }

    pub(super) fn reply_all(&mut self, waiters: Vec<(u64, u64)>, reply: &Reply) {
        for waiter in waiters {
            self.reply(waiter, reply, Vec::new());
        }
    }

    fn flush(&mut self, key: u64) {
        let Some(connection) = self.connections.get_mut(&key) else {
            return;
        };
        while let Some((bytes, fds)) = connection.outgoing.front_mut() {
            let borrowed: Vec<_> = fds.iter().map(AsFd::as_fd).collect();
            match fdpass::send(connection.stream.as_fd(), bytes, &borrowed) {
                Ok(count) => {
                    bytes.drain(..count);
                    fds.clear();
                    if bytes.is_empty() {
                        connection.outgoing.pop_front();
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => return self.disconnect(key),
            }
        }
        let mut flags = epoll::EventFlags::IN;
        if !connection.outgoing.is_empty() {
            flags |= epoll::EventFlags::OUT;
        }
        let source = Source::Connection(key).pack();
        if flags != connection.interest
            && epoll::modify(&self.epoll, &connection.stream, source, flags).is_ok()
        {
            connection.interest = flags;
        }
    }
}

/// A container whose descriptors could not be registered, and why.
pub(super) struct Rejected {
    pub(super) container: Box<Container>,
    pub(super) error: io::Error,
}

/// Returns the default open file limit of containers. It matches systemd's default for services, and therefore Docker's.
/// With a limit of a million, some programs spend minutes closing every possible descriptor.
fn of_containers(own: &Rlimit) -> Rlimit {
    const SOFT: u64 = 1024;
    const HARD: u64 = 524_288;
    Rlimit {
        resource: own.resource,
        soft: own.soft.min(SOFT),
        hard: own.hard.min(HARD),
    }
}
