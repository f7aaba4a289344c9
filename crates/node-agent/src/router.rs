//! Runs the node's router while the assignments have one, and acknowledges each set once the router uses its table.
//!
//! The loop is separate from the agent's pass, so an unresponsive router process delays no task.

mod log;
mod networks;
mod page;
mod rates;
mod table;
mod tally;
mod traffic;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
    time::Duration,
};

use shoal_engine::{
    Engine,
    datapath::{PortUser, Protocol, bind_host_port},
};
use shoal_router::{
    process::{ProcessError, Processes},
    table::Table,
};
use shoal_types::{
    ServiceId, TaskId,
    spec::Route,
    text::error_chain,
    wire::{RoutedService, RouterAssignment, RouterStatus},
};
use tokio::{
    sync::{mpsc, watch},
    time::{self, Instant},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use self::networks::{Networks, NetworksError};
pub(crate) use self::{log::read_log, rates::RequestMeter, table::Target, traffic::Traffic};
use crate::session::Applied;

/// The name of the router's directory in the exec root.
const DIRECTORY: &str = "router";
/// The delay after a first failure, which is normal while a process is being replaced.
const FIRST_RETRY: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);
/// How often requests for services with an `idle` route are reported.
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(1);
/// The most unresponsive tasks that a node reports.
const MAX_SILENT: usize = 256;

#[derive(Debug, thiserror::Error)]
enum RouterError {
    #[error(
        "port {port} is in use by {user}: free the port, or exclude this node with \"shoal router update --nodes\""
    )]
    PortTaken { port: u16, user: PortUser },
    #[error("failed to bind port {0}")]
    Bind(u16, #[source] io::Error),
    #[error(transparent)]
    Networks(#[from] NetworksError),
    #[error(transparent)]
    Process(#[from] ProcessError),
}

/// The outputs of the router's loop.
pub(crate) struct Reports {
    pub(crate) applied: watch::Sender<Applied>,
    pub(crate) wanted: watch::Sender<Vec<ServiceId>>,
    /// Sets the status in the node's description.
    pub(crate) status: Box<dyn Fn(Option<RouterStatus>) + Send + Sync>,
    /// Sets the tasks that do not answer in the node's description.
    pub(crate) silent: Box<dyn Fn(BTreeSet<TaskId>) + Send + Sync>,
}

pub(crate) struct Router {
    engine: Engine,
    processes: Processes,
    networks: Networks,
    sessions: page::Sessions,
    /// The relay for the web page.
    page: Option<AbortOnDropHandle<()>>,
    reports: Reports,
    state: State,
    /// The last table that was applied, or `None` if the next one must be applied even if it is the same.
    table: Option<Table>,
    status: Option<RouterStatus>,
    /// The services at the time when the requests were last taken from the workers.
    counted: BTreeMap<ServiceId, Arc<RoutedService>>,
    /// Whether the last update failed.
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Processes of an earlier daemon may be running, with that daemon's table.
    Inherited,
    Started,
    Stopped,
}

/// Stops the router of a daemon that is not running. `volatile` is as in [`AgentConfig`](crate::AgentConfig).
pub async fn stop_router(volatile: &Path) -> Result<(), ProcessError> {
    let mut processes = Processes::new(volatile.join(DIRECTORY), PathBuf::new());
    processes.stop().await
}

impl Router {
    pub(crate) fn new(
        engine: Engine,
        volatile: &Path,
        log: PathBuf,
        reports: Reports,
        sessions: page::Sessions,
    ) -> Self {
        let directory = volatile.join(DIRECTORY);
        Self {
            networks: Networks::new(engine.datapath().clone(), &directory),
            processes: Processes::new(directory, log),
            engine,
            reports,
            sessions,
            page: None,
            state: State::Inherited,
            table: None,
            status: None,
            counted: BTreeMap::new(),
            has_failed: false,
        }
    }

    /// Runs until it is dropped. The processes keep running then.
    pub(crate) async fn run(
        mut self,
        mut targets: watch::Receiver<Option<Target>>,
        mut reads: mpsc::Receiver<traffic::Read>,
        requests: Traffic,
    ) {
        let mut reconciled = None;
        let (mut retry_at, mut activity_at) = (None, Instant::now());
        // The services that had requests in the last interval. Every report has them, because it replaces the previous one.
        let mut active = Vec::new();
        while targets.wait_for(Option::is_some).await.is_ok() {
            let Some(target) = targets.borrow_and_update().clone() else {
                continue;
            };
            if !reconciled.as_ref().is_some_and(|last| target.is_same(last)) {
                retry_at = self
                    .reconcile(&target)
                    .await
                    .map(|delay| Instant::now() + delay);
                reconciled = Some(target.clone());
                if target
                    .router()
                    .is_some_and(|router| requests.tally.lock().is_behind(router))
                {
                    self.count(&target, &requests).await;
                }
            }
            self.acknowledge(&target);
            let silent = self.processes.statuses().flat_map(|status| &status.silent);
            (self.reports.silent)(parse_ids(silent.take(MAX_SILENT)));
            let sleepers = target.sleepers();
            self.report_wanted(&sleepers, &active);
            // Every branch is cancel-safe.
            tokio::select! {
                _ = targets.changed() => {}
                has_lost_process = self.processes.changed() => {
                    if has_lost_process {
                        self.table = None;
                        // The delay keeps a process that fails at once from being restarted in a tight loop.
                        retry_at.get_or_insert_with(|| Instant::now() + FIRST_RETRY);
                    }
                }
                () = time::sleep_until(retry_at.unwrap_or(activity_at)), if retry_at.is_some() => reconciled = None,
                () = time::sleep_until(activity_at), if !sleepers.is_empty() => {
                    activity_at = Instant::now() + ACTIVITY_INTERVAL;
                    active = self.processes.take_active().await;
                }
                Some(reply) = reads.recv() => {
                    let counters = self.count(&target, &requests).await;
                    // The reader may have timed out.
                    let _ = reply.send(counters);
                }
            }
        }
    }

    /// Reads the worker's counters, and adds them to the tally.
    async fn count(&mut self, target: &Target, requests: &Traffic) -> Option<traffic::Counters> {
        let counters: traffic::Counters = self.processes.traffic().await?.into_iter().collect();
        let router = target.router()?;
        if !requests.tally.lock().has_read(&counters) {
            self.pass_on_requests(router, requests).await;
        }
        requests.tally.lock().observe(router, &counters);
        Some(counters)
    }

    async fn pass_on_requests(&mut self, router: &RouterAssignment, requests: &Traffic) {
        // A service that has just lost its routes keeps its name until its last requests are taken.
        let current = router.services.iter().map(|own| (own.id, own.clone()));
        let earlier = std::mem::replace(&mut self.counted, current.collect());

        for (id, taken) in self.processes.take_requests().await {
            let find = |id: ServiceId| self.counted.get(&id).or_else(|| earlier.get(&id));
            let service = id.parse().ok().and_then(find);
            if let Some(service) = service.filter(|own| !own.stack.is_empty()) {
                let services = [(service.name.clone(), taken)].into();
                (requests.measurements).note_requests(service.stack.clone(), services);
            }
        }
    }

    /// Updates or stops the router, and reports its status. After a failure, returns the delay before the next attempt.
    async fn reconcile(&mut self, target: &Target) -> Option<Duration> {
        let result = match target.router() {
            Some(assignment) => self.update(assignment, target).await,
            None => self.stop().await,
        };
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        let status = match result {
            Ok(()) => RouterStatus::Running,
            Err(_) if !had_failed && self.status.is_some() => return Some(FIRST_RETRY),
            Err(error) => RouterStatus::Failed {
                reason: error_chain(&error),
            },
        };
        if let RouterStatus::Failed { reason } = &status
            && self.status.as_ref() != Some(&status)
        {
            warn!(error = reason, "failed to update the router");
        }
        self.status = target.router().map(|_| status);
        (self.reports.status)(self.status.clone());
        self.has_failed.then_some(RETRY)
    }

    async fn update(
        &mut self,
        assignment: &RouterAssignment,
        target: &Target,
    ) -> Result<(), RouterError> {
        if self.table.is_none() {
            self.processes.adopt().await?;
        }
        // A saved set has no keys, so the table of an earlier daemon is better.
        let keeps_table =
            assignment.is_redacted && self.state == State::Inherited && self.processes.is_running();
        if !keeps_table {
            self.state = State::Started;
        }
        if self.processes.namespace().is_none() {
            let [http, https] = Route::PORTS;
            let (http, https) = (self.bind(http).await?, self.bind(https).await?);
            self.processes.listen(http, https)?;
            self.page = None;
        }
        // The table is applied even if a network fails, so that the other networks' routes work.
        let attached = match self.processes.namespace() {
            Some(namespace) => self.networks.attach(namespace, &assignment.addresses).await,
            None => Ok(()),
        };
        let relayed = self.relay_page(assignment.page.is_some());
        let attached = attached.map_err(RouterError::from).and(relayed);
        if keeps_table {
            info!("kept the router's table until a manager sends a current one");
            return attached;
        }
        let table = target.table(assignment);
        if self.table.as_ref() != Some(&table) {
            self.table = None;
            self.processes.apply(&table).await?;
            self.table = Some(table);
        }
        attached
    }

    fn relay_page(&mut self, is_wanted: bool) -> Result<(), RouterError> {
        match self.processes.namespace().filter(|_| is_wanted) {
            Some(_) if self.page.is_some() => {}
            Some(namespace) => {
                let started = page::start(namespace, self.sessions.clone());
                self.page = Some(started.map_err(|error| RouterError::Bind(page::PORT, error))?);
            }
            None => self.page = None,
        }
        Ok(())
    }

    async fn bind(&mut self, port: u16) -> Result<OwnedFd, RouterError> {
        let host_port = (Protocol::Tcp, port);
        match bind_host_port(host_port) {
            Ok(socket) => Ok(socket),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                let user = self.engine.datapath().port_user(host_port).await;
                let mut user = user.unwrap_or_default();
                if let Some(name) = self.engine.port_holder(host_port) {
                    user.held_for = Some(format!("container {name}"));
                }
                Err(RouterError::PortTaken { port, user })
            }
            Err(error) => Err(RouterError::Bind(port, error)),
        }
    }

    async fn stop(&mut self) -> Result<(), RouterError> {
        if self.state != State::Stopped {
            self.table = None;
            self.page = None;
            self.networks.detach().await;
            self.processes.stop().await?;
            self.state = State::Stopped;
        }
        Ok(())
    }

    /// A router that has failed does not delay the acknowledgement: every worker that remains has the table.
    fn acknowledge(&self, target: &Target) {
        // A set is saved before it is applied, so the router may have an older table than a saved set.
        if target.router().is_some_and(|router| router.is_redacted) {
            return;
        }
        let busy = self.processes.statuses().flat_map(|status| &status.busy);
        self.reports.applied.send_replace(Applied {
            generation: target.set.generation,
            busy: parse_ids(busy).into_iter().collect(),
        });
    }

    /// Reports those of `sleepers` that are `active` or have held requests.
    fn report_wanted(&self, sleepers: &BTreeSet<ServiceId>, active: &[String]) {
        let held = self.processes.statuses().flat_map(|status| &status.wanted);
        let requested = parse_ids(held.chain(active));
        let wanted: Vec<ServiceId> = sleepers.intersection(&requested).copied().collect();
        if !wanted.is_empty() {
            self.reports.wanted.send_replace(wanted);
        }
    }
}

/// Skips invalid IDs, because workers are not trusted.
fn parse_ids<'a, T: FromStr + Ord>(ids: impl Iterator<Item = &'a String>) -> BTreeSet<T> {
    ids.filter_map(|id| id.parse().ok()).collect()
}
