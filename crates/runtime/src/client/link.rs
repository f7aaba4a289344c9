//! The connection to the supervisor: finds or starts it, checks its version, and reconnects when it dies.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shoal_backoff::Backoff;

use super::config::RuntimeConfig;
use super::connection::{Connection, Disconnected};
use super::discovery::running_supervisors;
use super::error::OpenError;
use super::fake::FakeSupervisor;
use super::unmount::Layers;
use super::watches::Watches;
use crate::cgroup::CgroupHost;
use crate::paths::Paths;
use crate::protocol::{PROTOCOL, Reply, Request};
use crate::state::Phase;
use crate::supervisor::{ALREADY_RUNNING, TRY_AGAIN};
use crate::sys::process::pidfd_exit_status;

/// How long a request is retried on new connections.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const FIRST_BACKOFF: Duration = Duration::from_millis(5);
pub(super) const LONGEST_BACKOFF: Duration = Duration::from_secs(1);

pub(super) struct Inner {
    pub(super) config: RuntimeConfig,
    pub(super) paths: Paths,
    /// Answers all requests in place of a supervisor process.
    pub(super) fake: Option<FakeSupervisor>,
    pub(super) connection: tokio::sync::Mutex<Option<Arc<Connection>>>,
    supervisor_pid: AtomicU32,
    peer: Mutex<Peer>,
    pub(super) stopping: AtomicBool,
    pub(super) trash_number: AtomicU64,
    /// Descriptors of running containers, which preserve their exit statuses and unread output if the supervisor
    /// dies.
    held: Mutex<HashMap<String, Held>>,
    /// A cache of the cgroup hierarchies. Finding them reads the mounts of all containers.
    pub(super) cgroups: OnceLock<CgroupHost>,
    pub(super) layers: Layers,
    pub(super) watches: Watches,
}

/// The version that the last connected supervisor reported.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) protocol: u32,
    pub(super) build: String,
}

struct Held {
    pidfd: OwnedFd,
    /// Held open only so that the kernel keeps their unread data.
    _outputs: Vec<OwnedFd>,
}

impl Inner {
    pub(super) fn new(config: RuntimeConfig, paths: Paths, fake: Option<FakeSupervisor>) -> Self {
        Self {
            config,
            paths,
            fake,
            connection: tokio::sync::Mutex::new(None),
            supervisor_pid: AtomicU32::new(0),
            peer: Mutex::new(Peer::default()),
            stopping: AtomicBool::new(false),
            trash_number: AtomicU64::new(0),
            cgroups: OnceLock::new(),
            held: Mutex::new(HashMap::new()),
            layers: Layers::default(),
            watches: Watches::default(),
        }
    }

    /// Retries a request until it gets a reply. The requests are idempotent, so a broken connection is not
    /// an error.
    pub(super) async fn ask(
        self: &Arc<Self>,
        request: &Request,
    ) -> Result<(Reply, Vec<OwnedFd>), OpenError> {
        if let Some(fake) = &self.fake {
            return Ok(fake.answer(request).await);
        }
        let mut failing_since: Option<Instant> = None;
        let mut backoff = Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF);
        loop {
            let attempt = Instant::now();
            match self.connect().await {
                Ok(connection) => match connection.call(request).await {
                    Ok(answer) => return Ok(answer),
                    Err(Disconnected) if self.stopping.load(Ordering::Relaxed) => {
                        return Ok((Reply::Done, Vec::new()));
                    }
                    Err(Disconnected) => {}
                },
                Err(error @ (OpenError::Path { .. } | OpenError::Run { .. })) => return Err(error),
                Err(error) => {
                    tracing::debug!(error = %error, "failed to reach the supervisor; retrying");
                    if failing_since.is_some_and(|since| since.elapsed() > TIMEOUT) {
                        return Err(error);
                    }
                }
            }
            // A long-lived call resets the backoff.
            if attempt.elapsed() > LONGEST_BACKOFF {
                failing_since = None;
                backoff.reset();
            }
            if failing_since.get_or_insert(attempt).elapsed() > TIMEOUT {
                return Err(OpenError::GaveUp(TIMEOUT));
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Returns the open connection, or connects to the supervisor, starting one if needed.
    pub(super) async fn connect(self: &Arc<Self>) -> Result<Arc<Connection>, OpenError> {
        if self.fake.is_some() {
            return Err(OpenError::Fake);
        }
        let mut slot = self.connection.lock().await;
        if let Some(connection) = slot.as_ref().filter(|connection| connection.is_open()) {
            return Ok(Arc::clone(connection));
        }
        *slot = None;
        let socket = self.paths.socket();
        let connection = match self.dial(&socket).await {
            Err(error) if is_absent(&error) => {
                self.kill_unreachable().await?;
                self.start_supervisor().await?;
                self.dial(&socket).await
            }
            other => other,
        };
        let connection = connection.map_err(|source| OpenError::Connect {
            path: socket,
            source,
        })?;
        self.greet(&connection).await?;
        *slot = Some(Arc::clone(&connection));
        Ok(connection)
    }

    async fn dial(self: &Arc<Self>, socket: &Path) -> io::Result<Arc<Connection>> {
        let weak = Arc::downgrade(self);
        Connection::open(socket, move || reconnect(weak)).await
    }

    /// Reports the observed exits to the supervisor, and fetches the descriptors of containers that
    /// are not held yet.
    async fn greet(&self, connection: &Connection) -> Result<(), OpenError> {
        let gone = |_: Disconnected| OpenError::Ended;
        let exits = {
            let held = self.held.lock();
            let ended = |(id, held): (&String, &Held)| {
                Some((id.clone(), pidfd_exit_status(held.pidfd.as_fd())?))
            };
            held.iter().filter_map(ended).collect()
        };
        let (reply, _) = connection
            .call(&Request::Hello { exits })
            .await
            .map_err(gone)?;
        let Reply::Hello {
            pid,
            protocol,
            build,
        } = reply
        else {
            return Err(OpenError::Protocol);
        };
        self.supervisor_pid.store(pid, Ordering::Relaxed);
        *self.peer.lock() = Peer { protocol, build };
        if protocol != PROTOCOL {
            // The supervisor is about to be upgraded, so the rest is done with its successor.
            return Ok(());
        }
        let (reply, _) = connection.call(&Request::List).await.map_err(gone)?;
        let Reply::States(states) = reply else {
            return Err(OpenError::Protocol);
        };
        for state in states
            .into_iter()
            .filter(|state| !matches!(state.phase, Phase::Exited(_)))
        {
            if self.held.lock().contains_key(&state.id) {
                continue;
            }
            let request = Request::Hold {
                id: state.id.clone(),
            };
            // A container that has exited since has no descriptors to hold.
            if let (Reply::Held { root }, fds) = connection.call(&request).await.map_err(gone)? {
                self.hold(state.id, fds, root);
            }
        }
        Ok(())
    }

    /// Returns the pid of the most recently connected supervisor.
    pub(super) fn supervisor_pid(&self) -> u32 {
        self.supervisor_pid.load(Ordering::Relaxed)
    }

    pub(super) fn peer(&self) -> Peer {
        let peer = self.peer.lock();
        peer.clone()
    }

    /// Holds the descriptors that must survive the supervisor's death. With `root`, the second one is the
    /// container's root.
    pub(super) fn hold(&self, id: String, fds: Vec<OwnedFd>, root: bool) {
        let mut fds = fds.into_iter();
        if let Some(pidfd) = fds.next() {
            let root = if root { fds.next() } else { None };
            if let Some(root) = root {
                self.layers.hold(&id, &pidfd, root);
            }
            let held = Held {
                pidfd,
                _outputs: fds.collect(),
            };
            self.held.lock().insert(id, held);
        }
    }

    pub(super) fn release(&self, id: &str) {
        self.held.lock().remove(id);
    }

    /// Kills the supervisors that clients cannot use, because their exec root was emptied or their state root was moved.
    /// The next supervisor adopts the containers that still have records, and kills the others.
    pub(super) async fn kill_unreachable(&self) -> Result<(), OpenError> {
        let config = &self.config;
        for supervisor in running_supervisors().map_err(OpenError::Find)? {
            let has_state = supervisor.has_state_root(&config.state_root);
            let is_ours = has_state
                || supervisor.cgroup_parent == config.cgroup_parent
                    && supervisor.has_exec_root(&config.exec_root);
            if !is_ours || has_state && supervisor.is_reachable() {
                continue;
            }
            tracing::warn!(
                pid = supervisor.pid,
                exec_root = %supervisor.exec_root.display(),
                state_root = %supervisor.state_root.display(),
                "killing a supervisor whose directories were deleted; containers whose records were deleted are killed too"
            );
            supervisor.end().await.map_err(OpenError::Find)?;
        }
        Ok(())
    }

    /// Runs the executable, which exits once the supervisor accepts connections in its own session.
    async fn start_supervisor(&self) -> Result<(), OpenError> {
        let config = &self.config;
        let output = tokio::process::Command::new(&config.supervisor_exe)
            // Containers are cloned from the supervisor, and the environment may contain secrets.
            .env_clear()
            .arg("supervisor")
            .arg("--exec-root")
            .arg(&config.exec_root)
            .arg("--state-root")
            .arg(&config.state_root)
            .arg("--cgroup-parent")
            .arg(&config.cgroup_parent)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .output()
            .await
            .map_err(|source| OpenError::Run {
                exe: config.supervisor_exe.clone(),
                source,
            })?;
        if output.status.success() {
            tracing::info!("supervisor started");
            return Ok(());
        }
        // Another client started a supervisor first.
        if output.status.code() == Some(i32::from(ALREADY_RUNNING)) {
            return Ok(());
        }
        let killed = output.status.signal().is_some();
        if killed || output.status.code() == Some(i32::from(TRY_AGAIN)) {
            return Err(OpenError::Ended);
        }
        let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        Err(OpenError::Refused(if text.is_empty() {
            output.status.to_string()
        } else {
            text
        }))
    }
}

/// Replaces a dead supervisor immediately, because container output waits for it. Retries until it succeeds or the
/// runtime is dropped.
fn reconnect(inner: Weak<Inner>) {
    tokio::spawn(async move {
        let mut backoff = Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF);
        loop {
            let Some(inner) = inner.upgrade() else { return };
            if inner.stopping.load(Ordering::Relaxed) {
                return;
            }
            match inner.connect().await {
                Ok(_) => return,
                Err(error) => {
                    tracing::warn!(error = %error, "failed to connect to the supervisor; retrying");
                }
            }
            drop(inner);
            tokio::time::sleep(backoff.next_delay()).await;
        }
    });
}

fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
    )
}
