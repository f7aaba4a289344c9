//! The agent's handle and shared state.

mod commands;
mod copies;
mod coverage;
mod describe;
mod devices;
mod disk_work;
mod forks;
mod host_paths;
mod images;
mod memory;
mod private_images;
mod reconcile;
mod report_file;
mod room;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use futures_util::{
    future::{BoxFuture, join},
    stream::BoxStream,
};
use parking_lot::Mutex;
use shoal_engine::{
    Ending, Engine, LogRecord, Registration,
    container::stop_signal,
    datapath::{HostPort, PortUser},
    image::peer::PeerServer,
    runtime::LogError,
};
use shoal_transport::dial::Dialer;
use shoal_types::{
    Generation, NodeId, ServiceId, TaskId, TaskState,
    metrics::RouteTraffic,
    object::{NodeDescription, NodeFault},
    text::error_chain,
    wire::{Assignments, LogOptions, Open, RouterStatus},
};
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, info_span, warn};

use crate::{
    images::ClusterImages,
    lease::{self, Leases},
    measure::{self, Measurements},
    network,
    outbox::Outbox,
    reply::{self, Serve},
    router::{self, Router, Target},
    saved::Saved,
    session::{Applied, Session},
    task::worker::{Assignment, LocalStatus, WorkerContext},
    usage::Reporter,
    volumes,
};

pub struct AgentConfig {
    /// The directory for the agent's saved state.
    pub dir: PathBuf,
    /// A directory that is empty after a reboot.
    pub volatile: PathBuf,
    /// Runs the tasks' containers.
    pub engine: Engine,
    pub description: NodeDescription,
    /// Reads the host's current name servers. After an error the previous ones stay in use.
    pub name_servers: fn() -> io::Result<Vec<SocketAddr>>,
}

/// The agent of a node. Clones share the same agent.
#[derive(Clone)]
pub struct Agent {
    inner: Arc<Inner>,
}

struct Inner {
    engine: Engine,
    context: Arc<WorkerContext>,
    image_server: PeerServer,
    name_servers: fn() -> io::Result<Vec<SocketAddr>>,
    saved: Saved,
    description: watch::Sender<NodeDescription>,
    assignments: watch::Sender<Option<Arc<Assignments>>>,
    tasks: Mutex<BTreeMap<TaskId, Entry>>,
    /// Incremented whenever a worker's state changes.
    changed: watch::Sender<u64>,
    /// Data addresses of other nodes that do not answer.
    silent: watch::Sender<BTreeSet<IpAddr>>,
    /// The published ports that other programs on the host use.
    taken: watch::Sender<BTreeMap<HostPort, PortUser>>,
    /// The references of the cluster images whose last fetch failed.
    failed_copies: watch::Sender<BTreeSet<String>>,
    /// The errors from the last time that networks were applied.
    network_errors: Mutex<Vec<String>>,
    /// The error from the last attempt to save the assignments.
    save_error: Mutex<Option<String>>,
    /// The newest save has not ended, or its set belongs to a cluster.
    saves_cluster: watch::Sender<bool>,
    /// See [`Agent::suspend`].
    is_suspended: AtomicBool,
    /// The current boot id has been saved with the state.
    has_saved_boot_id: AtomicBool,
    /// The input of the router's loop. The last pass has applied everything else in its set.
    router_target: watch::Sender<Option<Target>>,
    router_log: PathBuf,
    /// The router's request counters.
    requests: router::Traffic,
    /// The newest set that both a pass and the router have applied.
    applied: watch::Sender<Applied>,
    /// The services with an `idle` route that had requests.
    wanted: watch::Sender<Vec<ServiceId>>,
    session: Mutex<Option<JoinHandle<()>>>,
    /// The reconciliation and probe loops.
    loops: Mutex<Vec<JoinHandle<()>>>,
    /// Cancelled when the agent shuts down.
    stopping: CancellationToken,
}

struct Entry {
    wanted: watch::Sender<Assignment>,
    local: Arc<Mutex<LocalStatus>>,
    /// When the worker started.
    since: tokio::time::Instant,
    /// Keeps the task's container in the engine's table.
    _registration: Registration,
}

impl Agent {
    /// Takes over the saved assignments, containers and networks, and runs them until a manager sends a newer set. After a
    /// reboot it first waits up to a minute for that set.
    pub fn start(mut config: AgentConfig) -> Self {
        config.description.extensions.capacity = room::capacity(&config.engine);
        let saved = Saved::new(&config.dir, &config.volatile);
        let (description, described) = watch::channel(config.description);
        let loaded = saved.load();
        let assignments = watch::Sender::new(loaded.clone());
        let taken = watch::Sender::default();
        let context = WorkerContext {
            engine: config.engine.clone(),
            images: ClusterImages::new(config.engine.images().clone()),
            taken: taken.subscribe(),
            assignments: assignments.subscribe(),
            loaded,
            leases: Arc::new(Leases::load(config.volatile.join("fenced-tasks"))),
            measurements: Arc::new(Measurements::new(config.dir.join("measurements"))),
            outbox: Arc::new(Outbox::default()),
            description: described,
            saved: saved.clone(),
            trouble: Arc::default(),
            turns: Default::default(),
        };
        let router_target = watch::Sender::new(None);
        let (requests, reads) =
            router::Traffic::new(router_target.subscribe(), context.measurements.clone());
        let inner = Arc::new(Inner {
            image_server: PeerServer::new(config.engine.images().clone()),
            engine: config.engine,
            context: Arc::new(context),
            name_servers: config.name_servers,
            description,
            assignments,
            saved,
            tasks: Mutex::default(),
            changed: watch::Sender::new(0),
            silent: watch::Sender::default(),
            taken,
            failed_copies: watch::Sender::default(),
            network_errors: Mutex::default(),
            save_error: Mutex::default(),
            saves_cluster: watch::Sender::default(),
            is_suspended: AtomicBool::new(false),
            has_saved_boot_id: AtomicBool::new(false),
            router_target,
            requests,
            router_log: config.dir.join("router.log"),
            applied: watch::Sender::default(),
            wanted: watch::Sender::default(),
            session: Mutex::default(),
            loops: Mutex::default(),
            stopping: CancellationToken::new(),
        });
        let has_rebooted = inner.context.loaded.is_some() && !inner.saved.is_of_this_boot();
        inner.describe(|node| &mut node.extensions.has_rebooted, has_rebooted);
        // This must precede the session, because managers release the addresses of containers that the description omits.
        let mut attachments = inner.engine.networks().attachment_requests();
        inner.describe(
            |node| &mut node.containers,
            attachments.borrow_and_update().clone(),
        );
        let describing = inner.clone();
        tokio::spawn(async move {
            while attachments.changed().await.is_ok() {
                let requests = attachments.borrow_and_update().clone();
                describing.describe(|node| &mut node.containers, requests);
            }
        });
        // This must precede the session too, or the managers would not count this node as a holder.
        inner.report_images();
        let describing = inner.clone();
        let report = move |copies| describing.describe(|node| &mut node.extensions.volumes, copies);
        // The saved tasks show which volumes an earlier release has used.
        if let Some(set) = &inner.context.loaded {
            volumes::mark(inner.engine.volumes(), &volumes::mounted_by(set));
            inner.assign_logs(set);
        }
        // The first description must be complete, because managers act on the volumes that it omits.
        report(volumes::list(inner.engine.volumes()).unwrap_or_default());
        let describing = inner.clone();
        let report_replicas =
            move |copies| describing.describe(|node| &mut node.extensions.replicas, copies);
        report_replicas(inner.engine.volumes().replica_copies());
        let describing = inner.clone();
        let built_in = inner.description.borrow().plugins.clone();
        let report_plugins = move |names: Vec<String>, logs: shoal_engine::LogPluginReport| {
            let volumes = names.into_iter().map(|name| ("Volume".to_owned(), name));
            let log_names = logs
                .enabled
                .into_iter()
                .map(|name| ("Log".to_owned(), name));
            let plugins = built_in
                .iter()
                .cloned()
                .chain(volumes)
                .chain(log_names)
                .collect();
            describing.describe(|node| &mut node.extensions.log_plugin_faults, logs.faults);
            describing.describe(|node| &mut node.plugins, plugins);
        };
        let describing = inner.clone();
        let silent = Box::new(move |tasks| {
            describing.describe(|node| &mut node.extensions.silent_tasks, tasks);
        });
        let describing = inner.clone();
        let reports = router::Reports {
            silent,
            applied: inner.applied.clone(),
            wanted: inner.wanted.clone(),
            status: Box::new(move |status| {
                describing.describe(|node| &mut node.extensions.router, status);
            }),
        };
        let log = inner.router_log.clone();
        let router = Router::new(
            inner.engine.clone(),
            &config.volatile,
            log,
            reports,
            inner.context.images.dialer.subscribe(),
        );
        *inner.loops.lock() = vec![
            tokio::spawn(router.run(
                inner.router_target.subscribe(),
                reads,
                inner.requests.clone(),
            )),
            tokio::spawn(volumes::watch(
                inner.engine.clone(),
                inner.assignments.subscribe(),
                report,
            )),
            tokio::spawn(volumes::watch_replicas(
                inner.engine.clone(),
                report_replicas,
            )),
            tokio::spawn(volumes::watch_plugins(inner.engine.clone(), report_plugins)),
            tokio::spawn(inner.clone().track_images()),
            tokio::spawn(inner.clone().track_coverage()),
            tokio::spawn(
                inner
                    .clone()
                    .track_host_paths(config.dir.join("host-paths")),
            ),
            tokio::spawn(inner.clone().report_replaced_paths()),
            devices::track(inner.clone(), config.dir.join("devices")),
            tokio::spawn(inner.clone().fetch_copies()),
            private_images::track(inner.clone(), config.dir.join("private-images")),
            tokio::spawn(lease::run(inner.context.clone())),
            tokio::spawn(measure::run(inner.context.clone(), inner.requests.clone())),
            tokio::spawn(measure::measure_volumes(inner.context.clone())),
            tokio::spawn(inner.clone().reconcile()),
            tokio::spawn(inner.clone().probe_nodes()),
            tokio::spawn(inner.clone().report_starved_tasks()),
            tokio::spawn(inner.clone().evict_forks()),
            tokio::spawn(inner.clone().watch_host()),
        ];
        Self { inner }
    }

    /// Records why the node stays out of its swarm. Until [`Self::join`], tasks from before a reboot are not restarted.
    pub fn suspend(&self, why: String) {
        self.inner.is_suspended.store(true, Ordering::Relaxed);
        *self.inner.context.trouble.lock() = Some(why);
    }

    /// Keeps a session open with the managers that `dialer` reaches. `serve` answers their requests for this node's
    /// containers.
    pub fn join(&self, node: NodeId, dialer: Dialer, serve: Serve) {
        self.inner.is_suspended.store(false, Ordering::Relaxed);
        let (requests, back) = (self.inner.requests.clone(), dialer.clone());
        let images = self.image_server();
        let context = self.inner.context.clone();
        let on_request = move |ticket, open: Open| {
            let reply = reply::answer(
                requests.clone(),
                images.clone(),
                context.clone(),
                back.clone(),
                serve.clone(),
                ticket,
                open,
            );
            tokio::spawn(reply.in_current_span());
        };
        let engine = self.inner.engine.clone();
        let describing = self.inner.clone();
        let session = Session {
            node,
            dialer,
            description: self.inner.description.subscribe(),
            outbox: self.inner.context.outbox.clone(),
            assignments: self.inner.assignments.clone(),
            received: Mutex::default(),
            find_config: Box::new(move |name| engine.networks().config_for_swarm(name)),
            applied: self.inner.applied.subscribe(),
            wanted: self.inner.wanted.subscribe(),
            leases: self.inner.context.leases.clone(),
            usage: Some(Reporter {
                requests: router::RequestMeter::new(self.inner.requests.clone()),
                engine: self.inner.engine.clone(),
                assignments: self.inner.assignments.subscribe(),
            }),
            serve: Box::new(on_request),
            set_ahead: Box::new(move |is_ahead| {
                describing.describe(|node| &mut node.extensions.is_ahead, is_ahead);
            }),
            image_dialer: self.inner.context.images.dialer.clone(),
            last_error: self.inner.context.trouble.clone(),
        };
        let session = tokio::spawn(
            session
                .run()
                .instrument(info_span!("session", node.id = %node)),
        );
        if let Some(old) = self.inner.session.lock().replace(session) {
            old.abort();
        }
    }

    /// Ends the session and removes all tasks. Returns when they are gone, or when the agent shuts down.
    pub async fn leave(&self) {
        let session = self.inner.session.lock().take();
        if let Some(session) = session {
            session.abort();
            // Awaited, so that the session cannot publish another set. The only error is the abort.
            let _ = session.await;
        }
        self.inner.context.trouble.lock().take();
        let mut changed = self.inner.changed.subscribe();
        let mut applied = self.inner.applied.subscribe();
        applied.mark_unchanged();
        self.inner.assignments.send_replace(Some(Arc::default()));
        let gone = async {
            // Both watches live as long as the agent.
            while applied.changed().await.is_ok()
                && applied.borrow_and_update().generation != Generation(0)
            {}
            while !self.inner.tasks.lock().is_empty() && changed.changed().await.is_ok() {}
            // A slow save would otherwise create the file again.
            let _ = self
                .inner
                .saves_cluster
                .subscribe()
                .wait_for(|saves| !saves)
                .await;
        };
        tokio::select! {
            () = gone => {}
            () = self.inner.stopping.cancelled() => return,
        }
        if let Err(error) = self.inner.engine.remove_task_logs().await {
            warn!(%error, "failed to remove the logs of the cluster's tasks");
        }
        if let Err(error) = self.inner.context.measurements.forget().await {
            warn!(%error, "failed to remove the usage and the requests of projects");
        }
        if let Err(error) = self.inner.saved.forget() {
            warn!(
                error = error_chain(&error),
                "failed to remove the saved assignments"
            );
        }
    }

    /// Prepares replicated volumes for the end of the daemon. It needs the session.
    /// `is_host_stopping` is awaited only if the node has such a volume.
    pub async fn end_leases(&self, is_host_stopping: impl Future<Output = bool>) {
        let set = self.assignments();
        let is_home = set
            .extensions
            .replicated
            .values()
            .any(|volume| volume.has_replicas || volume.lease.is_some());
        let stop = lease::stop(&self.inner.context, is_home && is_host_stopping.await);
        if tokio::time::timeout(lease::STOP_TIMEOUT, stop)
            .await
            .is_err()
        {
            warn!("failed to end the leases of the node's volumes in time");
        }
    }

    /// Stops the agent. Containers and networks keep running.
    pub async fn shutdown(&self) {
        self.inner.stopping.cancel();
        let session = self.inner.session.lock().take();
        let loops = std::mem::take(&mut *self.inner.loops.lock());
        for part in session.into_iter().chain(loops) {
            part.abort();
            // The only error is the abort.
            let _ = part.await;
        }
        self.inner.tasks.lock().clear();
        // A stalled disk must not keep the daemon from ending.
        let saved = self.inner.saved.clone();
        let compacted = tokio::task::spawn_blocking(move || {
            if let Err(error) = saved.compact() {
                let error = error_chain(&error);
                warn!(error, "failed to compact the saved assignments");
            }
        });
        let saved = join(self.inner.context.measurements.save(), compacted);
        let _ = tokio::time::timeout(std::time::Duration::from_secs(2), saved).await;
    }

    /// Returns the stop signal and grace period of every running container.
    pub fn endings(&self) -> Vec<Ending> {
        let tasks = self.inner.tasks.lock();
        let local = tasks.values().map(|entry| entry.local.lock().clone());
        let running = local.filter(|local| local.status.state == TaskState::Running);
        let of_tasks = running.map(|local| {
            let spec = &local.task.spec.container;
            Ending {
                id: local.task.id.container(),
                signal: stop_signal(&spec.stop_signal, local.image.as_deref()),
                grace: spec.stop_grace,
            }
        });
        of_tasks.chain(self.inner.engine.endings()).collect()
    }

    /// Whether tasks run in memory only.
    pub fn is_in_memory(&self) -> bool {
        self.inner.engine.is_in_memory()
    }

    pub fn engine(&self) -> &Engine {
        &self.inner.engine
    }

    /// Returns the server that sends this node's images to other nodes.
    pub fn image_server(&self) -> PeerServer {
        self.inner.image_server.clone()
    }

    pub fn description(&self) -> NodeDescription {
        self.inner.description.borrow().clone()
    }

    /// The newest assignment set.
    pub fn assignments(&self) -> Arc<Assignments> {
        self.inner.assignments.borrow().clone().unwrap_or_default()
    }

    /// Returns the log of a task that has run on this node.
    pub fn task_logs(
        &self,
        task: TaskId,
        options: LogOptions,
    ) -> BoxStream<'static, Result<LogRecord, LogError>> {
        crate::task_logs::task_logs(self.engine(), &self.assignments(), task, options)
    }

    /// Notifies the receiver of each new assignment set.
    pub fn watch_assignments(&self) -> watch::Receiver<Option<Arc<Assignments>>> {
        self.inner.assignments.subscribe()
    }

    /// Sets the address at which other nodes send overlay traffic to this node.
    pub fn set_data_addr(&self, addr: Option<IpAddr>) {
        self.inner.describe(|node| &mut node.data_addr, addr);
    }

    /// Reports the advertised address that this machine no longer has.
    pub fn set_lost_addr(&self, addr: Option<IpAddr>) {
        self.inner
            .describe(|node| &mut node.extensions.lost_addr, addr);
    }

    /// Reports the fingerprints of the root certificates that this node has saved.
    pub fn set_trusted_roots(&self, fingerprints: Vec<String>) {
        self.inner
            .describe(|node| &mut node.extensions.trusted_roots, fingerprints);
    }

    /// Reports the ports on which this node accepts access tokens.
    pub fn set_api_listeners(&self, listeners: shoal_types::object::ApiListeners) {
        self.inner
            .describe(|node| &mut node.extensions.api_listeners, listeners);
    }

    /// Reports the results of the node's self-check.
    pub fn set_faults(&self, faults: Vec<NodeFault>) {
        let known = self.faults();
        for fault in faults.iter().filter(|fault| !known.contains(fault)) {
            warn!(fault = fault.message, "the node's self-check found a fault");
        }
        self.inner
            .describe(|node| &mut node.extensions.faults, faults);
    }

    /// Returns the node's faults, the most severe first.
    pub fn faults(&self) -> Vec<NodeFault> {
        self.inner.description.borrow().extensions.faults.clone()
    }

    /// Replaces the engine labels that managers see.
    pub fn set_labels(&self, labels: BTreeMap<String, String>) {
        self.inner.describe(|node| &mut node.engine_labels, labels);
    }

    /// Notifies the receiver whenever a task changes.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }

    /// Returns why the node has no session with a manager, if it has none.
    pub fn trouble(&self) -> Option<String> {
        let trouble = self.inner.context.trouble.lock().clone();
        trouble.map(|why| format!("this node has no session with a manager: {why}"))
    }

    /// Returns the request counters of each route. The list is empty if this node has no router that answers.
    pub fn route_traffic(&self) -> BoxFuture<'_, Vec<RouteTraffic>> {
        Box::pin(self.inner.requests.routes())
    }

    /// Streams the router's log on this node. `tail` selects that many of the newest lines.
    pub fn router_log(
        &self,
        tail: Option<u64>,
        follow: bool,
    ) -> BoxStream<'static, io::Result<Vec<u8>>> {
        router::read_log(self.inner.router_log.clone(), tail, follow)
    }

    /// Reports the node's problems. The next resync repairs differences in the datapath.
    pub async fn doctor(&self) -> Diagnosis {
        let datapath = self.inner.engine.datapath();
        let trouble = self.trouble();
        let save_error = self.inner.save_error.lock().clone();
        let save_error = save_error.map(|why| {
            format!(
                "the current tasks cannot be saved, so a restart would revert to older ones: {why}"
            )
        });
        let mut findings: Vec<String> = trouble.into_iter().chain(save_error).collect();
        findings.extend(self.inner.network_errors.lock().iter().cloned());
        let taken = self.inner.taken.borrow().clone();
        findings.extend(
            taken
                .iter()
                .map(|(port, user)| network::not_published(*port, user)),
        );
        if let Some(RouterStatus::Failed { reason }) = self.description().extensions.router {
            findings.push(format!("the router does not work on this node: {reason}"));
        }
        findings.extend(datapath.diff().await.iter().map(ToString::to_string));
        findings.extend(datapath.host_faults().await);
        let mut warnings = datapath.warnings().await;
        for NodeFault { kind, message } in self.faults() {
            if kind.is_critical() {
                findings.push(message);
            } else {
                warnings.push(message);
            }
        }

        let volumes = self.description().extensions.volumes;
        if volumes.values().any(|copy| copy.is_image) {
            for program in crate::description::missing_programs() {
                warnings.push(format!(
                    "this node has protected volumes, but the program {program} is not installed"
                ));
            }
        }
        Diagnosis { findings, warnings }
    }
}

/// The node's problems, one sentence each.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// Differences between the desired state and the kernel.
    pub findings: Vec<String>,
    /// Host settings that interfere with the networks.
    pub warnings: Vec<String>,
}

impl Inner {
    /// Sets one field of the node's description, and notifies the session if its value changed.
    fn describe<T: PartialEq>(&self, field: fn(&mut NodeDescription) -> &mut T, value: T) {
        self.description.send_if_modified(|description| {
            let field = field(description);
            std::mem::replace(field, value) != *field
        });
    }
}
