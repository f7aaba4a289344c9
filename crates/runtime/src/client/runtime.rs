//! [`Runtime`], the handle for all operations on containers.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use shoal_backoff::Backoff;

use super::config::{RuntimeConfig, check};
use super::connection::Disconnected;
use super::error::{CreateError, OpenError, OperationError, StartError};
use super::fake::FakeSupervisor;
use super::link::{FIRST_BACKOFF, Inner, LONGEST_BACKOFF, TIMEOUT};
use super::storage;
use crate::Signal;
use crate::paths::Paths;
use crate::plan::{CreateRequest, Plan};
use crate::protocol::{Failure, PROTOCOL, Reply, Request, build_of};
use crate::state::{ContainerState, ExitStatus, Started};

/// The interval between warnings while the supervisor does not respond.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// A container that waits to be started.
#[derive(Debug)]
pub struct Sandbox {
    /// Its first process, in the daemon's pid namespace.
    pub pid: u32,
    /// Its network namespace.
    pub netns: OwnedFd,
}

/// A handle to the node's supervisor; clones share one connection.
#[derive(Clone, derive_more::Debug)]
#[debug("Runtime({:?})", inner.config)]
pub struct Runtime {
    pub(super) inner: Arc<Inner>,
}

impl Runtime {
    /// Connects to the running supervisor, or starts one that adopts any existing containers. A running supervisor of another
    /// build is first upgraded to the configured executable, without affecting its containers. If a supervisor dies
    /// meanwhile, the next one is tried.
    pub fn open(config: RuntimeConfig) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(async move {
            let runtime = Self::new(config, None)?;
            let deadline = Instant::now() + TIMEOUT;
            let mut backoff = Backoff::new(FIRST_BACKOFF, LONGEST_BACKOFF);
            loop {
                match runtime.wait_for_supervisor().await {
                    Ok(()) => return Ok(runtime),
                    Err(error) if error.is_transient() && Instant::now() < deadline => {
                        tracing::debug!(%error, "failed to reach the supervisor; retrying");
                    }
                    Err(error) => return Err(error),
                }
                tokio::time::sleep(backoff.next_delay()).await;
            }
        })
    }

    /// Waits without a timeout for an unresponsive supervisor, because it owns the containers. Logs the reason
    /// while waiting.
    async fn wait_for_supervisor(&self) -> Result<(), OpenError> {
        let mut found = std::pin::pin!(self.find_supervisor());
        loop {
            match tokio::time::timeout(WARNING_INTERVAL, &mut found).await {
                Ok(result) => return result,
                Err(_elapsed) => tracing::warn!(
                    exec_root = %self.inner.config.exec_root.display(),
                    "still waiting for the supervisor to reply; it may be stopped or blocked on disk I/O"
                ),
            }
        }
    }

    async fn find_supervisor(&self) -> Result<(), OpenError> {
        self.inner.kill_unreachable().await?;
        self.inner.connect().await?;
        self.upgrade_if_other().await
    }

    /// Opens a runtime that starts no supervisor and no processes; see [`FakeSupervisor`].
    pub fn fake(config: RuntimeConfig) -> Result<Self, OpenError> {
        Self::new(config, Some(FakeSupervisor::default()))
    }

    /// Returns the supervisor of a runtime that was opened with [`Self::fake`].
    pub fn as_fake(&self) -> Option<&FakeSupervisor> {
        self.inner.fake.as_ref()
    }

    /// Whether the runtime was opened with [`Self::fake`].
    pub fn is_fake(&self) -> bool {
        self.inner.fake.is_some()
    }

    fn new(mut config: RuntimeConfig, fake: Option<FakeSupervisor>) -> Result<Self, OpenError> {
        let paths = Paths {
            exec_root: config.exec_root.clone(),
            state_root: config.state_root.clone(),
        };
        check(&config, &paths)?;
        empty_trash(&paths);
        if fake.is_none() {
            config.storage_driver = Some(storage::select(config.storage_driver, &paths));
        }
        Ok(Self {
            inner: Arc::new(Inner::new(config, paths, fake)),
        })
    }

    /// Upgrades a supervisor that is not the configured executable. If the upgrade fails but the protocols match, the old
    /// supervisor is kept.
    async fn upgrade_if_other(&self) -> Result<(), OpenError> {
        let exe = &self.inner.config.supervisor_exe;
        let peer = self.inner.peer();
        let understood = peer.protocol == PROTOCOL;
        if understood && build_of(exe).is_ok_and(|build| build == peer.build) {
            return Ok(());
        }
        let result = self.upgrade(exe).await;
        match result {
            Ok(()) => tracing::info!(exe = %exe.display(), "supervisor upgraded"),
            Err(OperationError::Supervisor(error)) if error.is_transient() => return Err(error),
            Err(error) if understood => {
                tracing::warn!(%error, exe = %exe.display(), "failed to upgrade the supervisor");
            }
            Err(error) => {
                return Err(OpenError::Outdated {
                    theirs: peer.protocol,
                    reason: error.to_string(),
                });
            }
        }
        Ok(())
    }

    /// Creates a container without executing its program. If the id is already created or running, returns the same
    /// sandbox.
    pub fn create(&self, request: CreateRequest) -> BoxFuture<'_, Result<Sandbox, CreateError>> {
        Box::pin(async move {
            let mut plan = Plan::new(request)?;
            plan.storage = self.storage_driver();
            let id = plan.id.clone();
            self.inner.layers.unmounted(&id).await;
            let (reply, mut fds) = self.inner.ask(&Request::Create(Box::new(plan))).await?;
            match reply {
                Reply::Created { pid, root } => {
                    let netns = fds.pop().ok_or(OpenError::Protocol)?;
                    self.inner.hold(id, fds, root);
                    Ok(Sandbox { pid, netns })
                }
                Reply::Failed(Failure::State(text)) => Err(CreateError::State(text)),
                Reply::Failed(Failure::Start { message, .. }) => {
                    Err(CreateError::Impossible(message))
                }
                Reply::Failed(failure) => Err(CreateError::Failed(
                    OperationError::from_failure(&id, failure).to_string(),
                )),
                _ => Err(OpenError::Protocol.into()),
            }
        })
    }

    /// Executes the program of a created container. Starting a running container returns the same result
    /// again.
    pub fn start<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Started, StartError>> {
        Box::pin(async move {
            match self.ask(Request::Start { id: id.to_owned() }).await? {
                Reply::Started(started) => Ok(started),
                Reply::Failed(Failure::Start { message, exit_code }) => {
                    self.inner.release(id);
                    Err(StartError::Exec { message, exit_code })
                }
                other => Err(unexpected(id, other).into()),
            }
        })
    }

    /// Sends a signal to the container's first process.
    pub async fn signal(&self, id: &str, signal: Signal) -> Result<(), OperationError> {
        let signal = signal.as_raw();
        self.done(id, |id| Request::Signal { id, signal }).await
    }

    /// Sends SIGKILL to every process of the container. Succeeds if the container has already
    /// exited.
    pub async fn kill(&self, id: &str) -> Result<(), OperationError> {
        self.done(id, |id| Request::Kill { id }).await
    }

    /// Freezes every process of the container.
    pub async fn pause(&self, id: &str) -> Result<(), OperationError> {
        self.done(id, |id| Request::Freeze { id, frozen: true })
            .await
    }

    /// Resumes a paused container.
    pub async fn unpause(&self, id: &str) -> Result<(), OperationError> {
        self.done(id, |id| Request::Freeze { id, frozen: false })
            .await
    }

    /// Lists all containers, in the order they were created or adopted.
    pub async fn list(&self) -> Result<Vec<ContainerState>, OperationError> {
        match self.ask(Request::List).await? {
            Reply::States(states) => Ok(states),
            other => Err(unexpected("", other)),
        }
    }

    /// Lists the ids that have state on disk (a log, a writable layer) but no container: kept by
    /// [`Self::delete_keeping`], or left by a reboot. Their logs can be read, and [`Self::delete`] removes them.
    pub async fn remains(&self) -> Result<Vec<String>, OperationError> {
        match self.ask(Request::Remains).await? {
            Reply::Ids(ids) => Ok(ids),
            other => Err(unexpected("", other)),
        }
    }

    /// Returns a container's state, or `None` if it does not exist.
    pub async fn state(&self, id: &str) -> Result<Option<ContainerState>, OperationError> {
        match self.ask(Request::State { id: id.to_owned() }).await? {
            Reply::State(state) => Ok(state),
            other => Err(unexpected(id, other)),
        }
    }

    /// Waits until the container exits, even across supervisor restarts. Returns immediately if it has already exited.
    pub fn wait<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<ExitStatus, OperationError>> {
        Box::pin(async move {
            match self.ask(Request::Wait { id: id.to_owned() }).await? {
                Reply::Exited(status) => {
                    self.inner.release(id);
                    Ok(status)
                }
                other => Err(unexpected(id, other)),
            }
        })
    }

    /// Opens the container's network namespace, while its first process lives. It is available as soon as [`Self::create`]
    /// has sent its request, unless an external runtime creates the container.
    pub async fn netns(&self, id: &str) -> Result<OwnedFd, OperationError> {
        let request = Request::Netns { id: id.to_owned() };
        match self.inner.ask(&request).await? {
            (Reply::Descriptors, mut fds) => Ok(fds.pop().ok_or(OpenError::Protocol)?),
            (other, _) => Err(unexpected(id, other)),
        }
    }

    /// Returns the pid of the most recently connected supervisor, or `None` if it has exited.
    pub async fn supervisor_pid(&self) -> Option<u32> {
        let connection = self.inner.connection.lock().await;
        let connected = connection.as_ref().is_some_and(|open| open.is_open());
        connected.then(|| self.inner.supervisor_pid())
    }

    /// Makes the supervisor execute `exe` in the same process, so it stays the parent of its containers and no output is
    /// lost. Returns when the new supervisor accepts requests.
    pub fn upgrade<'a>(&'a self, exe: &'a Path) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move {
            let old = self.inner.connect().await?;
            let before = self.inner.peer();
            let request = Request::Upgrade {
                exe: exe.to_path_buf(),
                adopts_sessions: true,
            };
            match old.call(&request).await {
                // The upgrade closes the old supervisor's connections.
                Ok((Reply::Done, _)) => old.closed().await,
                Ok((other, _)) => return Err(unexpected("", other)),
                Err(Disconnected) => {}
            }
            // Until the new one listens, connections are refused.
            self.list().await?;
            let after = self.inner.peer();
            match build_of(exe) {
                Ok(build) if build != after.build && before == after => Err(OperationError::Step(
                    format!("the supervisor did not re-execute as {}", exe.display()),
                )),
                _ => Ok(()),
            }
        })
    }

    /// Stops the supervisor if no container is left, and waits until it and its cgroups are gone.
    pub fn shutdown_supervisor(&self) -> BoxFuture<'_, Result<(), OperationError>> {
        Box::pin(async move {
            let connection = self.inner.connect().await?;
            self.inner.stopping.store(true, Ordering::Relaxed);
            let result = self.done("", |_| Request::Shutdown).await;
            match result {
                // The connection closes when the supervisor exits.
                Ok(()) => connection.closed().await,
                Err(_) => self.inner.stopping.store(false, Ordering::Relaxed),
            }
            result
        })
    }

    /// Sends a request about a container, and expects [`Reply::Done`].
    pub(super) async fn done(
        &self,
        id: &str,
        request: impl FnOnce(String) -> Request,
    ) -> Result<(), OperationError> {
        match self.ask(request(id.to_owned())).await? {
            Reply::Done => Ok(()),
            other => Err(unexpected(id, other)),
        }
    }

    /// Sends a request whose reply carries no descriptors.
    pub(super) async fn ask(&self, request: Request) -> Result<Reply, OperationError> {
        Ok(self.inner.ask(&request).await?.0)
    }
}

pub(super) fn unexpected(id: &str, reply: Reply) -> OperationError {
    match reply {
        Reply::Failed(failure) => OperationError::from_failure(id, failure),
        _ => OpenError::Protocol.into(),
    }
}

/// Removes the leftovers of interrupted deletions.
fn empty_trash(paths: &Paths) {
    let path = paths.trash();
    if let Err(error) = crate::remove_tree(&path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove the files of deleted containers");
    }
}
